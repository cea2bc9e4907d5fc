fn emptiest(choice: &Choice<'_>) -> f64 {
    -f64::from(choice.load.running)
}

fn main() -> ExitCode {
    run_with_rankings(std::env::args_os(), &[Ranking::new("emptiest", emptiest)])
}
