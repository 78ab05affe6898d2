//! `plinth size`: estimates a planned cluster's capacity, its time to heal, and the memory and backup agents that it needs.

use super::backup_agents::{self, Load, SMALL_OBJECT_BYTES};
use crate::answers;
use crate::init::codes::{self, Fit};
use crate::init::spread;
use clap::Args;
use plinth_admin::columns::table;
use plinth_admin::health::durability::{Assumptions, estimate, rebuild_time};
use plinth_admin::health::rebuild_speed::{Drives, RebuildEstimate, estimate_rebuild};
use plinth_admin::health::requests::FailureRate;
use plinth_admin::health::requests::bytes_a_second;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::{bytes_text, span_text};
use plinth_local::files::SPACE_PERCENT;
use plinth_local::quantities::{self, duration};
use plinth_node::budgets::{self, Server};
use plinth_node::config::{GatewaySection, MetaSection, RoleName};
use plinth_protocol::NodeId;
use plinth_protocol::cluster::map::WRITE_STOP_PERCENT;
use plinth_protocol::cluster::pools::{SPLIT_BYTES, Striping};
use plinth_protocol::object::INLINE_BYTES_MAX;
use plinth_protocol::packs::{MEMBER_BYTES_MAX, entry_disk_bytes};
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::{Code, WIDTH_MAX};
use plinth_state::cluster::placement::MEMBERSHIPS;
use std::time::Duration;

/// Largest fragment of a cluster in bytes.
const FRAGMENT_BYTES: u64 = crate::init::FRAGMENT_BYTES_CLUSTER as u64;
/// Bytes of an object's rows on each metadata node, with a key of about 60 bytes, and of each further stripe. Both
/// include an entry of the index of stripes.
const ROW_BYTES: u64 = 440;
const STRIPE_ROW_BYTES: u64 = 130;
/// What the rows of a packed object have more: its entry and its hint, less the entry of the index.
const MEMBER_ROW_BYTES: u64 = 30;
/// The memory that a gateway and a storage node need at least. With more, their budgets grow.
const GATEWAY_MEMORY_BYTES: u64 = 768 << 20;
/// Rotating disks keep bytes in flight for longer, so a gateway needs larger budgets.
const GATEWAY_MEMORY_BYTES_ROTATING: u64 = 4 << 30;
const STORAGE_MEMORY_BYTES: u64 = 300 << 20;
/// Memory of a storage node's index for each fragment.
const INDEX_BYTES: u64 = 32;
/// What each copy of a small object takes on a disk.
const SMALL_COPY_BYTES: u64 = SMALL_OBJECT_BYTES + 4096;

/// Options of `plinth size`.
#[derive(Debug, Args)]
pub struct SizeArgs {
    /// Storage nodes. Without --domains, each is a failure domain.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    nodes: u32,
    /// Racks that the nodes are spread over evenly. Adds a table of the codes that survive the loss of a rack.
    #[arg(long, value_name = "RACKS", value_parser = clap::value_parser!(u32).range(2..=10_000))]
    domains: Option<u32>,
    /// Drives of each node.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    disks: u32,
    /// The size of a drive, such as 16TB or 3.5TiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    disk_size: u64,
    /// The drives rotate: nodes keep more bytes in flight for them.
    #[arg(long)]
    rotating: bool,
    /// NVMe drives of each node beside those, as a pool for small objects.
    #[arg(long, requires = "nvme_size", value_parser = clap::value_parser!(u32).range(1..=100))]
    nvme_disks: Option<u32>,
    /// The size of such a drive.
    #[arg(long, value_name = "SIZE", requires = "nvme_disks", value_parser = size)]
    nvme_size: Option<u64>,
    /// The memory of each server, or the limit of a node's control group. Nodes choose their budgets by it.
    #[arg(long, value_name = "SIZE", default_value = "64GiB", value_parser = memory_size)]
    memory: u64,
    /// The processors (hardware threads) of each server. Nodes choose their threads by them.
    #[arg(long, default_value = "32", value_parser = clap::value_parser!(u16).range(1..=4096))]
    processors: u16,
    /// The code as K+M; without it, what `init` would choose.
    #[arg(long)]
    code: Option<Code>,
    /// The mean size of objects.
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = size)]
    object_size: u64,
    /// Bytes a second that repair writes in the whole cluster. On a running cluster, `plinth durability` measures it.
    #[arg(long, value_name = "BYTES", default_value = "200MiB", value_parser = bytes_a_second)]
    repair_rate: u64,
    /// The percentage of disks that fail in a year.
    #[arg(long, value_name = "PERCENT", default_value = "1.6")]
    failure_rate: FailureRate,
    /// Time until a failed disk is declared lost.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
    notice: Duration,
    /// Time until there is a new drive for a lost one. It counts only if the other disks can't take over.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration)]
    new_disk: Duration,
    /// Bytes a second that one backup agent moves, in a backup and in a restore.
    #[arg(long, value_name = "BYTES", default_value = "500MiB", value_parser = bytes_a_second)]
    backup_rate: u64,
    /// Time in which the first backup of the full cluster must finish. Keep it below the --hold of the agents' grants.
    #[arg(long, value_name = "TIME", default_value = "48h", value_parser = backup_time)]
    backup_within: Duration,
}

fn backup_time(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|time| !time.is_zero()).ok_or_else(|| "expected a time of at least 1s".into())
}

fn memory_size(text: &str) -> Result<u64, String> {
    let bytes = Some(quantities::size(text)?).filter(|bytes| (1 << 30..=1 << 50).contains(bytes));
    bytes.ok_or_else(|| "expected a size from 1GiB to 1PiB".into())
}

fn size(text: &str) -> Result<u64, String> {
    let bytes = Some(quantities::size(text)?).filter(|bytes| (1 << 10..=1 << 50).contains(bytes));
    bytes.ok_or_else(|| "expected a size from 1KiB to 1PiB".into())
}

/// Returns the bytes of a drive that are in use when writes stop.
fn full_bytes(size: u64) -> u64 {
    size / 100 * SPACE_PERCENT / 100 * WRITE_STOP_PERCENT
}

/// Returns the data fragments of an object's stripe. A small object is not divided, so it takes 1+m times its size.
fn data_fragments(object_bytes: u64, k: u64) -> u64 {
    if (INLINE_BYTES_MAX as u64 + 1..=SPLIT_BYTES.into()).contains(&object_bytes) { 1 } else { k }
}

/// Returns the failure domains of a pool that has so many disks in each node. The disks of a single node are its domains.
fn domain_count(args: &SizeArgs, disks: u32) -> u32 {
    args.domains.unwrap_or(if args.nodes == 1 { disks } else { args.nodes })
}

/// Returns the bytes of objects that fit on full disks with a code.
fn usable_bytes(args: &SizeArgs, code: Code, filled_share: f64) -> u64 {
    let data = data_fragments(args.object_size, code.k.into());
    let all = full_bytes(args.disk_size) * u64::from(args.nodes * args.disks) / (data + u64::from(code.m)) * data;
    all - (all as f64 * (1.0 - filled_share)) as u64
}

/// What follows from the way that a code's fragments are spread over the failure domains.
struct Layout {
    usable_bytes: u64,
    /// The sets of disks that hold at most one fragment of a stripe each.
    independent_sets: u32,
    /// Whether other disks can take over from a lost disk.
    heals_disk: bool,
    /// Whether other nodes can take over from a lost node.
    heals_node: bool,
    /// What may be lost, in words.
    failures: String,
    /// The codes to compare; empty without racks.
    fits: Vec<Fit>,
}

/// Lays a code out over nodes that are failure domains of their own.
fn over_nodes(args: &SizeArgs, code: Code) -> Result<Layout, String> {
    let domains = domain_count(args, args.disks);
    let width = code.width() as u32;
    if domains < width {
        return Err(format!("code {code} needs {width} failure domains, and there are {domains}"));
    }
    Ok(Layout {
        usable_bytes: usable_bytes(args, code, 1.0),
        independent_sets: domains,
        heals_disk: domains > width || (args.nodes > 1 && args.disks > 1),
        heals_node: domains > width && args.nodes > 1,
        failures: format!("any {} of {domains} failure domains may be lost", code.m),
        fits: Vec::new(),
    })
}

/// Lays a code out over nodes that share racks.
fn over_racks(args: &SizeArgs, code: Code, racks: u32) -> Result<Layout, String> {
    if racks > args.nodes {
        return Err(format!("{racks} racks need at least {racks} nodes"));
    }
    // A node holds at most one stripe's worth of slots in a group, so further disks change nothing here.
    let disks_each = (args.disks as usize).min(WIDTH_MAX + 1);
    let disks = spread::candidates((0..args.nodes).map(|node| ((node % racks).to_string(), disks_each)));
    let too_wide = || format!("code {code} needs more disks or more nodes than these {racks} racks have");
    let chosen = Fit::of(&disks, code).ok_or_else(too_wide)?;
    let mut fits = codes::surviving(&disks);
    if !fits.contains(&chosen) {
        fits.push(chosen);
    }
    let writes = if chosen.writes_go_on { "go on" } else { "stop" };
    Ok(Layout {
        usable_bytes: usable_bytes(args, code, chosen.filled_share),
        independent_sets: if chosen.spread.per_domain == 1 { racks } else { args.nodes * args.disks },
        heals_disk: chosen.heals(&disks),
        // The last rack is one of the smallest.
        heals_node: chosen.holds_without(&disks, |disk| disk.node == NodeId(racks.into())),
        failures: format!("the code survives {}; writes {writes} without one of {racks} racks", chosen.survives()),
        fits,
    })
}

/// Compares codes, as a table and for the answer.
fn compare(args: &SizeArgs, fits: &[Fit]) -> (String, Vec<answers::SizedCode>) {
    let mut rows = Vec::new();
    let mut items = Vec::new();
    for fit in fits {
        let code = fit.code.to_string();
        let usable_bytes = usable_bytes(args, fit.code, fit.filled_share);
        let writes = if fit.writes_go_on { "go on" } else { "stop" };
        rows.push(vec![code.clone(), bytes_text(usable_bytes), fit.survives(), writes.into()]);
        items.push(answers::SizedCode {
            code,
            usable_bytes,
            fragments_per_domain: fit.spread.per_domain,
            spare_disks: fit.spare_disks,
            writes_without_domain: fit.writes_go_on,
        });
    }
    let header = ["CODE", "USABLE", "SURVIVES", "WRITES WITHOUT A RACK"];
    (if rows.is_empty() { String::new() } else { format!("\n{}", table(&header, &rows)) }, items)
}

/// Returns the code of the NVMe pool, and how many small objects it holds. Each is a copy, and one more for each parity.
fn nvme_pool(args: &SizeArgs) -> Option<(Code, u64)> {
    let (disks, size) = args.nvme_disks.zip(args.nvme_size)?;
    let code = crate::init::nvme::code(domain_count(args, disks) as usize);
    Some((code, full_bytes(size) / SMALL_COPY_BYTES * u64::from(disks * args.nodes) / (u64::from(code.m) + 1)))
}

/// Returns the line about an NVMe pool with this code and so many objects.
fn pool_text((code, objects): (Code, u64)) -> String {
    let rows = bytes_text(objects.saturating_mul(ROW_BYTES));
    format!("NVME POOL   {objects} objects of 64 KiB, code {code}, with a further {rows} of rows\n")
}

/// Returns the classes of a node's drives.
fn drives(args: &SizeArgs) -> Vec<DeviceClass> {
    let class = if args.rotating { DeviceClass::Hdd } else { DeviceClass::Nvme };
    [vec![class; args.disks as usize], vec![DeviceClass::Nvme; args.nvme_disks.unwrap_or(0) as usize]].concat()
}

/// Returns the memory of a storage node with so many fragments on its main disks, and that of a gateway with its
/// cache.
fn memory(args: &SizeArgs, fragments: u64) -> (u64, u64) {
    let small = nvme_pool(args).map_or(0, |(code, objects)| objects / u64::from(args.nodes) * (u64::from(code.m) + 1));
    let in_flight = plinth_storage::bytes_in_flight_for(drives(args), u64::MAX) - plinth_storage::BYTES_IN_FLIGHT_MAX;
    let index = fragments.saturating_add(small).saturating_mul(INDEX_BYTES);
    let gateway = if args.rotating { GATEWAY_MEMORY_BYTES_ROTATING } else { GATEWAY_MEMORY_BYTES };
    // Rebuilds may hold half as much again as the bytes in flight.
    ((STORAGE_MEMORY_BYTES + in_flight * 3 / 2).saturating_add(index), gateway + GatewaySection::CACHE_BYTES_NEW)
}

/// Returns the budgets and threads that new nodes choose on the planned servers, as a table and for the answer.
fn chosen(args: &SizeArgs, code: Code) -> (String, answers::Chosen) {
    let server = Server { memory_bytes: args.memory, processors: args.processors.into() };
    let roles = [RoleName::Gateway, RoleName::Storage, RoleName::Meta];
    crate::settings::chosen_table(
        &budgets::choices(&roles, &GatewaySection::of_new_node(true), &drives(args), code, server),
        server,
    )
}

/// Estimates how long the drives need to rebuild a full one.
fn rebuild_by_drives(args: &SizeArgs, code: Code) -> RebuildEstimate {
    let drives = Drives {
        nodes: args.nodes,
        drives: args.nodes * args.disks,
        domains: domain_count(args, args.disks),
        rotate: args.rotating,
        code,
        object_bytes: args.object_size,
    };
    estimate_rebuild(&drives, full_bytes(args.disk_size))
}

/// Estimates the backups of the NVMe pool and of the main disks. These hold so many objects, which have so many stripes each,
/// and these bytes of rows together.
fn backups(args: &SizeArgs, objects: u64, stripes: u64, row_bytes: u64) -> answers::SizedBackup {
    let objects = objects as f64;
    let is_inline = args.object_size <= INLINE_BYTES_MAX as u64;
    let small = nvme_pool(args).map_or(0.0, |(_, objects)| objects as f64);
    let inline_bytes = if is_inline { objects * args.object_size as f64 } else { 0.0 };
    let load = Load {
        objects: objects + small,
        small_stripes: small,
        stripes: if is_inline { 0.0 } else { objects * stripes as f64 },
        stripe_bytes: args.object_size as f64 / stripes as f64,
        row_bytes: row_bytes as f64 + small * ROW_BYTES as f64 + inline_bytes,
        bytes_per_second: args.backup_rate,
        within: args.backup_within,
    };
    load.estimate()
}

/// Estimates the cluster with its objects in packs, as a line and for the answer. `usable` is what fits without packs.
fn packed(args: &SizeArgs, code: Code, usable: u64) -> Option<(String, answers::SizedPacks)> {
    let size = Some(args.object_size).filter(|size| (INLINE_BYTES_MAX as u64 + 1..=MEMBER_BYTES_MAX).contains(size))?;
    let k = u64::from(code.k);
    let m = u64::from(code.m);
    let data = data_fragments(size, k);
    let on_disks = u128::from(usable) * u128::from(data + m) / u128::from(data);
    let each = entry_disk_bytes(size, code);
    let objects = (on_disks / u128::from(each)) as u64;
    let striping = Striping { code, fragment_bytes_max: FRAGMENT_BYTES as u32, split_bytes: SPLIT_BYTES };
    let fragments = (on_disks / u128::from(FRAGMENT_BYTES)) as u64 / u64::from(args.nodes);
    let answer = answers::SizedPacks {
        usable_bytes: objects * size,
        objects,
        bytes_per_byte: each as f64 / size as f64,
        unpacked_bytes_per_byte: plinth_client::stripe_disk_bytes(striping, size) as f64 / size as f64,
        metadata_bytes: objects.saturating_mul(ROW_BYTES + MEMBER_ROW_BYTES),
        storage_memory_bytes: memory(args, fragments).0,
    };
    let [usable, rows, storage] =
        [answer.usable_bytes, answer.metadata_bytes, answer.storage_memory_bytes].map(bytes_text);
    let text = format!(
        "IF PACKED   usable {usable}, at {:.2} bytes on disks per byte instead of {:.2}; {objects} objects with {rows} of \
         rows; storage node {storage}\n",
        answer.bytes_per_byte, answer.unpacked_bytes_per_byte
    );
    Some((text, answer))
}

/// Carries out `plinth size`.
pub fn run(args: &SizeArgs) -> Result<Report, Error> {
    let wrong = |text: String| Error::new(ErrorCode::Plan, text);
    let disks = args.nodes * args.disks;
    let code = args.code.unwrap_or(Code::for_domains(domain_count(args, args.disks) as usize));
    let (k, width) = (u64::from(code.k), code.width() as u64);
    let full = full_bytes(args.disk_size);
    let raw = args.disk_size.checked_mul(disks.into()).ok_or_else(|| wrong("that is more than 16 EiB".into()))?;
    let data = data_fragments(args.object_size, k);
    let layout = args.domains.map_or_else(|| over_nodes(args, code), |racks| over_racks(args, code, racks));
    let Layout { usable_bytes: usable, independent_sets: domains, heals_disk, heals_node, failures, fits } =
        layout.map_err(wrong)?;
    let (comparison, codes) = compare(args, &fits);
    let rebuild = rebuild_time(full, args.repair_rate);
    let notice = if heals_disk { args.notice } else { args.notice.max(args.new_disk) };
    let by_drives = rebuild_by_drives(args, code);
    let (groups, failures_per_year) =
        ((MEMBERSHIPS * u64::from(disks)).div_ceil(width) as u32, args.failure_rate.failures_per_year());
    let found = estimate(&Assumptions { code, groups, disks, domains, failures_per_year, notice, rebuild });
    let found = found.map_err(|error| wrong(error.to_string()))?;
    let node_rebuild = heals_node.then(|| rebuild.as_secs().saturating_mul(args.disks.into()));
    let (objects, stripes) = (usable / args.object_size, args.object_size.div_ceil(k * FRAGMENT_BYTES));
    let fragments = objects.saturating_mul(stripes * (data + width - k)) / u64::from(args.nodes);
    let ((storage_memory, gateway_memory), nvme) = (memory(args, fragments), nvme_pool(args));
    let small = nvme.map(pool_text);
    let rows = objects.saturating_mul(ROW_BYTES + (stripes - 1) * STRIPE_ROW_BYTES);
    let meta_memory = 2 * MetaSection::default().cache_bytes;
    let [raw_text, usable_text, full_text, rate, storage, meta, gateway, rows_text] =
        [raw, usable, full, args.repair_rate, storage_memory, meta_memory, gateway_memory, rows].map(bytes_text);
    let of_node = node_rebuild.map_or("only onto a new node".into(), |seconds| format!("in {}", span_text(seconds)));
    let text = format!(
        "CAPACITY    usable {usable_text} of {raw_text} raw: code {code}, writes stop at {WRITE_STOP_PERCENT} % of a disk\n\
         FAILURES    {failures}\n\
         REBUILD     a full disk, {full_text}, in {} at {rate}/s; a full node {of_node}\n\
         DRIVES      could rebuild a full disk in {}\n\
         DURABILITY  {:.1} nines a year for an object; some loss once in {:.1e} years, if disks fail independently\n\
         OBJECTS     {objects} when full, with {rows_text} of rows on each metadata node\n\
         MEMORY      storage node {storage}, metadata node {meta}, gateway {gateway}\n",
        span_text(rebuild.as_secs()),
        by_drives.text(),
        found.nines(),
        1.0 / found.losses_per_year,
    );
    let backup = backups(args, objects, stripes, rows);
    let (chosen_text, chosen) = chosen(args, code);
    let (packed_text, packed) = packed(args, code, usable).unzip();
    let text = text
        + &packed_text.unwrap_or_default()
        + &small.unwrap_or_default()
        + &backup_agents::text(&backup)
        + &comparison
        + "\n"
        + &chosen_text;
    let answer = answers::Size {
        code: code.to_string(),
        raw_bytes: raw,
        usable_bytes: usable,
        objects,
        disk_rebuild_seconds: rebuild.as_secs(),
        node_rebuild_seconds: node_rebuild,
        nines: found.nines(),
        losses_per_year: found.losses_per_year,
        metadata_bytes: rows,
        storage_memory_bytes: storage_memory,
        meta_memory_bytes: meta_memory,
        gateway_memory_bytes: gateway_memory,
        nvme_code: nvme.map(|(code, _)| code.to_string()),
        nvme_objects: nvme.map(|(_, objects)| objects),
        by_drives,
        codes,
        backup,
        chosen,
        packed,
    };
    Ok(Report::of(answer, text))
}
