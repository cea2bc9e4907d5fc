//! The `starling-runner` program.

fn main() -> std::process::ExitCode {
    starling::runner_main()
}
