//! The `starling` program, so that one `cargo install` gives both programs.

fn main() -> std::process::ExitCode {
    starling::main()
}
