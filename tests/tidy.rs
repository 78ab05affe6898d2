//! Tests that enforce the repository's rules of style and structure. Each failure lists file, line and what to do; the
//! reasons are in CONTRIBUTING.md.

mod words;

use plinth_tests::Source;
use plinth_tests::source::module_without_body;
use plinth_tests::tree::{File, Tree, manifest_keys};
use std::collections::{BTreeMap, BTreeSet};

/// The layers of the crates: an import points to a lower layer, never up or sideways.
const LAYERS: [(&str, u8); 30] = [
    ("env", 1),
    ("memory", 1),
    ("wire", 1),
    ("sigv4", 1),
    ("erasure", 1),
    ("history", 1),
    ("models", 1),
    ("tables", 1),
    ("protocol", 2),
    ("transport", 2),
    ("journal", 2),
    ("remote", 2),
    ("iam", 3),
    ("audit", 3),
    ("client", 5),
    ("state", 4),
    ("storage", 4),
    ("local", 4),
    ("meta", 5),
    ("gateway", 6),
    ("jobs", 6),
    ("backup", 6),
    ("keys", 7),
    ("diagnostics", 8),
    ("admin", 9),
    ("node", 9),
    ("console", 10),
    ("sim", 10),
    ("plinth", 11),
    ("swarm", 11),
];

/// The system itself: what the simulator replaces. The crates that it runs get it as an argument.
const SYSTEM_NAMES: [&str; 7] =
    ["UringDisk", "UringDisks", "RocksStore", "RocksDatabases", "SystemFiles", "Threads", "spawn_blocking"];

/// The crates that the simulator runs.
const SIMULATED_CRATES: [&str; 5] = ["client", "jobs", "meta", "state", "storage"];

/// The files of these crates that may name the system, each with why.
const SYSTEM_FILES: [(&str, &str); 6] = [
    ("crates/meta/src/env.rs", "puts the system's world together, for the binary"),
    ("crates/state/src/store/file_system.rs", "is the system's side of the files' trait"),
    ("crates/meta/src/lib.rs", "exports them"),
    ("crates/state/src/store/database.rs", "chooses between the two stores"),
    ("crates/state/src/lib.rs", "exports them"),
    ("crates/state/src/store/rocks.rs", "is RocksDB's side of the store's trait"),
];

/// Names that say nothing: a helper lives beside its caller or earns a word of the domain.
const NAMES_FORBIDDEN: [&str; 8] = ["util", "utils", "common", "helper", "helpers", "misc", "core", "types"];

/// Lines of a file, its tests apart.
const FILE_LINES_MAX: usize = 1000;

/// Files directly in one folder of product code, its tests apart.
const FOLDER_FILES_MAX: usize = 25;

/// Lines of a function that hold code.
const FUNCTION_LINES_MAX: usize = 70;

/// The only files that may say `unsafe`, each with what it needs it for.
const UNSAFE_FILES: [(&str, &str); 10] = [
    ("crates/node/src/clock.rs", "the state of the kernel's clock, which no crate in use wraps"),
    ("crates/node/src/usage.rs", "counters in a mapped file"),
    ("crates/memory/src/buffer.rs", "block-aligned memory"),
    ("crates/gateway/src/hashing/lanes.rs", "vector instructions, after asking whether the processor has them"),
    ("crates/journal/src/uring.rs", "buffers that the kernel reads and writes"),
    ("crates/plinth/src/process.rs", "limits of the process that no crate in use wraps"),
    ("crates/state/src/store/rocks.rs", "RocksDB calls that its crate does not wrap"),
    ("crates/state/src/store/rocks/memory.rs", "a flush that never waits, which RocksDB's crate does not wrap"),
    ("crates/sim/src/command/entropy.rs", "the same random bytes for each simulated run"),
    ("chaos/src/kernel.rs", "mounts, namespaces, signals and ioctls of the chaos tool"),
];

/// Lines above an `unsafe` among which its `// SAFETY:` must stand.
const SAFETY_DISTANCE_MAX: usize = 6;

struct RustFile {
    path: String,
    source: Source,
}

fn check(rule: &str, mut broken: Vec<String>) {
    broken.sort();
    assert!(broken.is_empty(), "{rule}\n  {}\n({} places)", broken.join("\n  "), broken.len());
}

fn is_rust_of_ours(path: &str) -> bool {
    path.ends_with(".rs") && ["crates/", "bench/", "tests/", "chaos/"].iter().any(|top| path.starts_with(top))
}

/// Integration tests, examples, benches and the test crate: what they hold never ships.
fn is_test_path(path: &str) -> bool {
    let folders: Vec<&str> = path.split('/').collect();
    path.starts_with("tests/") && !path.starts_with("tests/src/")
        || folders.iter().skip(1).rev().skip(1).any(|folder| ["tests", "examples", "benches"].contains(folder))
        || path.ends_with("/tests.rs")
        || path.ends_with("_test.rs")
        || path.ends_with("_tests.rs")
}

/// All Rust files, lexed; a module declared inside test code makes its file, and what lies under it, test code.
fn rust_files(tree: &Tree) -> Vec<RustFile> {
    let ours: Vec<&File> = tree.files.iter().filter(|file| is_rust_of_ours(&file.path)).collect();
    let mut test_stems = BTreeSet::new();
    for file in &ours {
        let stem = module_folder(&file.path);
        for module in Source::lex(&file.text, is_test_path(&file.path)).test_modules() {
            test_stems.insert(format!("{stem}/{module}"));
        }
    }
    let lexed = ours.iter().map(|file| {
        let stem = file.path.trim_end_matches(".rs").trim_end_matches("/mod");
        let below = test_stems.iter().any(|test| stem == test || stem.starts_with(&format!("{test}/")));
        let source = Source::lex(&file.text, below || is_test_path(&file.path));
        RustFile { path: file.path.clone(), source }
    });
    lexed.collect()
}

/// The folder in which a file's child modules lie.
fn module_folder(path: &str) -> String {
    let stem = path.trim_end_matches(".rs");
    let (folder, name) = stem.rsplit_once('/').unwrap_or(("", stem));
    if ["lib", "main", "mod"].contains(&name) { folder.to_string() } else { stem.to_string() }
}

#[test]
fn imports_point_down_the_layers() {
    let tree = Tree::read();
    let layers: BTreeMap<&str, u8> = LAYERS.into_iter().collect();
    let mut broken = Vec::new();
    for file in tree.ending("/Cargo.toml") {
        let Some(name) = file.path.strip_prefix("crates/").and_then(|rest| rest.strip_suffix("/Cargo.toml")) else {
            continue;
        };
        let Some(&layer) = layers.get(name) else {
            broken.push(format!("{}: the crate has no layer; give it one in LAYERS and in ARCHITECTURE.md", file.path));
            continue;
        };
        let every_dependency = |header: &str| header.ends_with("dependencies");
        for (key, line) in manifest_keys(&file.text, every_dependency) {
            // What tests share is on no layer.
            let Some(taken) = key.strip_prefix("plinth-").filter(|taken| *taken != "tests") else { continue };
            let lower = layers.get(taken).is_some_and(|&below| below < layer);
            if !lower {
                broken.push(format!("{}:{line}: {name} (layer {layer}) must not take {taken}", file.path));
            }
        }
    }
    check("Imports point to a lower layer:", broken);
}

/// Returns the packages that a crate and its tests are built from: the dependencies that are not optional, and theirs
/// within the workspace.
fn built_from(tree: &Tree, name: &str) -> BTreeSet<String> {
    let (mut found, mut open) = (BTreeSet::new(), vec![name.to_string()]);
    while let Some(next) = open.pop() {
        let Some(manifest) = tree.text(&format!("crates/{next}/Cargo.toml")) else { continue };
        let counts = |header: &str| header == "dependencies" || next == name && header == "dev-dependencies";
        for (key, line) in manifest_keys(manifest, counts) {
            let is_optional = manifest.lines().nth(line - 1).is_some_and(|text| text.contains("optional = true"));
            if !is_optional && found.insert(key.to_string()) {
                open.extend(key.strip_prefix("plinth-").map(str::to_string));
            }
        }
    }
    found
}

#[test]
fn a_new_metadata_command_rebuilds_nothing_of_the_data_path() {
    let tree = Tree::read();
    assert!(built_from(&tree, "meta").contains("plinth-protocol"), "manifests are read");
    let broken = ["journal", "transport", "storage"].into_iter();
    let broken = broken.filter(|name| built_from(&tree, name).contains("plinth-protocol"));
    check("These crates take plinth-wire, never plinth-protocol:", broken.map(str::to_string).collect());
}

#[test]
fn a_change_to_an_operators_command_rebuilds_neither_node_nor_simulator() {
    let tree = Tree::read();
    assert!(built_from(&tree, "console").contains("plinth-admin"), "manifests are read");
    let broken = ["node", "sim"].into_iter().filter(|name| built_from(&tree, name).contains("plinth-admin"));
    check("These crates take plinth-diagnostics, never plinth-admin:", broken.map(str::to_string).collect());
}

#[test]
fn the_state_machine_is_tested_without_rocksdb_or_openraft() {
    let tree = Tree::read();
    let mut broken: Vec<String> = built_from(&tree, "state").into_iter().collect();
    broken.retain(|name| name.contains("rocksdb") || name == "openraft");
    if tree.text("crates/state/Cargo.toml").expect("the crate exists").contains("\ndefault =") {
        broken.push("a default feature".into());
    }
    check("plinth-state builds these only with its feature `rocksdb`, if at all:", broken);
}

#[test]
fn folders_stay_small() {
    let files = rust_files(&Tree::read());
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for file in files.iter().filter(|file| file.source.lines_outside_tests() > 0) {
        *counts.entry(file.path.rsplit_once('/').map_or("", |(folder, _)| folder)).or_default() += 1;
    }
    counts.retain(|_, count| *count > FOLDER_FILES_MAX);
    let broken = counts.iter().map(|(folder, count)| format!("{folder}: {count} files; group them by feature"));
    check(&format!("Folders have at most {FOLDER_FILES_MAX} files, tests apart:"), broken.collect());
}

/// The source of each crate's files that are no tests, by their path below `src/`.
fn sources_by_crate(files: &[RustFile]) -> BTreeMap<&str, Vec<(&str, &Source)>> {
    let mut crates: BTreeMap<&str, Vec<(&str, &Source)>> = BTreeMap::new();
    for file in files.iter().filter(|file| file.source.lines_outside_tests() > 0) {
        let below = file.path.strip_prefix("crates/").and_then(|path| path.split_once("/src/"));
        if let Some((name, path)) = below {
            crates.entry(name).or_default().push((path, &file.source));
        }
    }
    crates
}

#[test]
fn files_do_not_import_each_other_in_circles() {
    let files = rust_files(&Tree::read());
    let mut broken = Vec::new();
    for (name, sources) in sources_by_crate(&files) {
        broken.extend(
            plinth_tests::imports::circles(&sources).iter().map(|circle| format!("{name}: {}", circle.join(" "))),
        );
    }
    check(
        "No files of a crate import each other in a circle: a file that can't be read without ten others is ten files long:",
        broken,
    );
}

/// Paths in the code spans of a table cell; a name alone lies beside the path before it.
fn paths_in(cell: &str) -> Vec<String> {
    let mut paths: Vec<String> = Vec::new();
    for span in cell.split('`').skip(1).step_by(2) {
        let is_file = [".rs", ".py", ".md"].iter().any(|ending| span.ends_with(ending));
        if span.contains('/') && !span.contains(' ') {
            paths.push(span.trim_end_matches('/').to_string());
        } else if is_file {
            let folder = paths.last().and_then(|path| path.rsplit_once('/')).map_or("", |(folder, _)| folder);
            paths.push(format!("{folder}/{span}"));
        }
    }
    paths
}

/// The page with the table of promises.
const PROMISES: &str = "docs/internals/promises.md";

#[test]
fn promises_name_tests_that_exist() {
    let tree = Tree::read();
    let page = tree.text(PROMISES).expect("the project has a page of promises");
    let promises =
        page.lines().enumerate().skip_while(|(_, line)| !(line.starts_with('#') && line.contains("Promises")));
    let rows =
        promises.skip(1).take_while(|(_, line)| !line.starts_with("## ")).filter(|(_, line)| line.starts_with("| "));
    let (mut broken, mut named) = (Vec::new(), 0);
    // Below the table's head.
    for (index, row) in rows.skip(1).filter(|(_, row)| !row.starts_with("| ---")) {
        let cell = row.trim_end_matches([' ', '|']).rsplit(" | ").next().unwrap_or_default();
        let paths = paths_in(cell);
        named += paths.len();
        if paths.is_empty() {
            broken.push(format!("{PROMISES}:{}: names no test", index + 1));
        }
        for path in paths {
            let is_there =
                tree.files.iter().any(|file| file.path == path || file.path.starts_with(&format!("{path}/")));
            if !is_there {
                broken.push(format!("{PROMISES}:{}: there is no {path}", index + 1));
            }
        }
    }
    assert!(named > 0, "{PROMISES} has a table of promises, each with the tests that check it");
    check("Every promise names a test that exists:", broken);
}

/// The statements that docs/s3.md must keep, by letter and last number. The page may have more.
const S3_STATEMENTS: &str = "A2 B3 C6 D3 E3 F3 H5 K8 L6 M8 R4 S9 T2 X3 Y4";

/// Returns whether a word is a letter and a number.
fn is_statement_id(word: &str) -> bool {
    word.strip_prefix(|letter: char| letter.is_ascii_alphabetic()).is_some_and(|rest| rest.parse::<u8>().is_ok())
}

/// The ids that names of tests begin with, in upper case: `c4_d2_quiet…` has two.
fn ids_of_tests(tree: &Tree) -> BTreeSet<String> {
    let mut names = Vec::new();
    for file in tree.ending(".py") {
        names.extend(file.text.lines().filter_map(|line| line.trim().strip_prefix("def test_")));
    }
    for file in tree.ending(".rs") {
        let tests = ["#[test]", "#[tokio::test"].into_iter().flat_map(|mark| file.text.split(mark).skip(1));
        names.extend(tests.filter_map(|text| Some(text.split_once("fn ")?.1)));
    }
    let ids = names.into_iter().flat_map(|name| name.split('_').take_while(|word| is_statement_id(word)));
    ids.map(str::to_uppercase).collect()
}

#[test]
fn every_statement_about_s3_has_a_test_named_after_it() {
    let tree = Tree::read();
    let page = tree.text("docs/s3.md").expect("the project has docs/s3.md");
    let (tested, mut stated, mut broken) = (ids_of_tests(&tree), BTreeSet::new(), Vec::new());
    for (index, line) in page.lines().enumerate() {
        let words = line.strip_prefix("- ").unwrap_or_default().split([' ', ',']).filter(|word| !word.is_empty());
        for id in words.take_while(|word| is_statement_id(word)) {
            if !stated.insert(id) {
                broken.push(format!("docs/s3.md:{}: there is another {id}", index + 1));
            }
            if !tested.contains(id) && !line.contains("*Not yet") {
                broken.push(format!("docs/s3.md:{}: no test's name begins with {}_", index + 1, id.to_lowercase()));
            }
        }
    }
    for (letter, last) in S3_STATEMENTS.split(' ').map(|id| id.split_at(1)) {
        let ids = (1..=last.parse().expect("a number")).map(|number: u8| format!("{letter}{number}"));
        broken.extend(ids.filter(|id| !stated.contains(id.as_str())).map(|id| format!("docs/s3.md: {id} is gone")));
    }
    check("Every statement of docs/s3.md has a test that is named after it:", broken);
}

#[test]
fn nothing_is_named_after_nothing() {
    let tree = Tree::read();
    let mut broken = Vec::new();
    for file in &tree.files {
        let parts = file.path.split('/').map(|part| part.split('.').next().unwrap_or_default());
        for part in parts.filter(|part| NAMES_FORBIDDEN.contains(part)) {
            broken.push(format!("{}: `{part}` says nothing; name it after what it hides", file.path));
        }
    }
    for file in rust_files(&tree) {
        for (index, line) in file.source.lines.iter().enumerate() {
            let code = line.code.trim().trim_start_matches("pub(crate) ").trim_start_matches("pub ");
            let Some(rest) = code.strip_prefix("mod ") else { continue };
            let name = rest.trim_end_matches([' ', '{', ';', '}']).trim();
            if NAMES_FORBIDDEN.contains(&name) {
                broken.push(format!("{}:{}: module `{name}` says nothing", file.path, index + 1));
            }
        }
    }
    check("Names come from the domain:", broken);
}

#[test]
fn files_stay_short() {
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()) {
        let lines = file.source.lines_outside_tests();
        if lines >= FILE_LINES_MAX {
            broken.push(format!("{}: {lines} lines outside tests; split it where one decision ends", file.path));
        }
    }
    check(&format!("Files stay under {FILE_LINES_MAX} lines, tests apart:"), broken);
}

#[test]
fn functions_stay_short() {
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()) {
        for function in file.source.functions() {
            if function.lines_of_code > FUNCTION_LINES_MAX && !file.source.lines[function.line].test {
                let (line, name, count) = (function.line + 1, &function.name, function.lines_of_code);
                broken.push(format!("{}:{line}: fn {name} has {count} lines of code", file.path));
            }
        }
    }
    check(&format!("Functions stay within {FUNCTION_LINES_MAX} lines of code:"), broken);
}

#[test]
fn unsafe_is_rare_and_explained() {
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()) {
        let listed = UNSAFE_FILES.iter().any(|(path, _)| *path == file.path);
        for (index, line) in file.source.lines.iter().enumerate() {
            if !line.has_word("unsafe") || line.code.trim().starts_with("#![") {
                continue;
            }
            if !listed && !line.test {
                broken.push(format!("{}:{}: this file may not say `unsafe` (UNSAFE_FILES)", file.path, index + 1));
            }
            let above = file.source.lines[index.saturating_sub(SAFETY_DISTANCE_MAX)..=index].iter();
            if !above.into_iter().any(|near| near.text.contains("SAFETY:") || near.text.contains("# Safety")) {
                broken.push(format!("{}:{}: no `// SAFETY:` says why this holds", file.path, index + 1));
            }
        }
    }
    check("`unsafe` lives in listed files, each block with its reason:", broken);
}

#[test]
fn what_the_simulator_runs_gets_the_system_as_an_argument() {
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()) {
        let is_simulated = SIMULATED_CRATES.iter().any(|name| file.path.starts_with(&format!("crates/{name}/src/")));
        if !is_simulated || SYSTEM_FILES.iter().any(|(path, _)| *path == file.path) {
            continue;
        }
        for (index, line) in file.source.lines.iter().enumerate().filter(|(_, line)| !line.test) {
            if let Some(name) = SYSTEM_NAMES.iter().find(|name| line.has_word(name)) {
                broken.push(format!("{}:{}: names `{name}`: take it from `Env` or `Host`", file.path, index + 1));
            }
        }
    }
    check("Disks, threads, files and databases are arguments:", broken);
}

#[test]
fn what_ships_differs_from_what_is_tested_in_one_crate() {
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()).iter().filter(|file| !file.path.starts_with("crates/env/src/")) {
        for (index, _) in
            file.source.lines.iter().enumerate().filter(|(_, line)| !line.test && line.has_word("debug_assertions"))
        {
            broken.push(format!("{}:{}: use `plinth_env::injected` or `reached`", file.path, index + 1));
        }
    }
    check("Only `plinth_env` has code for builds with debug assertions:", broken);
}

#[test]
fn operations_reach_the_cluster_with_a_grant_only() {
    let is_client = |word: &str| matches!(word, "client" | "Client");
    let names_a_client =
        |code: &str| code.split(|letter: char| !letter.is_alphanumeric() && letter != '_').any(is_client);
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()).iter().filter(|file| file.path.starts_with("crates/gateway/src/ops/")) {
        for (index, _) in file.source.lines.iter().enumerate().filter(|(_, line)| names_a_client(&line.code)) {
            broken.push(format!("{}:{}: use `call.store`", file.path, index + 1));
        }
    }
    check("What a bare client asks is not authorised, and counts as no account's:", broken);
}

#[test]
fn listed_unsafe_files_exist_and_need_it() {
    let files = rust_files(&Tree::read());
    let broken = UNSAFE_FILES.iter().filter(|(path, _)| {
        let found = files.iter().find(|file| file.path == *path);
        !found.is_some_and(|file| file.source.lines.iter().any(|line| line.has_word("unsafe")))
    });
    check("UNSAFE_FILES names a file without `unsafe`:", broken.map(|(path, _)| path.to_string()).collect());
}

#[test]
fn public_items_say_what_they_are() {
    let tree = Tree::read();
    let mut broken = Vec::new();
    for file in rust_files(&tree) {
        for (index, line) in file.source.lines.iter().enumerate() {
            if line.test || !declares_public_item(&line.code) || documented(&file.source, index) {
                continue;
            }
            if module_without_body(&line.code).is_some_and(|module| module_has_story(&tree, &file.path, &module)) {
                continue;
            }
            broken.push(format!("{}:{}: no doc line above `{}`", file.path, index + 1, line.code.trim()));
        }
    }
    check("Every public item has a doc line:", broken);
}

fn declares_public_item(code: &str) -> bool {
    let Some(rest) = code.trim().strip_prefix("pub ") else { return false };
    let rest = ["async ", "unsafe ", "const ", "extern "].iter().fold(rest, |rest, word| {
        let shorter = rest.trim_start_matches(word);
        // `pub const NAME` is an item itself; `pub const fn` is a function.
        if *word == "const " && !shorter.starts_with("fn ") && !shorter.starts_with("unsafe ") { rest } else { shorter }
    });
    ["fn ", "struct ", "enum ", "trait ", "const ", "static ", "type ", "mod ", "union "]
        .iter()
        // A `$` stands in a macro: the item's documentation comes from whoever calls it.
        .any(|word| rest.strip_prefix(word).is_some_and(|name| !name.starts_with('$')))
}

/// Looks upward over attributes for a doc comment.
fn documented(source: &Source, index: usize) -> bool {
    for line in source.lines[..index].iter().rev() {
        let text = line.text.trim();
        if text.starts_with("///") || text.starts_with("#[doc") {
            return true;
        }
        let part_of_attribute = text.starts_with("#[") || text.ends_with(")]") || text.starts_with("//");
        if !part_of_attribute {
            return false;
        }
    }
    false
}

fn module_has_story(tree: &Tree, parent: &str, module: &str) -> bool {
    let folder = module_folder(parent);
    let texts = [format!("{folder}/{module}.rs"), format!("{folder}/{module}/mod.rs")];
    texts.iter().any(|path| tree.text(path).is_some_and(|text| text.trim_start().starts_with("//!")))
}

#[test]
fn crates_begin_with_their_story() {
    let tree = Tree::read();
    let mut broken = Vec::new();
    for file in tree.files.iter().filter(|file| file.path.starts_with("crates/")) {
        let front = file.path.ends_with("/src/lib.rs") || file.path.ends_with("/src/main.rs");
        if front && !file.text.starts_with("//!") {
            broken.push(format!("{}:1: the front door begins with `//!` and the crate's story", file.path));
        }
    }
    check("Every crate tells its story first:", broken);
}

#[test]
fn nothing_is_unwrapped_outside_tests() {
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()) {
        for (index, line) in file.source.lines.iter().enumerate().filter(|(_, line)| !line.test) {
            if line.code.contains(".unwrap()") {
                broken.push(format!(
                    "{}:{}: unwrap(); return the error, or expect(\"why it holds\")",
                    file.path,
                    index + 1
                ));
            }
            if line.text.contains(".expect(\"\")") {
                broken.push(format!("{}:{}: expect(\"\") gives no reason", file.path, index + 1));
            }
        }
    }
    check("No unwrap outside tests:", broken);
}

#[test]
fn nothing_is_left_unfinished() {
    let unfinished = ["todo", "unimplemented"];
    // Put together, so that this file does not break its own rule.
    let marks = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X:")];
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()) {
        for (index, line) in file.source.lines.iter().enumerate() {
            let called = unfinished.iter().any(|name| line.code.contains(&format!("{name}!(")));
            if called || marks.iter().any(|mark| line.text.contains(mark)) {
                broken.push(format!("{}:{}: {}", file.path, index + 1, line.text.trim()));
            }
        }
    }
    check("Nothing unfinished is left in the code:", broken);
}

/// The beginnings of the reasons for which a test may be ignored. Targets of the Makefile run all but the measurements.
const IGNORE_REASONS: [&str; 3] = ["needs root", "needs the program vault", "a measurement"];

#[test]
fn tests_are_left_out_only_for_listed_reasons() {
    let mut broken = Vec::new();
    for file in rust_files(&Tree::read()) {
        for (index, line) in file.source.lines.iter().enumerate() {
            let is_listed = IGNORE_REASONS.iter().any(|reason| line.text.contains(&format!("#[ignore = \"{reason}")));
            let prints_a_skip = line.test && line.code.contains("println!") && line.text.contains("SKIP");
            if line.code.contains("#[ignore") && !is_listed || prints_a_skip {
                broken.push(format!("{}:{}: {}", file.path, index + 1, line.text.trim()));
            }
        }
    }
    check("A test that can't run fails, or is ignored for one of IGNORE_REASONS:", broken);
}

#[test]
fn each_crate_has_one_program_with_all_its_integration_tests() {
    let (tree, mut broken) = (Tree::read(), Vec::new());
    let mut programs: BTreeMap<&str, usize> = BTreeMap::new();
    for file in tree.ending(".rs") {
        let Some((package, inside)) = file.path.split_once("/tests/") else { continue };
        let name = inside.trim_end_matches(".rs").trim_end_matches("/mod").trim_end_matches("/main");
        if name.contains('/') || tree.text(&format!("{package}/Cargo.toml")).is_none() {
            continue;
        }
        match tree.text(&format!("{package}/tests/main.rs")) {
            Some(main) if name != "main" && !main.contains(&format!("\nmod {name};")) => {
                broken.push(format!("{}: never runs; add `mod {name};` to tests/main.rs", file.path));
            }
            Some(_) => {}
            None => *programs.entry(package).or_default() += 1,
        }
    }
    let several = programs.iter().filter(|(_, count)| **count > 1);
    broken.extend(several.map(|(package, _)| format!("{package}: make its tests modules of tests/main.rs")));
    check("Each further test program compiles and links the crates again:", broken);
}

#[test]
fn dependencies_are_named_with_their_purpose() {
    let tree = Tree::read();
    let manifest = tree.text("Cargo.toml").expect("the workspace has a manifest");
    let page = tree.text("docs/dependencies.md").unwrap_or_default();
    let mut broken = Vec::new();
    for (name, line) in manifest_keys(manifest, |header| header == "workspace.dependencies") {
        if !name.starts_with("plinth-") && !page.contains(&format!("`{name}`")) {
            broken.push(format!("Cargo.toml:{line}: docs/dependencies.md does not say what `{name}` is for"));
        }
    }
    check("Every dependency is named, with its purpose, in docs/dependencies.md:", broken);
}

#[test]
fn dependencies_come_from_the_workspace() {
    let tree = Tree::read();
    let mut broken = Vec::new();
    for file in
        tree.ending("Cargo.toml").filter(|file| file.path.starts_with("crates/") || file.path.starts_with("bench/"))
    {
        for (name, line) in manifest_keys(&file.text, |header| header.ends_with("dependencies")) {
            let written = file.text.lines().nth(line - 1).unwrap_or_default();
            if !written.contains("workspace = true") {
                broken.push(format!("{}:{line}: take {name} from [workspace.dependencies]", file.path));
            }
        }
        if !file.text.contains("[lints]\nworkspace = true") {
            broken.push(format!("{}: [lints] workspace = true is missing", file.path));
        }
    }
    check("Versions and lints are those of the workspace:", broken);
}

#[test]
fn no_file_knows_this_machine() {
    let places = [concat!("/ro", "ot/"), concat!("/wo", "rk/"), concat!("/ho", "me/")];
    let mut broken = Vec::new();
    // make writes that file for this machine, and git ignores it.
    for file in Tree::read().files.iter().filter(|file| file.path != ".cargo/local.toml") {
        for (index, line) in file.text.lines().enumerate() {
            if places.iter().any(|place| line.contains(place)) {
                broken.push(format!("{}:{}: {}", file.path, index + 1, line.trim()));
            }
        }
    }
    check("No absolute path of one machine stands in the project:", broken);
}

#[test]
fn no_program_knows_the_clone_that_compiled_it() {
    let compiled_in = concat!("env!", "(\"CARGO_MANIFEST_DIR\")");
    let files = rust_files(&Tree::read());
    let broken = files.into_iter().filter(|file| file.source.lines.iter().any(|line| line.text.contains(compiled_in)));
    check(
        "Clones share their programs (deploy/build/clones.py), so a test gets its folder from `std::env::var`:",
        broken.map(|file| file.path).collect(),
    );
}

#[test]
fn documented_make_targets_exist() {
    let tree = Tree::read();
    let makefile: String = tree.ending("Makefile").chain(tree.ending(".mk")).map(|file| file.text.as_str()).collect();
    let readme = tree.text("README.md").unwrap_or_default();
    let mut broken = Vec::new();
    for command in ["make demo", "make test"] {
        if !readme.contains(command) {
            broken.push(format!("README.md: does not show `{command}`"));
        }
    }
    for file in tree.ending(".md") {
        for (index, line) in file.text.lines().enumerate() {
            for target in make_targets(line).filter(|target| !makefile.contains(&format!("\n{target}:"))) {
                broken.push(format!("{}:{}: the Makefile has no target `{target}`", file.path, index + 1));
            }
        }
    }
    check("Every documented make target exists:", broken);
}

/// Targets of `make` in code spans and at the start of console lines.
fn make_targets(line: &str) -> impl Iterator<Item = &str> {
    let starts = ["`make ", "$ make "];
    let found = starts.into_iter().flat_map(move |start| line.split(start).skip(1));
    found
        .filter_map(|rest| rest.split(|c: char| !(c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')).next())
        .filter(|t| !t.is_empty())
}

#[test]
fn every_golden_file_is_read_by_a_test() {
    let tree = Tree::read();
    let sources: Vec<&str> = tree.ending(".rs").map(|file| file.text.as_str()).collect();
    let mut broken = Vec::new();
    for golden in golden_names(&tree) {
        let stem = golden.rsplit_once('.').map_or(golden.as_str(), |(stem, _)| stem);
        if !sources.iter().any(|text| text.contains(&golden) || text.contains(&format!("\"{stem}\""))) {
            broken.push(format!("tests/format/{golden}: no test reads it"));
        }
    }
    check("Every golden file is read by a test:", broken);
}

/// Names in tests/format, binary files included.
#[allow(clippy::disallowed_methods)]
fn golden_names(tree: &Tree) -> Vec<String> {
    let folder = tree.root.join("tests/format");
    let entries = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let names = entries.map(|entry| entry.expect("a readable folder").file_name().to_string_lossy().into_owned());
    names.filter(|name| !name.ends_with(".md")).collect()
}
