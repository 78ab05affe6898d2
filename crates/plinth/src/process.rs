//! Process-wide settings: private file permissions, the limit on open files, threads, and two protections for the keys
//! in memory: forbidding core dumps, and locking memory against swapping.

use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_node::config::Config;
use std::io;

pub use plinth_node::budgets::processors;

/// Waits for SIGTERM or Ctrl-C.
pub async fn wait_for_signal() -> Result<(), Error> {
    let failed = |error: io::Error| Error::new(ErrorCode::Start, error.to_string());
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()).map_err(failed)?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        result = tokio::signal::ctrl_c() => result.map_err(failed),
    }
}

/// Forbids core dumps of this process, also those that the kernel hands to a program, and that other processes of the
/// same user read its memory.
pub fn forbid_core_dumps() -> io::Result<()> {
    let none = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls change properties of this process alone; `none` is a live rlimit.
    let (limited, undumpable) =
        unsafe { (libc::setrlimit(libc::RLIMIT_CORE, &none), libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0)) };
    if limited == 0 && undumpable == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Keeps every page that the process touches from now on out of swap. Pages that are only reserved take no memory.
///
/// Fails unless the process may lock any amount: at a limit, a later allocation would fail and end it.
pub fn lock_memory() -> io::Result<()> {
    let mut allowed = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the calls take live rlimits, and change properties of this process alone.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut allowed) != 0 {
            return Err(io::Error::last_os_error());
        }
        // With a limit of 0 the kernel lets only a process lock that no limit binds.
        let rlim_cur = if allowed.rlim_max == libc::RLIM_INFINITY { libc::RLIM_INFINITY } else { 0 };
        let is_locked = libc::setrlimit(libc::RLIMIT_MEMLOCK, &libc::rlimit { rlim_cur, ..allowed }) == 0
            && libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) == 0;
        let locked = if is_locked { Ok(()) } else { Err(io::Error::last_os_error()) };
        libc::setrlimit(libc::RLIMIT_MEMLOCK, &libc::rlimit { rlim_cur: allowed.rlim_max, ..allowed });
        locked
    }
}

/// Has every file and folder that the process makes be its user's alone, those of libraries too: a database holds small
/// objects, and the folder that it is in may have been made by an operator, for all to read.
pub fn keep_files_private() {
    // SAFETY: changes a property of this process alone; cannot fail.
    unsafe { libc::umask(0o077) };
}

/// Lets the process open as many files as the system lets it allow itself: the usual bound of 1,024 is below what the
/// databases of a few shards keep open, and a gateway's connections count too. Where it fails, the old bound stays.
pub fn allow_open_files() {
    let mut files = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls take a live rlimit, and change a property of this process alone.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut files) == 0 {
            files.rlim_cur = files.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &files);
        }
    }
}

/// Returns how many threads carry a node's tasks.
pub fn workers_of(config: &Config) -> usize {
    plinth_node::budgets::worker_threads(&config.node.roles, processors())
}

/// Starts the async runtime.
pub fn runtime(workers: usize) -> Result<tokio::runtime::Runtime, Error> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()
        .map_err(|error| Error::new(ErrorCode::Runtime, format!("the async runtime does not start: {error}")))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    #[test]
    fn files_that_libraries_make_are_their_users_alone() {
        use std::os::unix::fs::PermissionsExt;
        keep_files_private();
        let folder = tempfile::tempdir().expect("a folder");
        let mode = |path: &std::path::Path| path.metadata().expect("it is there").permissions().mode() & 0o777;
        let (below, file) = (folder.path().join("below"), folder.path().join("below/file"));
        std::fs::create_dir(&below).expect("made");
        std::fs::write(&file, b"row").expect("written");
        assert_eq!((mode(&below), mode(&file)), (0o700, 0o600));
    }

    /// Returns the soft and the hard bound of what the process may use.
    fn bounds(what: &str) -> [String; 2] {
        let limits = plinth_local::files::read_verbatim(std::path::Path::new("/proc/self/limits")).expect("Linux");
        let line = limits.lines().find(|line| line.starts_with(what)).expect("a line");
        let mut words = line[what.len()..].split_whitespace().map(str::to_owned);
        [words.next().expect("a soft bound"), words.next().expect("a hard bound")]
    }

    #[test]
    fn a_process_may_open_as_many_files_as_the_system_lets_it() {
        let [_, hard] = bounds("Max open files");
        allow_open_files();
        assert_eq!(bounds("Max open files"), [hard.clone(), hard]);
    }

    #[test]
    fn a_process_that_holds_keys_leaves_no_core() {
        forbid_core_dumps().expect("allowed to everybody");
        assert_eq!(bounds("Max core file size"), ["0", "0"]);
        // SAFETY: asks for a property of this process.
        assert_eq!(unsafe { libc::prctl(libc::PR_GET_DUMPABLE, 0, 0, 0, 0) }, 0);
    }
}
