//! The `starling` program, so that one `cargo install` gives all programs.

fn main() -> std::process::ExitCode {
    starling::main()
}
