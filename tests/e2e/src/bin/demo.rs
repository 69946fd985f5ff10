//! `cargo demo`: see [`liftlock_playground`].

#[tokio::main]
async fn main() -> std::process::ExitCode {
    liftlock_playground::main().await
}
