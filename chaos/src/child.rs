//! Entry points of the chaos tool's child processes: the server of a simulated disk, and the guard that cleans up after
//! a run.

use crate::{disk, footprint};
use std::path::Path;
use std::process::ExitCode;

/// Does the work of such a process and returns its exit code, or returns `None` if this process is not one.
/// `main` calls it before it parses its arguments.
pub fn intercept() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let (role, path) = (arguments.next()?, arguments.next()?);
    let result = match role.to_str()? {
        footprint::GUARD_ARGUMENT => footprint::guard(Path::new(&path)),
        footprint::DISK_ARGUMENT => disk::serve(Path::new(&path)),
        _ => return None,
    };
    Some(result.map_or_else(
        |error| {
            eprintln!("{}: {error}", role.display());
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    ))
}
