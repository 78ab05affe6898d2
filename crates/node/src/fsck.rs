//! `plinth fsck`: an offline check of the folder of a disk or a metadata node, which reports its contents and its
//! damage.
//!
//! It runs only while no node uses the folder, contacts no other node, and writes nothing into the folder.

pub mod answers;
mod stripes;

use plinth_diagnostics::answer::Answer;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::bytes_text;
use plinth_jobs::census::{ListedDisk, write_list};
use plinth_journal::{Disk, DiskIdentity, JournalError, Position, is_disk};
use plinth_local::files;
use plinth_meta::fsck::{NodeCheck, NodeProblem, check_node, is_node_folder, log_folder};
use plinth_meta::{Env, MetaError};
use plinth_storage::{DiskCheck, DiskProblem, check_disk};
use serde_json::{Value, json};
use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

/// The folder of a metadata node in the data folder that its configuration names.
const META: &str = "meta";

/// What a check has found.
#[derive(Debug, Clone, PartialEq)]
pub struct Checked {
    /// What was checked: `DiskCheck` or `NodeCheck`.
    pub kind: &'static str,
    /// The findings for programs.
    pub value: Value,
    /// The same for people.
    pub text: String,
    /// Whether nothing is wrong.
    pub is_sound: bool,
}

/// What a path is.
#[derive(Debug, PartialEq, Eq)]
enum Kind {
    Disk,
    /// The folder of a metadata node: the path itself, or one in it.
    Node(PathBuf),
}

/// Checks the disk or the metadata node in a folder. With `list`, the fragments of the disk are written to that file.
///
/// Fails where a process uses the folder, and where it is neither.
pub fn check(path: &Path, list: Option<&Path>, env: &Env) -> Result<Checked, Error> {
    match kind_of(path, env)? {
        Kind::Disk => check_storage(path, list, env),
        Kind::Node(_) if list.is_some() => {
            Err(refused(format!("{} is a metadata node's folder: only disks hold fragments", path.display())))
        }
        Kind::Node(folder) => check_metadata(&folder, None, env),
    }
}

/// Checks a metadata node, and writes its cluster map and all rows that refer to stripes to a file.
///
/// Fails as [`check`] does, and where the rows are damaged or behind the node's log.
pub fn check_with_stripes(path: &Path, file: &Path, env: &Env) -> Result<Checked, Error> {
    match kind_of(path, env)? {
        Kind::Disk => Err(refused(format!("{} is a disk: only metadata nodes know the stripes", path.display()))),
        Kind::Node(folder) => check_metadata(&folder, Some(file), env),
    }
}

/// Opens a storage disk for reading. Fails where a process uses it, where it is none, and where it is too damaged.
pub fn open_disk(path: &Path, env: &Env) -> Result<Box<dyn Disk>, Error> {
    match kind_of(path, env)? {
        Kind::Disk => open(path, env)?.map_err(|why| refused(format!("{}: {why}", path.display()))),
        Kind::Node(_) => Err(refused(format!("{} is a metadata node's folder, not a disk", path.display()))),
    }
}

fn refused(text: String) -> Error {
    Error::new(ErrorCode::NotChecked, text)
}

fn kind_of(path: &Path, env: &Env) -> Result<Kind, Error> {
    let files = env.files.as_ref();
    if let Some(folder) = [path.to_owned(), path.join(META)].into_iter().find(|folder| is_node_folder(files, folder)) {
        return Ok(Kind::Node(folder));
    }
    let names = match files.list(path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            let text = "is not a folder: a disk is the folder where its file system is mounted";
            return Err(refused(format!("{} {text}", path.display())));
        }
        listed => listed.map_err(|error| refused(format!("{}: {error}", path.display())))?,
    };
    if !is_disk(&names) {
        let text = "holds neither a Plinth disk nor a metadata node: name a folder of storage.disks, or a node.data";
        return Err(refused(format!("{} {text}", path.display())));
    }
    match path.parent().filter(|parent| is_node_folder(files, parent) && log_folder(parent) == path) {
        Some(parent) => {
            let text = "is the Raft log of a metadata node, not a disk: name the node's folder";
            Err(refused(format!("{} {text}, {}", path.display(), parent.display())))
        }
        None => Ok(Kind::Disk),
    }
}

/// Opens a disk to look at it. Returns what is wrong where it is too damaged for that.
fn open(path: &Path, env: &Env) -> Result<Result<Box<dyn Disk>, String>, Error> {
    env.host.disks.open_read_only(path).map(Ok).or_else(|error| damage_of(path, error).map(Err))
}

/// Returns what an error says about the disk; fails where it says nothing about it.
fn damage_of(path: &Path, error: JournalError) -> Result<String, Error> {
    match error {
        JournalError::Locked | JournalError::SegmentLocked(_) => {
            let text = "is in use, or its process is still stopping: stop the node first";
            Err(refused(format!("{} {text} ({error})", path.display())))
        }
        JournalError::NoSuperblock(_) | JournalError::Segment(..) | JournalError::Disk { .. } => Ok(error.to_string()),
        JournalError::Folder { ref source, .. } if source.kind() == io::ErrorKind::NotFound => Ok(error.to_string()),
        error => Err(refused(format!("{}: {error}", path.display()))),
    }
}

fn check_storage(path: &Path, list: Option<&Path>, env: &Env) -> Result<Checked, Error> {
    let not_written = |file: &Path, error: io::Error| refused(format!("{}: {error}", file.display()));
    if let Some(file) = list
        && files::is_within(file, path).map_err(|error| not_written(file, error))?
    {
        let text = format!("{} is on the disk that is checked, where nothing is written", file.display());
        return Err(refused(text));
    }
    let checked = match open(path, env)? {
        Ok(disk) => match check_disk(disk) {
            Ok(check) => Ok(check),
            Err(error) => Err(damage_of(path, error)?),
        },
        Err(why) => Err(why),
    };
    let check = match checked {
        Ok(check) => check,
        Err(why) => {
            return Ok(unreadable(path, &why, |path, problems| answers::DiskCheck {
                path,
                sound: false,
                problem_count: 1,
                problems,
                counts: None,
            }));
        }
    };
    if let Some(file) = list {
        let DiskIdentity { cluster, disk, incarnation } = check.identity;
        let disk = ListedDisk { cluster, disk, incarnation };
        let written = files::write_public_by(file, |out| write_list(out, disk, check.fragments()));
        written.map_err(|error| not_written(file, error))?;
    }
    Ok(disk_report(path, &check))
}

fn check_metadata(folder: &Path, stripes: Option<&Path>, env: &Env) -> Result<Checked, Error> {
    let log = log_folder(folder);
    let mut disk = match open(&log, env)? {
        Ok(disk) => disk,
        Err(why) => {
            return Ok(unreadable(folder, &format!("the Raft log can't be read: {why}"), |path, problems| {
                answers::NodeCheck { path, sound: false, problem_count: 1, problems, counts: None }
            }));
        }
    };
    match check_node(folder, &mut disk, env.files.as_ref(), env.databases.as_ref()) {
        Ok(check) => {
            if let Some(file) = stripes {
                let written = stripes::write(folder, &check, file, env);
                written.map_err(|why| refused(format!("{} is not written: {why}", file.display())))?;
            }
            Ok(node_report(folder, &check))
        }
        Err(MetaError::Io { context, source }) if source.kind() == io::ErrorKind::PermissionDenied => {
            Err(refused(format!("{context}: {source}")))
        }
        Err(error @ (MetaError::Io { .. } | MetaError::Corrupt(_) | MetaError::Database(_))) => {
            Ok(unreadable(folder, &error.to_string(), |path, problems| answers::NodeCheck {
                path,
                sound: false,
                problem_count: 1,
                problems,
                counts: None,
            }))
        }
        Err(error) => Err(refused(format!("{}: {error}", folder.display()))),
    }
}

/// Reports a folder that can't be read as a whole. `answer` is given its path and its one problem.
fn unreadable<P, A: Answer>(path: &Path, why: &str, answer: fn(String, Vec<answers::Problem<P>>) -> A) -> Checked {
    let problem = answers::Problem { part: "all", text: why.into(), place: None };
    let answer = answer(path.display().to_string(), vec![problem]);
    Checked {
        kind: answer.kind(),
        value: json!(answer),
        text: format!("{} can't be read as a whole: {why}\n", path.display()),
        is_sound: false,
    }
}

fn disk_report(path: &Path, check: &DiskCheck) -> Checked {
    let DiskIdentity { cluster, disk, incarnation } = check.identity;
    let problem = |problem: &DiskProblem| {
        let DiskProblem { part, fragment, position, text } = problem;
        let place = answers::DiskPlace {
            fragment: fragment.map(|fragment| fragment.to_string()),
            segment: position.map(|at| at.segment.0.into()),
            offset: position.map(|at| at.offset.into()),
        };
        answers::Problem { part: part.name(), text: text.clone(), place: Some(place) }
    };
    let counts = answers::DiskCounts {
        cluster: cluster.to_string(),
        disk: disk.to_string(),
        incarnation: incarnation.0,
        mounts: check.mounts,
        fragments: check.whole,
        fragment_bytes: check.whole_bytes,
        damaged_fragments: check.damaged,
        unowned_fragments: check.unowned,
        tombstones: check.tombstones,
        unfinished_records: check.unfinished,
    };
    let answer = answers::DiskCheck {
        path: path.display().to_string(),
        sound: check.is_sound(),
        problem_count: check.problem_count,
        problems: check.problems.iter().map(problem).collect(),
        counts: Some(counts),
    };
    let mut text = format!("disk {disk} of cluster {cluster}\n");
    let lines = [
        ("fragments", check.whole, format!("whole, {}", bytes_text(check.whole_bytes))),
        ("  damaged", check.damaged, "fail their checks".to_owned()),
        ("  unowned", check.unowned, "of the whole ones don't say whose they are".to_owned()),
        ("tombstones", check.tombstones, "records of deletions".to_owned()),
        ("unfinished", check.unfinished.into(), "records at the end, never acknowledged".to_owned()),
    ];
    write_counts(&mut text, &lines);
    let line = |problem: &DiskProblem| {
        let fragment = problem.fragment.map(|fragment| format!("{fragment}, ")).unwrap_or_default();
        let position = problem.position.map(|at: Position| format!("{at}: ")).unwrap_or_default();
        format!("{}: {fragment}{position}{}", problem.part.name(), problem.text)
    };
    write_problems(&mut text, check.problems.iter().map(line), check.problem_count);
    Checked { kind: answer.kind(), value: json!(answer), text, is_sound: check.is_sound() }
}

fn node_report(folder: &Path, check: &NodeCheck) -> Checked {
    let problem = |problem: &NodeProblem| {
        let place = answers::NodePlace { group: problem.group.map(|group| group.0) };
        answers::Problem { part: problem.part.name(), text: problem.text.clone(), place: Some(place) }
    };
    let groups = check.groups.iter().map(|group| answers::GroupCounts {
        group: group.group.0,
        rows: group.rows,
        applied: group.applied,
        last: group.last,
    });
    let counts = answers::NodeCounts {
        cluster: check.cluster.map(|cluster| cluster.to_string()),
        node: check.node.map(|node| node.0),
        log_records: check.records,
        unfinished_records: check.unfinished,
        groups: groups.collect(),
    };
    let answer = answers::NodeCheck {
        path: folder.display().to_string(),
        sound: check.is_sound(),
        problem_count: check.problem_count,
        problems: check.problems.iter().map(problem).collect(),
        counts: Some(counts),
    };
    let known = |id: Option<String>| id.unwrap_or_else(|| "unknown".to_owned());
    let (node, cluster) = (check.node.map(|node| node.to_string()), check.cluster.map(|cluster| cluster.to_string()));
    let mut text = format!("metadata node {} of cluster {}\n", known(node), known(cluster));
    let mut lines = vec![
        ("log".to_owned(), check.records, "records are whole".to_owned()),
        ("unfinished".to_owned(), check.unfinished.into(), "records at the end, never acknowledged".to_owned()),
    ];
    lines.extend(check.groups.iter().map(|group| {
        let number = |index: Option<u64>| index.map_or("none".to_owned(), |index| index.to_string());
        let reach = format!("rows, up to entry {}; the log ends with {}", number(group.applied), number(group.last));
        (group.group.to_string(), group.rows, reach)
    }));
    write_counts(&mut text, &lines);
    let line = |problem: &NodeProblem| {
        let group = problem.group.map(|group| format!(" of {group}")).unwrap_or_default();
        format!("{}{group}: {}", problem.part.name(), problem.text)
    };
    write_problems(&mut text, check.problems.iter().map(line), check.problem_count);
    Checked { kind: answer.kind(), value: json!(answer), text, is_sound: check.is_sound() }
}

fn write_counts<L: AsRef<str>>(text: &mut String, lines: &[(L, u64, String)]) {
    for (label, count, meaning) in lines {
        writeln!(text, "{:<14}{count:>12}  {meaning}", label.as_ref()).expect("a string takes everything");
    }
}

fn write_problems(text: &mut String, problems: impl ExactSizeIterator<Item = String>, count: u64) {
    if count == 0 {
        return text.push_str("Nothing is wrong.\n");
    }
    let more = count.saturating_sub(problems.len() as u64);
    writeln!(text, "{count} {}:", if count == 1 { "problem" } else { "problems" }).expect("a string takes everything");
    problems.for_each(|line| text.extend(["  ", &line, "\n"]));
    if more > 0 {
        writeln!(text, "  and {more} more").expect("a string takes everything");
    }
}

#[cfg(test)]
mod tests;
