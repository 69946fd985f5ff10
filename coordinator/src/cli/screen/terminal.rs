//! Switches the terminal to full-screen mode, and restores the normal mode no matter how the
//! program ends.

use std::{io, thread};

use ratatui::{DefaultTerminal, Frame};

/// The terminal in full-screen mode. Dropping this value restores the terminal's normal mode.
pub(super) struct Terminal(DefaultTerminal);

impl Terminal {
    /// Switches the terminal to full-screen mode. Also installs a panic hook that restores the
    /// normal mode before the panic message is printed.
    pub(super) fn open() -> io::Result<Self> {
        ratatui::try_init().map(Self).inspect_err(|_| restore())
    }

    /// Resizes the view to fit the terminal, and then draws the whole screen.
    pub(super) fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        self.0.draw(render)?;
        Ok(())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After a panic, the terminal is already restored. Restoring it again would move the cursor
        // back over the panic message.
        if !thread::panicking() {
            restore();
        }
    }
}

fn restore() {
    // Ignore a failure to restore the terminal, because there is nowhere to report it.
    let _ = ratatui::try_restore();
}
