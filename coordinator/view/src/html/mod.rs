//! Shows an upgrade as HTML, for the web page and for `liftlock report`.

mod buttons;
mod chart;
pub mod events;
pub mod logs;
pub mod node;
pub mod report;
pub mod text;
pub mod upgrade;

/// The stylesheet of the web page and of upgrade reports.
pub const STYLE: &str = include_str!("style.css");
