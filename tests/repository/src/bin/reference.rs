//! Prints docs/reference/commands.md:
//! `cargo run -p liftlock-repository > docs/reference/commands.md`

use std::io::{self, Write as _};

fn main() -> io::Result<()> {
    io::stdout().write_all(liftlock_repository::reference().as_bytes())
}
