//! `plinth doctor`: checks the facts that nodes report about their machines, such as kernel, clock, memory and free
//! space.

use super::answers;
use crate::inspection::findings::Findings;
use crate::inspection::findings::Severity::{Advice, Problem};
use crate::inspection::questions::INSPECTION_TIME_MAX;
use crate::operator::Operator;
use crate::operator::look::Look;
use crate::report::Report;
use plinth_diagnostics::error::ErrorCode;
use plinth_diagnostics::health::verdict::{self, Collected};
use plinth_diagnostics::health::view;
use plinth_diagnostics::inspection::facts::Programs;
use plinth_diagnostics::inspection::facts::{Folder, Machine};
use plinth_diagnostics::packs::PackingView;
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::NodeId;
use plinth_protocol::cluster::inspection::Inspection;
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::meta::JobKind;
use plinth_protocol::storage::DeviceClass;
use plinth_state::cluster::exposure::{self, Loss};
use plinth_state::cluster::racks;
use std::collections::BTreeSet;

/// The oldest kernel that Plinth is tested on.
const KERNEL_MIN: (u32, u32) = (6, 1);
/// How far a clock may be off, in milliseconds: the bound of the cluster's time.
const CLOCK_OFFSET_MS_MAX: u64 = plinth_protocol::meta::CLOCK_BOUND_MS;
/// Files that a process should be allowed: a gateway takes 10,000 connections.
const OPEN_FILES_MIN: u64 = 16_384;
/// Memory that should be left.
const MEMORY_BYTES_MIN: u64 = 512 << 20;
/// Free space that the metadata should have, in percent.
const FREE_PERCENT_MIN: u64 = 10;
/// What rotating drives for servers are rated to read and write in a year.
const RATED_TERABYTES: u128 = 550;
const TERABYTE: u128 = 1_000_000_000_000;
const YEAR_SECONDS: u128 = 365 * 24 * 3600;
/// Days of a certificate for S3 that should be left.
const CERTIFICATE_DAYS_MIN: i64 = 14;
/// What gives a gateway HTTPS.
const PLAIN_HTTP_FIX: &str = "plinth cert s3, then restart the node";

/// Checks all nodes that answer, and whether they agree.
pub async fn of_cluster(operator: &Operator, look: &Look) -> Report<answers::Doctor> {
    let mut found = Findings::default();
    let machines = operator.inspect_all::<Machine>(look, INSPECTION_TIME_MAX, |_| Inspection::Machine).await;
    found.ran("nodes");
    for (node, machine) in &machines {
        match machine {
            Ok(machine) => judge(&mut found, &node.name, machine),
            Err(error) if error.code == ErrorCode::UnexpectedAnswer && look.map.has(Feature::MachineFacts) => {
                let text = "its program is older than the cluster's feature level allows";
                found.add(Problem, "nodes", &node.name, text.into(), "upgrade the node");
            }
            Err(error) if error.code == ErrorCode::UnexpectedAnswer => {
                found.add(Advice, "nodes", &node.name, format!("not checked: {}", error.text), "upgrade the node");
            }
            Err(error) => found.add(Problem, "nodes", &node.name, error.text.clone(), "plinth status"),
        }
    }
    for (node, report) in look.answers.iter().filter_map(|(id, it)| Some((look.map.node(*id)?, it.as_ref().ok()?))) {
        for reason in report.reasons.iter().filter(|reason| reason.code == "S215") {
            found.add(Problem, "nodes", &node.name, reason.text.clone(), "plinth explain S215");
        }
    }
    let routes = machines.iter().flat_map(|(_, machine)| machine).flat_map(|machine| &machine.routes);
    let mtus: BTreeSet<u32> = routes.filter_map(|route| route.mtu).collect();
    found.ran("mtu");
    if mtus.len() > 1 {
        let text =
            format!("the routes between nodes have different MTUs, {mtus:?}: large packets may be lost silently");
        found.add(Problem, "mtu", "", text, "give all machines and switches the same MTU: ip link set DEVICE mtu 1500");
    }
    let programs = operator.inspect_all::<Programs>(look, INSPECTION_TIME_MAX, |_| Inspection::Program).await;
    let versions: BTreeSet<String> = programs.iter().flat_map(|(_, it)| it).map(|it| it.running.to_string()).collect();
    found.ran("versions");
    if versions.len() > 1 {
        let text = format!("the nodes run different versions: {}", Vec::from_iter(versions).join("; "));
        found.add(Advice, "versions", "", text, "finish the upgrade: plinth upgrade status");
    }
    // Without a security profile on any node, nobody has asked for these controls.
    if machines.iter().flat_map(|(_, it)| it).any(|machine| machine.profile > 0) {
        found.ran("security");
        let security = look.map.security();
        for (lacks, text, fix) in [
            (!security.has_roles, "roles and four eyes are not enforced", "plinth access enforce"),
            (security.profile.is_none(), "the cluster enforces no profile", "plinth compliance enforce vn-l3"),
        ] {
            if lacks {
                found.add(Advice, "security", "", text.into(), fix);
            }
        }
        for (node, machine) in machines.iter().filter_map(|(node, it)| Some((node, it.as_ref().ok()?))) {
            judge_breaches(&mut found, &node.name, machine, security.profile.is_some());
        }
    }
    let answered = || machines.iter().filter_map(|(node, it)| Some((node, it.as_ref().ok()?)));
    for (node, machine) in answered() {
        if let Some(bytes) = fullest_rotating(&look.map, node.node) {
            judge_workload(&mut found, &node.name, bytes, machine.scrub_every_seconds);
        }
    }
    let named = Vec::from_iter(answered().map(|(node, machine)| (&*node.name, machine)));
    judge_schemes(&mut found, &named);
    judge_issuers(&mut found, &named);
    judge_layout(&mut found, operator, look).await;
    if look.confirmed {
        super::exports::check(operator, &look.map, &mut found).await;
        judge_packing(&mut found, operator, look).await;
    }
    found.report(|ok, items| answers::Doctor { ok, items })
}

/// Advises packing where it would free much of the used space.
async fn judge_packing(found: &mut Findings, operator: &Operator, look: &Look) {
    let Some(packing) = PackingView::of(&look.map, &operator.shard_stats(look).await) else { return };
    if packing.complete {
        found.ran("packs");
    }
    let used_bytes = look.map.disks.iter().filter_map(|disk| disk.used_bytes).fold(0, u64::saturating_add);
    if packing.is_advised(used_bytes) {
        let count = packing.unpacked_objects;
        let freed = bytes_text(packing.freeable_bytes);
        let used = bytes_text(used_bytes);
        let text =
            format!("packing {count} small objects would free about {freed} of the {used} that are used on disks");
        let jobs = crate::jobs::control::known(operator, look).await;
        let last = jobs.iter().rfind(|job| job.kind == JobKind::Pack && job.state.is_finished());
        let fix = match last.filter(|job| job.has_left_work()) {
            Some(job) => &format!("see why the last pack job has left some: plinth job show {}", job.id),
            None if packing.daily => "wait for the daily job, or pack them now: plinth job start pack",
            None => "plinth job start pack; to pack new objects every day: plinth pack daily on",
        };
        found.add(Advice, "packs", "", text, fix);
    }
}

async fn judge_layout(found: &mut Findings, operator: &Operator, look: &Look) {
    found.ran("layout");
    let jobs = crate::jobs::control::known(operator, look).await;
    if let Some(exposure) = exposure::judge(&look.map, exposure::repacked(&look.map, &jobs)) {
        let severity = if exposure.loss == Loss::Machine { Problem } else { Advice };
        found.add(severity, "layout", "", exposure.text.clone(), &exposure.remedy());
    }
    found.ran("domains");
    let backups = operator.backups(look).await;
    for needed in verdict::needed_domains(&Collected { backups: &backups, ..look.collected(None) }) {
        found.add(Advice, "domains", "", needed.text, &needed.remedy);
    }
    if let Some(rack) = view::gateway_domain(&look.map).filter(|_| has_several_racks(&look.map)) {
        let text = format!("all gateways are in the failure domain {rack}, so S3 stops without it");
        let fix = "join a gateway in another failure domain: plinth cluster token create --roles gateway";
        found.add(Advice, "domains", "", text, fix);
    }
    for node in racks::unnamed(&look.map) {
        let text = format!(
            "no rack is named for the machine of {}, although other machines share racks. It counts as a failure domain of \
             its own, so the loss of its real rack can lose data",
            node.name
        );
        found.add(Problem, "domains", &node.name, text, &format!("plinth {}", racks::naming_command(node)));
    }
}

fn has_several_racks(map: &ClusterMap) -> bool {
    racks::are_shared(map) && racks::names(map).len() > 1
}

/// Names the gateways that speak plain HTTP beside others that speak HTTPS, also on loopback or behind a proxy.
fn judge_schemes(found: &mut Findings, machines: &[(&str, &Machine)]) {
    let url_of = |machine: &Machine| machine.s3.as_ref().map(|(url, _)| url.clone()).unwrap_or_default();
    let Some((secure, _)) = machines.iter().find(|(_, machine)| url_of(machine).starts_with("https://")) else {
        return;
    };
    // The others have a finding of their own.
    for (node, machine) in machines.iter().filter(|(_, machine)| machine.plain_s3.is_none()) {
        if let Some(address) = url_of(machine).strip_prefix("http://") {
            let text = format!("S3 is plain HTTP at {address}, although {secure} speaks HTTPS");
            found.add(Advice, "tls", node, text, PLAIN_HTTP_FIX);
        }
    }
}

/// Tells where clients that trust the CA of one gateway would fail at another.
fn judge_issuers(found: &mut Findings, machines: &[(&str, &Machine)]) {
    let mut issuers = machines.iter().filter_map(|(node, machine)| Some((*node, machine.s3_issuer.as_ref()?)));
    let Some((first, usual)) = issuers.next() else { return };
    for (node, issuer @ (name, key)) in issuers.filter(|(_, issuer)| *issuer != usual) {
        let text = format!("its S3 certificate is from another CA than that of {first}: {name}, with the key {key}");
        // A public CA has several signers, with different names.
        let severity = if issuer.0 == usual.0 { Problem } else { Advice };
        found.add(severity, "tls", node, text, "have one CA sign for all gateways: plinth cert s3 --ca-dir FOLDER");
    }
}

/// Tells what a profile forbids of a node. Its plain drives make one finding.
fn judge_breaches(found: &mut Findings, node: &str, machine: &Machine, is_enforced: bool) {
    let (drives, others): (Vec<_>, Vec<_>) = machine.breaches.iter().flatten().partition(|it| it.is_of_drive());
    for breach in others {
        found.add(Advice, "security", node, breach.text.clone(), "change that, then restart the node");
    }
    if let Some((first, more)) = drives.split_first() {
        let more =
            if more.is_empty() { String::new() } else { format!(". So must {} more of its folders", more.len()) };
        let severity = if is_enforced { Problem } else { Advice };
        let fix = "use encrypted drives: see --encrypt in plinth disk prepare --help";
        found.add(severity, "security", node, format!("{}{more}", first.text), fix);
    }
}

/// Returns the used bytes of a node's fullest rotating disk.
fn fullest_rotating(map: &ClusterMap, node: NodeId) -> Option<u64> {
    let rotating = map.disks.iter().filter(|disk| disk.node == node && disk.class == Some(DeviceClass::Hdd));
    rotating.filter_map(|disk| disk.used_bytes).max()
}

/// Tells where the scrub alone takes half of the reads that a rotating drive is rated for.
fn judge_workload(found: &mut Findings, node: &str, used_bytes: u64, scrub_every_seconds: u64) {
    found.ran("workload");
    let yearly =
        (u128::from(used_bytes) * YEAR_SECONDS).checked_div(scrub_every_seconds.into()).unwrap_or(0) / TERABYTE;
    if yearly > RATED_TERABYTES / 2 {
        let text =
            format!("the scrub reads {yearly} TB a year from a drive; most are rated for {RATED_TERABYTES} in all");
        let fix = "check the drives' rating. A longer scrub.every_seconds spares them, and finds damage later";
        found.add(Advice, "workload", node, text, fix);
    }
}

/// Checks the facts about the machine of one node.
pub fn judge(found: &mut Findings, node: &str, machine: &Machine) {
    ["kernel", "limits", "memory", "dns", "file systems", "certificates", "tls"]
        .into_iter()
        .for_each(|it| found.ran(it));
    let mut numbers = machine.kernel.split(['.', '-']).map(|number| number.parse().unwrap_or(0));
    if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < KERNEL_MIN {
        found.add(
            Problem,
            "kernel",
            node,
            format!("Linux {} is too old", machine.kernel),
            "install Linux 6.1 or later",
        );
    }
    if let Some(offset_ms) = machine.clock_offset_ms {
        found.ran("clock");
        if offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX {
            let text = format!("the clock is {offset_ms:+} ms off the cluster's time");
            found.add(Problem, "clock", node, text, "run chrony or systemd-timesyncd, and check: timedatectl");
        }
    }
    if let Some(files) = machine.open_files_max.filter(|files| *files < OPEN_FILES_MIN) {
        let fix = "set LimitNOFILE=524288 in its unit, as the package does";
        found.add(Problem, "limits", node, format!("the process may open only {files} files"), fix);
    }
    if machine.memory_available_bytes.is_some_and(|bytes| bytes < MEMORY_BYTES_MIN) {
        let text = format!("less than {} of memory is left", bytes_text(MEMORY_BYTES_MIN));
        found.add(Problem, "memory", node, text, "move other work away, or add memory: plinth size tells how much");
    }
    if machine.lacks_cache {
        let text = "the gateway has no cache, so every read goes to the disks".into();
        found.add(Advice, "memory", node, text, "set gateway.cache_bytes, such as \"512MiB\", then restart the node");
    }
    for route in &machine.routes {
        if let Some(error) = &route.error {
            let fix = "correct cluster.meta, the name's record, or the machine's routes";
            found.add(Problem, "dns", node, format!("{} can't be reached: {error}", route.to), fix);
        }
    }
    for (index, folder) in machine.folders.iter().enumerate() {
        judge_folder(found, node, folder, &machine.folders[..index]);
    }
    for certificate in &machine.certificates {
        // A node renews its own at two thirds of its life.
        let (left_min, fix) = match &*certificate.purpose {
            "node" => (
                certificate.life_seconds as i64 / 6,
                "read why it is not renewed in the node's log; if it has expired: plinth cert reissue",
            ),
            _ => (CERTIFICATE_DAYS_MIN * 86_400, "replace its files; with the cluster's own CA: plinth cert s3"),
        };
        if certificate.left_seconds < left_min {
            let ends = if certificate.left_seconds < 0 {
                "has expired".into()
            } else {
                format!("expires in {} days", certificate.left_seconds / 86_400)
            };
            found.add(Problem, "certificates", node, format!("the {} certificate {ends}", certificate.purpose), fix);
        }
    }
    if let Some(address) = &machine.plain_s3 {
        found.add(Advice, "tls", node, format!("S3 is plain HTTP at {address}"), PLAIN_HTTP_FIX);
    }
}

fn judge_folder(found: &mut Findings, node: &str, folder: &Folder, earlier: &[Folder]) {
    let mut add = |severity, text: &str, fix| {
        found.add(severity, "file systems", node, format!("{} {text}", folder.path.display()), fix);
    };
    let prepare = "give it a drive of its own: plinth disk prepare";
    let Some(mount) = &folder.mount else {
        // A metadata node makes its folder at its first start.
        return if folder.is_disk {
            add(Problem, "can't be read", "mount its drive")
        };
    };
    let has = |option: &str| mount.options.iter().any(|known| known == option);
    let shares = |other: &Folder| other.mount.as_ref().is_some_and(|other| other.numbers == mount.numbers);
    if ["tmpfs", "ramfs"].contains(&&*mount.kind) || has("nobarrier") || has("barrier=0") || has("volatile") {
        add(
            Problem,
            "is on a file system that loses acknowledged writes at a power cut",
            "move it to XFS with barriers",
        );
    } else if !["xfs", "ext4"].contains(&&*mount.kind) {
        add(Advice, &format!("is on {}, which Plinth is not tested on", mount.kind), "move it to XFS");
    }
    if mount.options.first().is_some_and(|mode| mode == "ro") {
        add(Problem, "is read-only", "read the kernel's log: the drive may have failed");
    }
    if folder.is_disk && earlier.iter().filter(|other| other.is_disk).any(shares) {
        add(Problem, "is on the same drive as another disk: they fail together and count their space twice", prepare);
    } else if folder.is_disk && folder.is_on_root {
        add(Advice, "is on the system's drive", prepare);
    } else if folder.is_disk && !has("noatime") {
        add(Advice, "is mounted without noatime", "add noatime to its line in /etc/fstab");
    }
    if let Some(free) = folder.free_percent.filter(|free| !folder.is_disk && *free < FREE_PERCENT_MIN) {
        add(
            Problem,
            &format!("has less than {FREE_PERCENT_MIN} % of its file system free: {free} %"),
            "free space, or enlarge it",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspection::findings::Severity;
    use plinth_diagnostics::inspection::facts::{Certificate, Mount, Route};

    fn sound() -> Machine {
        let options = vec!["rw".into(), "noatime".into()];
        let mount = Mount { numbers: "8:16".into(), kind: "xfs".into(), options, ..Mount::default() };
        Machine {
            kernel: "6.12.0-amd64".into(),
            clock_offset_ms: Some(-20),
            folders: vec![Folder { is_disk: true, mount: Some(mount), ..Folder::default() }],
            certificates: vec![Certificate { purpose: "node".into(), left_seconds: 40, life_seconds: 100 }],
            ..Machine::default()
        }
    }

    fn problems(found: Findings) -> Vec<&'static str> {
        assert!(found.0.iter().all(|it| it.fix.is_empty() == (it.severity == Severity::Ok)), "each has a fix");
        found.0.iter().filter(|it| it.severity == Problem).map(|it| it.check).collect()
    }

    #[test]
    fn each_defect_is_found_by_its_check_alone() {
        type Defect = fn(&mut Machine);
        let defects: [(&[&str], Defect); 11] = [
            (&[], |_| {}),
            (&["kernel"], |it| it.kernel = "5.15.0".into()),
            (&["clock"], |it| it.clock_offset_ms = Some(-900)),
            (&["limits"], |it| it.open_files_max = Some(1024)),
            (&["memory"], |it| it.memory_available_bytes = Some(1 << 20)),
            (&["dns"], |it| it.routes.push(Route { error: Some("no such name".into()), ..Route::default() })),
            (&["certificates"], |it| it.certificates[0].left_seconds = 10),
            (&["file systems"], |it| it.folders[0].mount = None),
            (&["file systems"], |it| it.folders.push(it.folders[0].clone())),
            (&["file systems"], |it| it.folders[0].mount.as_mut().unwrap().kind = "tmpfs".into()),
            (&["file systems"], |it| it.folders[0].mount.as_mut().unwrap().options.push("nobarrier".into())),
        ];
        for (expected, defect) in defects {
            let (mut machine, mut found) = (sound(), Findings::default());
            defect(&mut machine);
            ["s1", "s2"].into_iter().for_each(|node| judge(&mut found, node, &machine));
            assert_eq!(problems(found), expected, "{machine:?}");
        }
    }

    #[test]
    fn a_gateway_without_https_is_named_beside_one_that_has_it() {
        let gateway = |url: &str| Machine { s3: Some((url.into(), "region".into())), ..sound() };
        let [secure, plain] = ["https://127.0.0.1:9000", "http://127.0.0.2:9000"].map(gateway);
        let mut found = Findings::default();
        judge_schemes(&mut found, &[("g1", &plain), ("s1", &sound())]);
        assert!(found.0.is_empty());
        judge_schemes(&mut found, &[("g1", &secure), ("g2", &plain), ("s1", &sound())]);
        assert_eq!((found.0.len(), found.0[0].nodes.join(",")), (1, "g2".into()));
    }

    #[test]
    fn the_doctor_tells_of_a_scrub_that_takes_half_of_a_drives_rating() {
        let severity = |terabytes: u64| {
            let mut found = Findings::default();
            judge_workload(&mut found, "s1", terabytes * 1_000_000_000_000, 21 * 24 * 3600);
            found.0[0].severity
        };
        assert_eq!((severity(15), severity(17)), (Severity::Ok, Severity::Advice));
    }
}
