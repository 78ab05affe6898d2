//! The program `plinth-chaos`.

use std::process::ExitCode;

fn main() -> ExitCode {
    plinth_chaos::child::intercept().unwrap_or(ExitCode::from(4))
}
