//! The `starling-runner` program, so that one `cargo install` gives all programs.

fn main() -> std::process::ExitCode {
    starling::runner_main()
}
