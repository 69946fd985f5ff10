//! The program that `liftlock playground` starts: see [`liftlock_playground::installed`].

fn main() -> std::process::ExitCode {
    liftlock_playground::installed::main()
}
