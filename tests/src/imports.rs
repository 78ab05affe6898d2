//! The graph of imports between a crate's source files, and the search for cycles in it.
//!
//! A path in the code (`crate::disks::Memory`, `super::frame`, `codec::read`) leads to the file that defines what it names:
//! through the modules that it names, then through the re-exports of the last one. Re-exporting something is no use of
//! it; declaring a module is none either. Test code does not count.

use crate::source::Source;
use std::collections::{BTreeMap, BTreeSet};

/// Re-exports that are followed from one name: more would be a circle of their own.
const REEXPORTS_MAX: usize = 8;

/// The modules of one crate that have files of their own, by path: `["raft", "group"]`; the front door is `[]`.
type Modules<'a> = BTreeMap<Vec<String>, &'a str>;

/// A name as the code spells it, from its first word to its last; `*` stands for all names of a module.
type Name = Vec<String>;

/// One file's names.
#[derive(Default)]
struct Names {
    /// What the file uses, relative to nothing: `crate`, `self`, `super` or a child module comes first.
    used: BTreeSet<Name>,
    /// What others find here although it is defined elsewhere: the name here, and the whole name there.
    exported: Vec<(String, Name)>,
    /// What the file defines itself.
    defined: BTreeSet<String>,
}

/// Returns the groups of files of a crate that import each other in a circle, directly or through others; each sorted,
/// the largest first. `files` holds the path below `src/` and the source of each file that is no test.
pub fn circles(files: &[(&str, &Source)]) -> Vec<Vec<String>> {
    let modules: Modules = files.iter().map(|(path, _)| (module_of(path), *path)).collect();
    let names: BTreeMap<&str, Names> =
        files.iter().map(|(path, source)| (*path, names_in(source, &modules, &module_of(path)))).collect();
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (path, file) in &names {
        let used = file.used.iter().filter_map(|name| definer(name, &module_of(path), &modules, &names, 0));
        imports.insert(path, used.filter(|target| target != path).collect());
    }
    let reached: BTreeMap<&str, BTreeSet<&str>> = imports.keys().map(|path| (*path, reach(path, &imports))).collect();
    let mut found: BTreeSet<Vec<String>> = BTreeSet::new();
    for (path, others) in &reached {
        if others.contains(path) {
            let circle = others.iter().filter(|other| reached[*other].contains(path));
            found.insert(circle.map(ToString::to_string).collect());
        }
    }
    let mut found: Vec<Vec<String>> = found.into_iter().collect();
    found.sort_by_key(|circle| std::cmp::Reverse(circle.len()));
    found
}

/// Everything that a file imports, directly or through others.
fn reach<'a>(start: &str, imports: &BTreeMap<&'a str, BTreeSet<&'a str>>) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut open: Vec<&str> = imports[start].iter().copied().collect();
    while let Some(next) = open.pop() {
        if let Some((next, onward)) = imports.get_key_value(next)
            && reached.insert(*next)
        {
            open.extend(onward);
        }
    }
    reached
}

/// The module that a file below `src/` holds.
fn module_of(path: &str) -> Vec<String> {
    let stem = path.trim_end_matches(".rs");
    let mut parts: Vec<String> = stem.split('/').map(str::to_string).collect();
    if parts.last().is_some_and(|last| ["lib", "main", "mod"].contains(&last.as_str())) {
        parts.pop();
    }
    parts
}

/// The file that defines what a name in `module` stands for; `None` for names of other crates.
fn definer<'a>(
    name: &[String],
    module: &[String],
    modules: &Modules<'a>,
    names: &BTreeMap<&'a str, Names>,
    depth: usize,
) -> Option<&'a str> {
    let (mut at, mut rest) = match name.first()?.as_str() {
        "crate" => (Vec::new(), &name[1..]),
        "self" => (module.to_vec(), &name[1..]),
        "super" => (module[..module.len().checked_sub(1)?].to_vec(), &name[1..]),
        _ => (module.to_vec(), name),
    };
    while rest.first().is_some_and(|word| word == "super") {
        at.pop()?;
        rest = &rest[1..];
    }
    let is_relative = rest.len() == name.len();
    let start = at.len();
    while let Some(word) = rest.first() {
        at.push(word.clone());
        if !modules.contains_key(&at) {
            at.pop();
            break;
        }
        rest = &rest[1..];
    }
    if is_relative && at.len() == start {
        return None;
    }
    let file = *modules.get(&at)?;
    let Some(item) = rest.first().filter(|_| depth < REEXPORTS_MAX) else { return Some(file) };
    for (exported, source) in &names.get(file)?.exported {
        let source = match exported.as_str() {
            "*" => [&source[..source.len() - 1], std::slice::from_ref(item)].concat(),
            _ if exported == item => source.clone(),
            _ => continue,
        };
        let found = definer(&source, &at, modules, names, depth + 1);
        // A module whose names are all re-exported may not have this one.
        if exported != "*" || found.is_some_and(|found| names[found].defined.contains(item)) {
            return found;
        }
    }
    Some(file)
}

/// Words before the name of an item.
const ITEM_WORDS: [&str; 9] = ["fn", "struct", "enum", "trait", "const", "static", "type", "union", "mod"];

/// Collects a file's names.
fn names_in(source: &Source, modules: &Modules<'_>, module: &[String]) -> Names {
    let tokens = tokens(source);
    let mut found = Names::default();
    let mut reexported = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        let before = |back: usize| at.checked_sub(back).map_or("", |index| tokens[index].as_str());
        if ITEM_WORDS.contains(&before(1)) {
            found.defined.insert(tokens[at].clone());
        }
        let is_child = || modules.contains_key(&[module, std::slice::from_ref(&tokens[at])].concat());
        let is_rooted = ["crate", "self", "super"].contains(&tokens[at].as_str()) || is_child();
        let is_path = tokens.get(at + 1).is_some_and(|next| next == "::") && !["::", "."].contains(&before(1));
        if !is_rooted || !is_path {
            at += 1;
            continue;
        }
        // `pub use`, and `pub(crate) use`.
        let is_door = before(1) == "use" && ["pub", ")"].contains(&before(2));
        let mut names = Vec::new();
        at = spread(&tokens, at, &mut Vec::new(), &mut names);
        match is_door {
            true => reexported.extend(names),
            false => found.used.extend(names.into_iter().map(|(_, name)| name)),
        }
    }
    for (known_as, name) in reexported {
        // What stands here a second time is used here, too.
        if tokens.iter().filter(|token| **token == known_as).count() > 1 && known_as != "*" {
            found.used.insert(name.clone());
        }
        found.exported.push((known_as, name));
    }
    found
}

/// Reads the path that starts at a token, with all branches of its braces; returns the token behind it. Each name comes
/// with the word by which it is known afterwards.
fn spread(tokens: &[String], mut at: usize, stem: &mut Name, names: &mut Vec<(String, Name)>) -> usize {
    let depth = stem.len();
    loop {
        match tokens.get(at).map(String::as_str) {
            Some("{") => {
                at += 1;
                while tokens.get(at).is_some_and(|token| token != "}") {
                    at = if tokens[at] == "," { at + 1 } else { spread(tokens, at, stem, names) };
                }
                stem.truncate(depth);
                return at + 1;
            }
            // `{self, Name}` stands for the module itself.
            Some("self") if !stem.is_empty() => at += 1,
            Some(word) => {
                stem.push(word.to_string());
                at += 1;
            }
            None => {}
        }
        let goes_on = tokens.get(at).is_some_and(|token| token == "::")
            && tokens.get(at + 1).is_some_and(|next| next == "{" || next == "*" || is_word(next));
        if !goes_on {
            break;
        }
        at += 1;
    }
    let mut known_as = stem.last().cloned().unwrap_or_default();
    if tokens.get(at).is_some_and(|token| token == "as") {
        known_as = tokens.get(at + 1).cloned().unwrap_or_default();
        at += 2;
    }
    names.push((known_as, stem.clone()));
    stem.truncate(depth);
    at
}

fn is_word(token: &str) -> bool {
    token.starts_with(|first: char| first.is_alphabetic() || first == '_')
}

/// The words and signs of the code that is no test; `::` is one sign.
fn tokens(source: &Source) -> Vec<String> {
    let mut tokens = Vec::new();
    for line in source.lines.iter().filter(|line| !line.test) {
        let mut rest = line.code.trim_start();
        while let Some(first) = rest.chars().next() {
            let in_word = |c: char| c.is_alphanumeric() || c == '_';
            let length = match first {
                _ if in_word(first) => rest.find(|c| !in_word(c)).unwrap_or(rest.len()),
                ':' if rest.starts_with("::") => 2,
                _ => first.len_utf8(),
            };
            tokens.push(rest[..length].to_string());
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circles_of(files: &[(&str, &str)]) -> Vec<Vec<String>> {
        let sources: Vec<(&str, Source)> = files.iter().map(|(path, text)| (*path, Source::lex(text, false))).collect();
        circles(&sources.iter().map(|(path, source)| (*path, source)).collect::<Vec<_>>())
    }

    #[test]
    fn files_that_use_each_other_are_a_circle() {
        let found = circles_of(&[
            ("lib.rs", "mod a; mod b; mod c; mod d;"),
            ("a.rs", "use crate::{b::{self, B}, std::fmt};"),
            ("b.rs", "fn f() { super::c::call(); }"),
            ("c.rs", "use super::a::A;"),
            ("d.rs", "use crate::a::A;"),
        ]);
        assert_eq!(found, [["a.rs", "b.rs", "c.rs"]]);
    }

    #[test]
    fn a_name_leads_through_reexports_to_the_file_that_defines_it() {
        let door = "mod a; mod b; pub use a::A; pub(crate) use b::*;";
        let a = "use crate::B; pub struct A;";
        assert!(circles_of(&[("lib.rs", door), ("a.rs", a), ("b.rs", "pub struct B;")]).is_empty());
        let found = circles_of(&[("lib.rs", door), ("a.rs", a), ("b.rs", "pub struct B(crate::A);")]);
        assert_eq!(found, [["a.rs", "b.rs"]]);
    }

    #[test]
    fn a_parent_that_uses_its_child_is_in_a_circle_with_it() {
        let child = ("engine/put.rs", "use super::Engine;");
        assert!(circles_of(&[("engine/mod.rs", "mod put; pub struct Engine;"), child]).is_empty());
        let parent = ("engine/mod.rs", "mod put; pub struct Engine(put::Put);");
        assert_eq!(circles_of(&[parent, child]), [["engine/mod.rs", "engine/put.rs"]]);
    }

    #[test]
    fn test_code_imports_nothing() {
        let test = "#[cfg(test)]\nmod tests {\n    use crate::b::B;\n}\n";
        assert!(circles_of(&[("lib.rs", ""), ("a.rs", test), ("b.rs", "use crate::a::A;")]).is_empty());
    }
}
