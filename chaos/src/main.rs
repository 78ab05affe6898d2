//! The entry point of `plinth-chaos`, the tool that injects faults into clusters under load. See `docs/chaos.md`.

fn main() -> std::process::ExitCode {
    plinth_chaos::child::intercept().unwrap_or_else(plinth_chaos::main)
}
