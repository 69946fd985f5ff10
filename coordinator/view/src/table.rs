//! Tables for terminals.

use std::borrow::Cow;

use crate::paint::{Paint, Tone};
use crate::wrap::in_column;

/// The number of spaces between two columns.
const GAP: usize = 2;

/// The minimum width of a column that contains sentences. On a narrow terminal, the table drops
/// other columns to keep this width.
const MIN_TEXT_WIDTH: usize = 24;

/// A table that is printed for people to read. If the terminal is wide enough, each column is as
/// wide as its widest cell.
#[derive(Debug, Clone)]
pub struct Table {
    heading: Vec<Cell>,
    rows: Vec<Vec<Cell>>,
    /// The positions of the columns that may be left out on a narrow terminal. The columns are
    /// dropped in the order of this list.
    spare: Vec<usize>,
}

/// A cell of a table: a text and its colour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    text: String,
    tone: Tone,
    full: bool,
}

/// A column that is shown.
struct Column {
    position: usize,
    width: usize,
    /// The smallest width at which the cells of the column are readable.
    least: usize,
}

impl Cell {
    /// Creates a cell. An empty text becomes a dash, so that `awk` and `cut` find every column.
    pub fn new(tone: Tone, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { text: if text.is_empty() { "-".to_owned() } else { text }, tone, full: false }
    }

    /// Creates a cell without a colour.
    pub fn plain(text: impl Into<String>) -> Self {
        Self::new(Tone::Plain, text)
    }

    /// Marks the cell so that its text is never shortened. Use this for sentences, and for names
    /// that users pass to other commands. If the text is too wide for its column, it is wrapped.
    #[must_use]
    pub fn full(self) -> Self {
        Self { full: true, ..self }
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }

    fn min_width(&self) -> usize {
        if !self.full {
            return self.width();
        }
        let words = self.text.split(' ').map(|word| word.chars().count());
        words.max().unwrap_or(0).max(MIN_TEXT_WIDTH.min(self.width()))
    }

    /// Fits the text into a column of this width. If the cell is marked as `full` and `may_wrap` is
    /// set, the text is wrapped. Otherwise it stays on one line, and is shortened if it is too
    /// wide.
    fn lines(&self, width: usize, may_wrap: bool) -> Vec<Cow<'_, str>> {
        if self.full && may_wrap {
            return in_column(&self.text, width);
        }
        let line = self.text.replace('\n', " ");
        if self.width() <= width {
            vec![Cow::Owned(line)]
        } else {
            vec![line.chars().take(width.saturating_sub(1)).chain(['…']).collect()]
        }
    }
}

impl Table {
    /// An empty table.
    pub fn new(heading: &[&str]) -> Self {
        let heading = heading.iter().map(|&title| Cell::new(Tone::Strong, title)).collect();
        Self { heading, rows: Vec::new(), spare: Vec::new() }
    }

    /// Marks the columns with these titles as optional. On a narrow terminal, optional columns are
    /// dropped in the order of `titles`.
    #[must_use]
    pub fn optional_columns(mut self, titles: &[&str]) -> Self {
        let position = |title: &&str| self.heading.iter().position(|cell| cell.text == *title);
        self.spare = titles.iter().filter_map(position).collect();
        self
    }

    /// Adds a row.
    pub fn row(&mut self, cells: Vec<Cell>) {
        self.rows.push(cells);
    }

    fn lines(&self) -> impl Iterator<Item = &Vec<Cell>> {
        std::iter::once(&self.heading).chain(&self.rows)
    }

    /// Chooses the columns and their widths for a terminal of this width. Optional columns are left
    /// out if there is no room for them. If the table is still too wide, the widest columns become
    /// narrower.
    fn columns(&self, terminal: usize) -> Vec<Column> {
        let column = |position: usize| {
            let cells = || self.lines().filter_map(move |line| line.get(position));
            let width = cells().map(Cell::width).max().unwrap_or(0);
            Column { position, width, least: cells().map(Cell::min_width).max().unwrap_or(0) }
        };
        let mut columns: Vec<Column> = (0..self.heading.len()).map(column).collect();
        let fits = |columns: &[Column], width: fn(&Column) -> usize| {
            columns.iter().map(|column| width(column) + GAP).sum::<usize>() <= terminal.saturating_add(GAP)
        };
        for spare in &self.spare {
            if !fits(&columns, |column| column.least) {
                columns.retain(|column| column.position != *spare);
            }
        }
        let floors: [fn(&Column) -> usize; 2] = [|column| column.least, |_| 1];
        for floor in floors {
            while !fits(&columns, |column| column.width)
                && let Some(widest) = columns
                    .iter_mut()
                    .filter(|column| column.width > floor(column))
                    .max_by_key(|column| column.width)
            {
                widest.width -= 1;
            }
        }
        columns
    }

    /// The table as text. It fits into the terminal, unless the user asked for all columns. Each
    /// line ends with a newline; the last column has no padding.
    pub fn render(&self, paint: Paint) -> String {
        let terminal = paint.columns().filter(|_| !paint.is_wide());
        let columns = self.columns(terminal.unwrap_or(usize::MAX));
        let mut text = String::new();
        for line in self.lines() {
            let cells = columns.iter().filter_map(|column| Some((column.width, line.get(column.position)?)));
            let cells: Vec<_> = cells
                .map(|(width, cell)| (width, cell.tone, cell.lines(width, terminal.is_some())))
                .collect();
            let height = cells.iter().map(|(.., lines)| lines.len()).max().unwrap_or(0);
            for number in 0..height {
                let mut spaces = 0;
                for (width, tone, lines) in &cells {
                    let part = lines.get(number).map_or("", |part| part);
                    if !part.is_empty() {
                        text.push_str(&" ".repeat(spaces));
                        text.push_str(&paint.paint(*tone, part));
                        spaces = 0;
                    }
                    spaces += (width + GAP).saturating_sub(part.chars().count());
                }
                text.push('\n');
            }
        }
        if paint.is_wide() { paint.unbreakable(&text) } else { text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new(&["NODE", "PHASE"]);
        table.row(vec![Cell::plain("a-long-name"), Cell::new(Tone::Good, "raised")]);
        table.row(vec![Cell::plain("b"), Cell::plain("")]);
        table
    }

    #[test]
    fn hint_gets_its_own_line_on_a_terminal_but_not_in_a_pipe() {
        let mut table = Table::new(&["NO", "TEXT"]);
        table.row(vec![Cell::plain("1"), Cell::plain("failed. Hint: Retry").full()]);
        assert_eq!(
            table.render(Paint::OFF.with_columns(Some(80))),
            "NO  TEXT\n1   failed\n    Hint: Retry\n"
        );
        assert_eq!(table.render(Paint::OFF), "NO  TEXT\n1   failed. Hint: Retry\n");
    }

    #[test]
    fn text_with_line_breaks_stays_in_its_row() {
        let mut table = Table::new(&["NO", "TEXT"]);
        table.row(vec![Cell::plain("1"), Cell::plain("first\nsecond").full()]);
        assert_eq!(table.render(Paint::OFF.with_columns(Some(80))), "NO  TEXT\n1   first\n    second\n");
        assert_eq!(table.render(Paint::OFF), "NO  TEXT\n1   first second\n");
    }

    #[test]
    fn columns_are_aligned_without_trailing_spaces() {
        assert_eq!(table().render(Paint::OFF), "NODE         PHASE\na-long-name  raised\nb            -\n");
    }

    #[test]
    fn widest_cells_are_shortened_until_the_table_fits() {
        let fit = |columns| table().render(Paint::OFF.with_columns(columns));
        assert_eq!(fit(Some(16)), "NODE      PHASE\na-long-…  raised\nb         -\n");
        assert_eq!(fit(Some(19)), fit(None), "it fits already");
        assert_eq!(fit(Some(0)), "…  …\n…  …\nb  -\n", "a terminal can be too narrow for any table");
    }

    #[test]
    fn table_fits_a_narrow_terminal_by_wrapping_text_and_omitting_optional_columns() {
        let mut table = Table::new(&["NO", "GATE", "CONDITION"]).optional_columns(&["NO"]);
        let condition = "every Node of the cluster is Ready";
        table.row(vec![
            Cell::plain("17"),
            Cell::plain("node-not-ready").full(),
            Cell::plain(condition).full(),
        ]);
        let fit = |columns| table.render(Paint::OFF.with_columns(columns));
        assert_eq!(fit(None).lines().next_back(), Some(&*format!("17  node-not-ready  {condition}")));
        assert_eq!(
            fit(Some(44)),
            "NO  GATE            CONDITION\n17  node-not-ready  every Node of the\n                    cluster is Ready\n"
        );
        assert_eq!(
            fit(Some(40)),
            "GATE            CONDITION\nnode-not-ready  every Node of the\n                cluster is Ready\n"
        );
        assert!(fit(Some(20)).lines().all(|line| line.chars().count() <= 20), "{}", fit(Some(20)));
        assert_eq!(fit(Some(20)).matches('…').count(), 0, "nothing is lost");
    }

    #[test]
    fn colours_do_not_change_the_column_width() {
        let painted = table().render(Paint::ON);
        assert!(painted.contains("\u{1b}["));
        let mut plain = String::new();
        let mut escape = false;
        for c in painted.chars() {
            match (escape, c) {
                (false, '\u{1b}') => escape = true,
                (true, 'm') => escape = false,
                (false, c) => plain.push(c),
                (true, _) => {}
            }
        }
        assert_eq!(plain, table().render(Paint::OFF));
    }
}
