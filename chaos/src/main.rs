//! `plinth-chaos`: see `docs/chaos.md`.

fn main() -> std::process::ExitCode {
    plinth_chaos::child::intercept().unwrap_or_else(plinth_chaos::main)
}
