//! What `plinth init` prints: the new cluster, its warnings, and the next steps.

use super::https::{self, Https};
use super::plan::{Laid, Plan};
use super::{profile_needs, racks, spread};
use crate::answers;
use plinth_admin::report::Report;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// What is said of clusters whose code bears no loss.
const NO_REDUNDANCY: &str =
    "WARNING      one disk, no redundancy: data does not survive its loss. Add nodes (plinth join) or disks (--disk)";

/// Describes a cluster that has been laid out.
pub fn report(plan: &Plan, laid: &Laid) -> Report {
    let count = plan.nodes.len();
    let nodes_text = if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
    let shards_text =
        if plan.shards == 1 { "1 object shard".to_owned() } else { format!("{} object shards", plan.shards) };
    let mut text = format!("Cluster {}: {nodes_text}, {shards_text}, code {}\n", plan.name, plan.code);
    let racks = racks::Summary::of(plan);
    text.push_str(&racks.table());
    let scheme = if matches!(plan.https, Https::Off) { "http" } else { "https" };
    let (mut nodes, url) = (Vec::new(), |address| format!("{scheme}://{address}"));
    for (node, file) in &laid.nodes {
        if !plan.is_for_other_machines() {
            text.push_str(&format!("  plinth server --config {}\n", file.display()));
        }
        nodes.push(answers::LaidNode {
            name: node.name.clone(),
            config: file.clone(),
            address: node.listen.to_string(),
            health: format!("{}://{}", if plan.safeguards.has_health_tls { "https" } else { "http" }, node.health),
            s3: node.s3.map(url),
        });
    }
    if plan.is_for_other_machines() {
        text.push_str(&next_steps(plan));
    }
    let endpoints: Vec<String> = plan.nodes.iter().filter_map(|node| node.s3).map(url).collect();
    let s3 = endpoints.first().cloned().unwrap_or_default();
    text.push_str(&format!(
        "\nS3 endpoint  {}\nAccess key   {}\nSecret key   {}   (shown once)\n",
        endpoints.join("  "),
        laid.access_key,
        *laid.secret_key
    ));
    let authority = matches!(plan.https, Https::Own(_)).then(|| plan.operators_folder());
    text.extend(authority.iter().map(|folder| format!("Trust        {}\n", https::trust_line(folder))));
    text.push_str(&format!("Operator     plinth --profile {} status\n", laid.profile.display()));
    text.push_str(&keepsakes(plan));
    let lacking = profile_needs::lacking(plan, &laid.nodes);
    text.extend(lacking.iter().map(|what| format!("WARNING      to enforce the profile: {what}\n")));
    if plan.code.m == 0 {
        text.push_str(&format!("{}\n", NO_REDUNDANCY));
    }
    let warning = spread::warning(&spread::of_plan(plan), plan.code);
    text.extend(warning.iter().filter(|_| plan.code.m > 0).map(|warning| format!("WARNING      {warning}\n")));
    text.extend(racks.warnings.iter().map(|warning| format!("WARNING      {warning}\n")));
    text.extend(racks.advice.iter().map(|advice| format!("Cheaper code {advice}\n")));
    let answer = answers::ClusterInit {
        cluster: plan.name.clone(),
        code: plan.code.to_string(),
        shards: plan.shards,
        nodes,
        s3,
        access_key: laid.access_key.clone(),
        secret_key: laid.secret_key.to_string(),
        profile: laid.profile.clone(),
        warning,
        lacking,
        s3_ca: authority.map(|folder| folder.join(https::AUTHORITY_FILE)),
        domains: racks.domains,
        domain_warnings: racks.warnings,
        cheaper_code: racks.cheaper_code.map(|code| code.to_string()),
    };
    Report::of(answer, text)
}

/// Says which files must be kept or handed over.
fn keepsakes(plan: &Plan) -> String {
    let mut text = String::new();
    if plan.first_key_end_ms().is_some() {
        text += "             The access key ends in 90 days, as the profile demands\n";
    }
    if matches!(plan.https, Https::Own(_)) {
        let key = plan.operators_folder().join(https::AUTHORITY_KEY_FILE);
        text += &format!("Keep         {}: every renewal of the gateways' certificates needs it\n", key.display());
    }
    for operator in &plan.safeguards.operators {
        let name = &operator.row.name;
        text += &format!(
            "Hand over    {} to {name}, who puts its files beside admin.key\n",
            plan.folder_for(name).display()
        );
    }
    text
}

/// Says what goes to which machine.
fn next_steps(plan: &Plan) -> String {
    let mut machines: BTreeMap<IpAddr, (Vec<&str>, Vec<String>)> = BTreeMap::new();
    for node in &plan.nodes {
        let (names, disks) = machines.entry(node.listen.ip()).or_default();
        names.push(&node.name);
        disks.extend(node.disks.iter().map(|disk| disk.display().to_string()));
    }
    let row = |(address, (names, disks)): (IpAddr, (Vec<&str>, Vec<String>))| {
        vec![address.to_string(), names.join(" "), disks.join(" ")]
    };
    let rows: Vec<Vec<String>> = machines.into_iter().map(row).collect();
    let needs_luks = plan.keys.profile.level() > 0 && !plan.safeguards.has_attested_drives;
    let encrypt = if needs_luks { " --encrypt WAYS --recovery-key FILE" } else { "" };
    let nvme = if plan.nvme_domains() > 0 { " && plinth layout plan --pool nvme --apply" } else { "" };
    format!(
        "{}\n1. On each machine, for each disk: plinth disk prepare FOLDER --drive DEVICE{encrypt}\n\
         2. Move each node's folder from {} to /var/lib/plinth of its machine, for the user plinth\n\
         3. There, for each node: systemctl enable --now plinth@NODE\n\
         4. When plinth disk list shows all disks: plinth layout plan --apply{nvme}\n",
        plinth_admin::columns::table(&["MACHINE", "NODES", "DISKS"], &rows),
        plan.folder.display()
    )
}
