//! Prints the demo's messages to standard output. If the demo outputs JSON, the messages go to
//! standard error instead.

use std::cell::Cell;
use std::io::{IsTerminal as _, Write as _};

use serde::Serialize;

use crate::report::Report;

/// The column at which the printed list of a node's steps wraps.
const WIDTH: usize = 108;
/// The column at which a node's steps start.
const INDENT: usize = 7;

pub(super) struct Narrator {
    to_stderr: bool,
    colour: bool,
    column: Cell<usize>,
}

impl Narrator {
    pub(super) fn new(to_stderr: bool) -> Self {
        let terminal =
            if to_stderr { std::io::stderr().is_terminal() } else { std::io::stdout().is_terminal() };
        let colour = terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Self { to_stderr, colour, column: Cell::new(0) }
    }

    fn write(&self, text: &str) {
        // Ignore write errors, so that the demo continues even if its output pipe is closed.
        _ = if self.to_stderr {
            std::io::stderr().write_all(text.as_bytes())
        } else {
            let mut stdout = std::io::stdout();
            stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush())
        };
    }

    fn paint(&self, code: &str, text: &str) -> String {
        if self.colour { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
    }

    /// Prints a line.
    pub(super) fn line(&self, text: &str) {
        let start = if self.column.replace(0) > 0 { "\n" } else { "" };
        self.write(&format!("{start}{text}\n"));
    }

    /// Prints the heading of the next part.
    pub(super) fn heading(&self, text: &str) {
        self.line(&format!("\n{}", self.paint("1", text)));
    }

    /// Prints a message about a fault that the demo injects.
    pub(super) fn alarm(&self, text: &str) {
        self.line(&format!("{}{}", " ".repeat(INDENT), self.paint("1;31", text)));
    }

    /// Prints a message about Liftlock's recovery from a fault.
    pub(super) fn relief(&self, text: &str) {
        self.line(&format!("{}{}", " ".repeat(INDENT), self.paint("32", text)));
    }

    /// Starts an output line with the name of a node. The node's steps are printed after the name.
    pub(super) fn node(&self, name: &str) {
        self.write(&self.paint("1", &format!("  {name:<width$}", width = INDENT - 2)));
        self.column.set(INDENT);
    }

    /// Prints a step that has started.
    pub(super) fn step(&self, step: &str) {
        let column = self.column.get();
        let (before, start) = match column {
            0 => (" ".repeat(INDENT), INDENT),
            INDENT => (String::new(), INDENT),
            _ if column + step.len() + 3 > WIDTH => (format!("\n{}", " ".repeat(INDENT)), INDENT),
            _ => (" · ".to_owned(), column + 3),
        };
        self.write(&format!("{before}{step}"));
        self.column.set(start + step.len());
    }

    /// Prints `text` at the end of the line that shows a node's progress.
    pub(super) fn node_done(&self, text: &str) {
        if self.column.replace(0) > 0 {
            self.write(&format!("  {}\n", self.paint("32", text)));
        } else {
            self.relief(text);
        }
    }

    /// Prints the results of the checks.
    pub(super) fn end(&self, report: &Report) {
        self.heading("Checks on the nodes and in the coordinator's history:");
        for check in &report.checks {
            let mark = if check.ok { self.paint("32", "✔") } else { self.paint("1;31", "✘") };
            self.line(&format!("  {mark} {}", check.found));
        }
        for left in &report.left_behind {
            self.line(&format!("  {} left behind: {left}", self.paint("1;31", "✘")));
        }
        let wall = report.wall_s;
        self.line("");
        self.line(&if report.ok {
            self.paint(
                "1;32",
                &format!(
                    "Upgraded from {} to {} in {:.1} s. The demo took {wall:.1} s and left nothing behind.",
                    report.from, report.to, report.raise_s
                ),
            )
        } else {
            self.paint("1;31", "At least one check has failed.")
        });
    }
}

pub(super) fn print_json(object: &impl Serialize) {
    if let Ok(text) = serde_json::to_string(object) {
        _ = writeln!(std::io::stdout(), "{text}");
    }
}
