//! Prints docs/reference.md: `cargo run -p liftlock-repository > docs/reference.md`

use std::io::{self, Write as _};

fn main() -> io::Result<()> {
    io::stdout().write_all(liftlock_repository::reference().as_bytes())
}
