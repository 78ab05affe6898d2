//! The console's pages about hardware: the picture of racks, machines and disks, and a node with its drives.

use super::cluster::{table_or, yes_or_no};
use super::context::{Content, View, items, word};
use super::graphs::{self, Source};
use super::overview::of;
use super::warnings;
use crate::page::{Block, Cell, Field, Form, Language, Rendered, State, bytes_text, plain};
use askama::Template;
use plinth_remote::encode;
use serde_json::Value;
use std::collections::BTreeMap;

/// Up to so many nodes, all racks of the map are unfolded; beyond, those in which something is not up.
const NODES_UNFOLDED_MAX: usize = 40;

#[derive(Template)]
#[template(path = "racks.html")]
struct Racks {
    language: Language,
    racks: Vec<Rack>,
}

/// A failure domain.
struct Rack {
    name: String,
    /// How many of its nodes and disks are up.
    summary: String,
    /// How full its disks are; empty if it has none.
    fill: String,
    is_sound: bool,
    is_open: bool,
    machines: Vec<Machine>,
}

/// The nodes of one machine, or all nodes of a rack that have a machine to themselves.
struct Machine {
    /// Empty for the latter.
    host: String,
    nodes: Vec<Node>,
}

struct Node {
    name: String,
    to: String,
    state: State,
    /// The colour of its light in a folded rack, which its disks count for too.
    light: &'static str,
    roles: String,
    fill: String,
    disks: Vec<Bay>,
}

/// A disk in the picture.
struct Bay {
    tone: &'static str,
    /// Its fill in tenths, rounded up.
    tenths: u64,
    label: String,
}

/// What to do about a disk.
#[derive(Template)]
#[template(path = "remedy.html")]
struct Remedy {
    title: String,
    tone: &'static str,
    /// Each step with its command, if it has one.
    steps: Vec<(&'static str, String)>,
}

/// Returns the used and all bytes of the disks that have told their fill and are not retired.
fn fill(disks: &[&Value]) -> (u64, u64) {
    let counted = disks.iter().filter(|it| it["state"] != "RETIRED");
    let known = counted.filter_map(|it| it["used_bytes"].as_u64().zip(it["size_bytes"].as_u64()));
    known.fold((0, 0), |sum, (used, size)| (sum.0 + used, sum.1 + size))
}

fn percent(disks: &[&Value]) -> Option<u64> {
    let (used, size) = fill(disks);
    (size > 0).then(|| (used as f64 * 100.0 / size as f64).min(100.0) as u64)
}

fn fill_text(disks: &[&Value]) -> String {
    percent(disks).map(|percent| format!("{percent} %")).unwrap_or_default()
}

/// Returns how many nodes or disks are up, and how many are not retired.
fn count(members: &[&Value]) -> (usize, usize) {
    let up = members.iter().filter(|it| it["state"] == "UP").count();
    (up, members.iter().filter(|it| it["state"] != "RETIRED").count())
}

fn roles(view: &View, node: &Value) -> String {
    let name = |role: &Value| match word(role) {
        "meta" => view.t("metadata", "siêu dữ liệu").to_owned(),
        "storage" => view.t("storage", "lưu trữ").to_owned(),
        "gateway" => view.t("gateway", "cổng S3").to_owned(),
        other => other.to_owned(),
    };
    items(&node["roles"]).iter().map(name).collect::<Vec<_>>().join(", ")
}

fn bay(view: &View, disk: &Value) -> Bay {
    let (state, percent) = (State::of(view.language, &disk["state"]), percent(&[disk]));
    let fill = percent.map(|percent| format!(", {percent} %")).unwrap_or_default();
    let label = format!("{} {}{fill}", word(&disk["name"]), state.word());
    Bay { tone: state.tone, tenths: percent.unwrap_or(0).div_ceil(10), label }
}

fn drawn_node(view: &View, node: &Value, disks: &[&Value]) -> Node {
    let (name, state) = (word(&node["name"]), State::of(view.language, &node["state"]));
    let bays: Vec<Bay> = disks.iter().map(|disk| bay(view, disk)).collect();
    let has = |tone: &str| state.tone == tone || bays.iter().any(|bay| bay.tone == tone);
    let light = ["bad", "warn"].into_iter().find(|tone| has(tone)).unwrap_or(state.tone);
    let (to, roles) = (format!("/nodes/{}", encode(name)), roles(view, node));
    Node { name: name.into(), to, state, light, roles, fill: fill_text(disks), disks: bays }
}

fn rack(view: &View, name: &str, nodes: &[&Value], of_node: &BTreeMap<&str, Vec<&Value>>) -> Rack {
    let mut hosts = BTreeMap::<&str, Vec<Node>>::new();
    let mut disks = Vec::<&Value>::new();
    for node in nodes {
        let own = of_node.get(word(&node["name"])).map_or(&[][..], Vec::as_slice);
        hosts.entry(word(&node["machine"])).or_default().push(drawn_node(view, node, own));
        disks.extend_from_slice(own);
    }
    let mut machines = Vec::from_iter(hosts.into_iter().map(|(host, nodes)| Machine { host: host.into(), nodes }));
    // The sort is stable, so the length puts 10.0.0.2 before 10.0.0.10.
    machines.sort_by_key(|machine| machine.host.len());
    let counts = [(count(nodes), view.t("nodes", "nút")), (count(&disks), view.t("disks", "ổ đĩa"))];
    let is_sound = counts.iter().all(|((up, all), _)| up == all);
    let counts = counts.into_iter().filter(|((_, all), _)| *all > 0);
    let summary = counts.map(|((up, all), unit)| format!("{up}/{all} {unit}")).collect::<Vec<_>>().join(", ");
    Rack { name: name.into(), summary, fill: fill_text(&disks), is_sound, is_open: !is_sound, machines }
}

fn totals(view: &View, nodes: &[&Value], disks: &[&Value]) -> Block {
    let up = |(up, all): (usize, usize)| of(&Value::from(up), &Value::from(all));
    let ((used, size), name) = (fill(disks), view.t("Fill", "Mức sử dụng"));
    let bytes = format!("{} / {}", bytes_text(used as f64), bytes_text(size as f64));
    Block::Facts(vec![
        (view.t("Nodes up", "Nút hoạt động"), up(count(nodes))),
        (view.t("Disks up", "Ổ đĩa hoạt động"), up(count(disks))),
        (view.t("On disks, with parity", "Trên ổ đĩa, kể cả dự phòng"), Cell::Text(bytes)),
        (name, Cell::share(&Value::from(used), &Value::from(size), name)),
    ])
}

/// The map: racks, machines and disks. Racks in which something is not up come first.
pub async fn map(view: &View) -> Content {
    let (nodes, disks) = tokio::try_join!(view.ask("nodes", &[]), view.ask("disks", &[]))?;
    let nodes: Vec<&Value> = items(&nodes["items"]).iter().collect();
    let disks: Vec<&Value> = items(&disks["items"]).iter().collect();
    let (mut of_node, mut of_domain) = (BTreeMap::<&str, Vec<&Value>>::new(), BTreeMap::<&str, Vec<&Value>>::new());
    for &disk in &disks {
        of_node.entry(word(&disk["node"])).or_default().push(disk);
    }
    let wanted = view.get("contains").trim();
    for &node in &nodes {
        if word(&node["name"]).contains(wanted) || word(&node["domain"]).contains(wanted) {
            of_domain.entry(word(&node["domain"])).or_default().push(node);
        }
    }
    let is_small = of_domain.values().map(Vec::len).sum::<usize>() <= NODES_UNFOLDED_MAX;
    let mut racks: Vec<Rack> = of_domain.iter().map(|(name, nodes)| rack(view, name, nodes, &of_node)).collect();
    for rack in &mut racks {
        rack.is_open |= is_small;
    }
    // The sort is stable, so the length puts rack2 before rack10.
    racks.sort_by_key(|rack| (rack.is_sound, rack.name.len()));
    let mut blocks = vec![totals(view, &nodes, &disks)];
    if nodes.len() > NODES_UNFOLDED_MAX || !wanted.is_empty() {
        let field = Field::optional("contains", view.t("Node or rack", "Nút hoặc tủ rack"));
        let search =
            Form { action: "/nodes".into(), is_query: true, button: view.t("Search", "Tìm"), ..Form::default() };
        blocks.push(Block::Form(search.with(Field { kind: "search", value: wanted.into(), ..field })));
    }
    let none = view.t(
        "No node or rack has such a name. Try a part of it.",
        "Không có nút hoặc tủ rack nào có tên như vậy. Hãy thử một phần của tên.",
    );
    blocks.push(match racks.is_empty() {
        true => Block::text(none),
        false => Block::Part(Rendered::of(&Racks { language: view.language, racks })),
    });
    Ok((view.t("Map", "Sơ đồ").into(), blocks))
}

fn is_worn(drive: &Value) -> bool {
    drive["passed"] == false || drive["unreadable_sectors"].as_u64() > Some(0)
}

/// Shows what drives have told `smartctl`.
fn health(view: &View, drives: &[&Value]) -> Cell {
    let told = |drive: &Value| {
        let verdict = match drive["passed"].as_bool() {
            Some(true) => view.t("self-check passed", "tự kiểm tra đạt"),
            Some(false) => view.t("self-check FAILED", "tự kiểm tra KHÔNG ĐẠT"),
            None => view.t("not reported", "không có báo cáo"),
        };
        let figures = [
            ("unreadable_sectors", view.t("unreadable sectors", "cung không đọc được")),
            ("defects", view.t("defects", "điểm lỗi")),
            ("wear_percent", view.t("% worn", "% hao mòn")),
            ("celsius", "°C"),
        ];
        let figures = figures.into_iter().filter(|it| drive[it.0].as_u64() > Some(0));
        figures.fold(verdict.to_owned(), |text, (field, unit)| format!("{text}, {} {unit}", drive[field]))
    };
    let text = drives.iter().copied().map(told).collect::<Vec<_>>().join("; ");
    Cell::marked(if text.is_empty() { "–".into() } else { text }, "warn", drives.iter().copied().any(is_worn))
}

/// Returns the steps that exchange the drive of a failed disk.
fn exchange(view: &View, disk: &Value, drives: &[&Value]) -> Vec<(&'static str, String)> {
    let (name, node) = (word(&disk["name"]), word(&disk["node"]));
    // A node names its own folders, so only a plain path goes into a command that is to be copied.
    let is_plain = |path: &&str| path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte));
    let path = drives.first().and_then(|it| it["path"].as_str()).filter(is_plain).unwrap_or("FOLDER");
    let swap = view.t(
        "Take the drive's serial number and folder from this command, never from the disk's name. Replace that drive, and delete the folder's line from /etc/fstab.",
        "Lấy số sê-ri và thư mục của ổ từ lệnh này, không suy ra từ tên ổ đĩa. Thay đúng ổ đó và xóa dòng của thư mục trong /etc/fstab.",
    );
    let prepare = view.t("On its machine, prepare the new drive.", "Trên máy đó, chuẩn bị ổ mới.");
    let add = view.t("Add it to the node.", "Thêm ổ mới vào nút.");
    let retire = view.t(
        "When the overview says that the data is rebuilt (D208), retire the old disk.",
        "Khi trang Tổng quan báo dữ liệu đã được dựng lại (D208), hãy loại bỏ ổ cũ.",
    );
    vec![
        (swap, format!("plinth disk locate {name}")),
        (prepare, format!("plinth disk prepare {path} --drive /dev/disk/by-id/NEW")),
        (add, format!("plinth disk add {node} {path}")),
        (retire, format!("plinth disk retire {name} --confirm {name}")),
    ]
}

/// Says what to do about a disk, if anything.
fn remedy(view: &View, disk: &Value, drives: &[&Value]) -> Option<Block> {
    let name = word(&disk["name"]);
    let check = view.t(
        "Check the drive's cable and its mount. A disk that comes back keeps its data.",
        "Kiểm tra cáp và điểm gắn của ổ. Ổ hoạt động trở lại vẫn giữ nguyên dữ liệu.",
    );
    let give_up = view.t(
        "If the drive is dead, declare the disk lost, so that its data is rebuilt on other disks.",
        "Nếu ổ đã hỏng hẳn, hãy bỏ ổ đó để dữ liệu được dựng lại trên các ổ khác.",
    );
    let drain = view.t(
        "The drive is wearing out. Drain it while it can be read, then replace it.",
        "Ổ đang xuống cấp. Hãy chuyển dữ liệu ra khi ổ còn đọc được, rồi thay ổ.",
    );
    let watch = view.t(
        "It is read last until it recovers. If that does not happen, look at its errors.",
        "Ổ này được đọc sau cùng cho đến khi ổn định lại. Nếu tình trạng kéo dài, hãy xem lỗi của ổ.",
    );
    let steps = match word(&disk["state"]) {
        "FAILED" => exchange(view, disk, drives),
        "DOWN" => vec![(check, format!("plinth disk show {name}")), (give_up, format!("plinth disk replace {name}"))],
        "RETIRED" | "DRAINING" | "NODE DOWN" => return None,
        _ if drives.iter().copied().any(is_worn) => vec![(drain, format!("plinth disk drain {name}"))],
        "SLOW" | "SUSPECT" => vec![(watch, format!("plinth disk show {name}"))],
        _ => return None,
    };
    let title = format!("{} {name}", view.t("Next steps for", "Việc cần làm với"));
    let tone = if State::of(view.language, &disk["state"]).tone == "bad" { "bad" } else { "warn" };
    Some(Block::Part(Rendered::of(&Remedy { title, tone, steps })))
}

/// Returns whether all disks of a node are declared lost or retired.
fn is_given_up(disks: &[Value]) -> bool {
    disks.iter().all(|disk| ["FAILED", "RETIRED"].contains(&word(&disk["state"])))
}

fn remedy_of_node(view: &View, name: &str, disks: &[Value]) -> Block {
    let start = view.t(
        "Check the machine and its network, and start the node. Its disks come back with it.",
        "Kiểm tra máy và mạng, rồi khởi động nút. Các ổ đĩa sẽ hoạt động lại cùng với nút.",
    );
    let give_up = view.t(
        "Only if the machine is permanently lost, replace its disks, so that their data is rebuilt on others.",
        "Chỉ khi máy đã hỏng hẳn mới thay thế các ổ đĩa của nó, để dữ liệu được dựng lại trên các ổ khác.",
    );
    let title = format!("{} {name}", view.t("Next steps for", "Việc cần làm với"));
    let back = view.t(
        "Its disks were declared lost. If the node comes back, return them to service.",
        "Các ổ đĩa của nút đã bị bỏ. Nếu nút hoạt động trở lại, hãy nhận lại chúng.",
    );
    let remove = view.t(
        "Otherwise remove the node, once its data is rebuilt on other disks.",
        "Nếu không, hãy loại bỏ nút sau khi dữ liệu đã được dựng lại trên các ổ khác.",
    );
    let steps = match disks {
        [] => vec![(start, String::new())],
        _ if is_given_up(disks) => {
            vec![(back, format!("plinth disk return {name}")), (remove, format!("plinth node remove {name}"))]
        }
        _ => vec![(start, String::new()), (give_up, format!("plinth disk replace {name}"))],
    };
    Block::Part(Rendered::of(&Remedy { title, tone: "bad", steps }))
}

/// Shows the disks of a node with their drives, and what to do about those that fail.
fn disks(view: &View, disks: &[Value], drives: &Value) -> Vec<Block> {
    let name = view.t("Disks and drives", "Ổ đĩa");
    let (mut blocks, mut rows) = (vec![Block::Heading(name)], Vec::new());
    for disk in disks {
        let own: Vec<&Value> = items(&drives["items"]).iter().filter(|it| it["disk"] == disk["name"]).collect();
        let first = own.first().copied().unwrap_or(&Value::Null);
        let serials: Vec<&str> = own.iter().filter_map(|it| it["serial"].as_str()).collect();
        let drive: Vec<&str> = ["model", "device"].into_iter().filter_map(|field| first[field].as_str()).collect();
        let [serials, drive] = [serials, drive].map(|it| if it.is_empty() { "–".to_owned() } else { it.join(", ") });
        let replace = view.form("replace_disk", view.t("Replace", "Thay thế"), &[("name", word(&disk["name"]))]);
        let replace = replace.filter(|_| ["DOWN", "NODE DOWN"].contains(&word(&disk["state"])));
        rows.push(vec![
            Cell::Word(plain(&disk["name"])),
            Cell::state(view.language, &disk["state"]),
            Cell::Word(bytes_text(disk["size_bytes"].as_f64().unwrap_or(0.0))),
            Cell::share(&disk["used_bytes"], &disk["size_bytes"], view.t("Used", "Đã dùng")),
            Cell::Text(drive),
            Cell::Text(serials),
            health(view, &own),
            Cell::time(&first["asked"]),
            replace.map_or_else(|| Cell::Text(String::new()), |form| Cell::Forms(vec![form])),
        ]);
        blocks.extend(remedy(view, disk, &own));
        if let Some(why) = disk["reason"].as_str() {
            blocks.push(Block::Line(vec![Cell::English(format!("{}: {why}", word(&disk["name"])))]));
        }
    }
    let heads = vec![
        view.t("Disk", "Ổ đĩa"),
        view.t("State", "Trạng thái"),
        view.t("Size", "Dung lượng"),
        view.t("Used", "Đã dùng"),
        view.t("Drive", "Thiết bị"),
        view.t("Serial number", "Số sê-ri"),
        view.t("Health", "Tình trạng"),
        view.t("Reported", "Báo cáo lúc"),
        view.t("Action", "Thao tác"),
    ];
    let none = view.t(
        "The node has no disk yet. Add one with: plinth disk add",
        "Nút chưa có ổ đĩa. Hãy thêm bằng lệnh: plinth disk add",
    );
    let silent = view.t(
        "The node has not reported its drives, so their serial numbers and health are not known.",
        "Nút không gửi thông tin về các ổ, nên chưa rõ số sê-ri và tình trạng của chúng.",
    );
    blocks.insert(1, table_or(none, name, heads, rows));
    blocks.extend((drives["answered"] != true && !disks.is_empty()).then(|| Block::text(silent)));
    blocks
}

fn facts(view: &View, found: &Value) -> Block {
    let node = &found["node"];
    let mut facts = vec![
        (view.t("State", "Trạng thái"), Cell::state(view.language, &node["state"])),
        (view.t("Roles", "Vai trò"), Cell::Text(roles(view, node))),
        (view.t("Failure domain", "Miền lỗi"), Cell::of(&node["domain"])),
        (view.t("Address", "Địa chỉ"), Cell::of(&node["address"])),
        (view.t("Safe to stop", "Có thể dừng an toàn"), yes_or_no(view, &node["safe_to_stop"])),
    ];
    let reasons = [
        (view.t("Cordoned for", "Lý do ngừng nhận ghi"), &found["cordon"]["reason"]),
        (
            view.t("Why it may not stop", "Vì sao chưa thể dừng"),
            if node["safe_to_stop"] == true { &Value::Null } else { &node["reason"] },
        ),
    ];
    facts.extend(
        reasons.into_iter().filter(|it| !word(it.1).is_empty()).map(|(label, why)| (label, Cell::english(why))),
    );
    Block::Facts(facts)
}

/// One node with its drives and its graphs.
pub async fn node(view: &View) -> Content {
    let (name, own) = (view.get("name"), [("name", view.get("name"))]);
    let (found, drives) = tokio::join!(view.ask("node", &own), view.ask("drives", &own));
    let (found, drives) = (found?, drives.unwrap_or_default());
    let (traffic, period) = graphs::history(view, word(&found["node"]["name"])).await?;
    let has_role = |role: &str| items(&found["node"]["roles"]).iter().any(|it| word(it) == role);
    let mut blocks = vec![facts(view, &found)];
    blocks.extend((found["node"]["state"] == "DOWN").then(|| remedy_of_node(view, name, items(&found["disks"]))));
    blocks.extend(warnings::of_node(view, &found["problems"]));
    if has_role("storage") {
        blocks.extend(disks(view, items(&found["disks"]), &drives));
    }
    let cordon = match found["cordon"].is_null() {
        true => view
            .form("cordon", view.t("Cordon", "Ngừng nhận ghi"), &own)
            .map(|it| it.with(Field::optional("reason", view.t("Reason", "Lý do")))),
        false => view.form("uncordon", view.t("Uncordon", "Nhận ghi trở lại"), &own),
    };
    blocks.extend(cordon.filter(|_| !items(&found["disks"]).is_empty()).map(Block::Form));
    for (role, heading, source) in [
        ("gateway", view.t("S3 traffic", "Lưu lượng S3"), Source::Gateways),
        ("storage", view.t("Traffic of the disks", "Lưu lượng ổ đĩa"), Source::Disks),
    ] {
        if has_role(role) {
            let drawn = Block::Graphs(graphs::traffic(view, &traffic, period, source));
            blocks.extend([Block::Heading(heading), graphs::periods(view, period), drawn]);
        }
    }
    Ok((format!("{} {name}", view.t("Node", "Nút")), blocks))
}
