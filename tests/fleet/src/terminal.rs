//! Runs a program on a terminal, and reads what the terminal shows.

use std::ffi::OsStr;
use std::fmt;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use camino::Utf8Path;
use nix::pty::{OpenptyResult, Winsize, openpty};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};
use vt100::Parser;

/// A program that runs on a terminal of 80 columns and 24 rows. It is killed when this value is
/// dropped.
pub struct OnTerminal {
    program: Child,
    keyboard: File,
    screen: Arc<Mutex<Parser>>,
    reader: JoinHandle<()>,
}

impl OnTerminal {
    /// Starts the program.
    pub fn start(
        program: &Utf8Path,
        arguments: &[impl AsRef<OsStr>],
        environment: &[(&str, &str)],
    ) -> Result<Self> {
        let size = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
        let OpenptyResult { master, slave } = openpty(&size, None)?;
        // `setsid --ctty` makes the new terminal the program's controlling terminal. Otherwise the
        // program would use the size of the terminal in which the tests run.
        let child = Command::new("setsid")
            .args(["--ctty", program.as_str()])
            .args(arguments)
            .env_remove("LIFTLOCK_COORDINATOR")
            .envs(environment.iter().copied())
            .env("TERM", "xterm")
            .stdin(slave.try_clone()?)
            .stdout(slave.try_clone()?)
            .stderr(slave)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot run setsid with {program}"))?;
        let screen = Arc::new(Mutex::new(Parser::default()));
        let (mut output, shown) = (File::from(master.try_clone()?), Arc::clone(&screen));
        let reader = thread::spawn(move || {
            let mut bytes = [0; 4096];
            // The loop ends when the program closes the terminal, because `read` then fails.
            while let Ok(length @ 1..) = output.read(&mut bytes) {
                locked(&shown).process(&bytes[..length]);
            }
        });
        Ok(Self { program: child, keyboard: File::from(master), screen, reader })
    }

    /// Types these characters.
    pub fn press(&mut self, keys: &str) -> Result<()> {
        Ok(self.keyboard.write_all(keys.as_bytes())?)
    }

    /// Waits until `text` appears on the terminal.
    pub async fn until_it_shows(&mut self, text: &str, limit: Duration) -> Result<()> {
        let end = Instant::now() + limit;
        while !self.text().contains(text) {
            let waits = self.program.try_wait()?.is_none() && Instant::now() < end;
            ensure!(waits, "the terminal does not show {text:?}:\n{}", self.text());
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Waits for the end of the program. Returns its exit code and what the terminal shows then.
    pub async fn ended(mut self, limit: Duration) -> Result<(Option<i32>, String)> {
        let ended = timeout(limit, self.program.wait()).await;
        let status = ended.with_context(|| format!("the program did not end:\n{}", self.text()))??;
        // Wait until the reader thread has read all of the program's output.
        let _ = self.reader.join();
        Ok((status.code(), locked(&self.screen).screen().contents()))
    }

    fn text(&self) -> String {
        locked(&self.screen).screen().contents()
    }
}

impl fmt::Debug for OnTerminal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnTerminal").field("text", &self.text()).finish_non_exhaustive()
    }
}

fn locked(screen: &Mutex<Parser>) -> MutexGuard<'_, Parser> {
    screen.lock().unwrap_or_else(PoisonError::into_inner)
}
