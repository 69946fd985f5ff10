//! `cargo run -rq -p liftlock-simulation`: see [`liftlock_simulation`].

fn main() -> anyhow::Result<std::process::ExitCode> {
    liftlock_simulation::main()
}
