//! The `sterna` binary: the command line, with the fault drills.

fn main() -> std::process::ExitCode {
    cli::main(drill::COMMANDS)
}
