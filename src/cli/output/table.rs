//! Tables of text. Columns are as wide as their widest cell and two spaces apart. Lines have no trailing spaces.

/// The color of a cell: none, green, yellow or red.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Good,
    Warn,
    Bad,
}

#[derive(Debug, Clone)]
pub(crate) struct Cell {
    text: String,
    tone: Tone,
}

impl Cell {
    /// An empty cell.
    pub(crate) fn blank() -> Cell {
        Cell { text: String::new(), tone: Tone::Plain }
    }

    /// A cell with a value. An empty value is shown as `-`.
    pub(crate) fn new(text: impl AsRef<str>, tone: Tone) -> Cell {
        let text = printable(text.as_ref());
        Cell { text: if text.is_empty() { "-".into() } else { text }, tone }
    }
}

impl<T: AsRef<str>> From<T> for Cell {
    fn from(text: T) -> Cell {
        Cell::new(text, Tone::Plain)
    }
}

pub(crate) fn render(rows: &[Vec<Cell>]) -> String {
    let width = |cell: &Cell| cell.text.chars().count();
    let mut widths = Vec::new();
    for row in rows {
        widths.resize(widths.len().max(row.len()), 0);
        for (widest, cell) in widths.iter_mut().zip(row) {
            *widest = width(cell).max(*widest);
        }
    }
    let mut out = String::new();
    for row in rows {
        for (column, cell) in row.iter().enumerate() {
            out += &paint(&cell.text, cell.tone);
            let last = column + 1 == row.len();
            out += &" ".repeat(if last { 0 } else { widths[column] - width(cell) + 2 });
        }
        out.truncate(out.trim_end_matches(' ').len());
        out.push('\n');
    }
    out
}

/// Colors a text. [`print::text`](super::print::text) removes the color where it is not wanted.
pub(crate) fn paint(text: &str, tone: Tone) -> String {
    let code = match tone {
        Tone::Good => 32,
        Tone::Warn => 33,
        Tone::Bad => 31,
        Tone::Plain => return text.to_owned(),
    };
    format!("\x1b[{code}m{text}\x1b[0m")
}

/// Removes the colors from a text.
pub(crate) fn plain(text: &str) -> String {
    anstream::adapter::strip_str(text).to_string()
}

/// Replaces control characters by spaces. Some texts come from other nodes, and must not control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [vec!["A".into(), "LONG".into(), "C".into()], vec!["été".into(), "".into(), "d".into()]];
        assert_eq!(render(&rows), "A    LONG  C\nété  -     d\n");
    }

    #[test]
    fn colors_do_not_change_the_width() {
        let rows = [vec![Cell::new("ok", Tone::Good), "x".into()], vec!["four".into(), "y".into()]];
        assert_eq!(render(&rows), "\x1b[32mok\x1b[0m    x\nfour  y\n");
        assert_eq!(plain(&render(&rows)), "ok    x\nfour  y\n");
    }

    #[test]
    fn no_text_can_control_the_terminal() {
        assert_eq!(render(&[vec!["a\x1b[2Jb\nc\u{9b}d".into()]]), "a [2Jb c d\n");
    }
}
