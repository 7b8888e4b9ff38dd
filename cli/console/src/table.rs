//! Lays out rows of text in columns, for every command that prints a table.

use skiff_base::escape::Escape as _;

/// One long cell, which a tenant may have written, must not be multiplied by the number of rows.
const WIDTH_MAX: usize = 1000;

/// The width and alignment of a column. A cell that is too wide is not cut; it shifts the rest of its row.
#[derive(Clone, Copy, Debug)]
pub enum Column {
    /// As wide as its widest cell.
    Fit,
    AtLeast(usize),
    /// As wide as its longest cell in bytes, up to a limit.
    BytesUpTo(usize),
    Fixed(usize),
    /// A fixed width, with the cells on the right.
    Right(usize),
}

/// By default, columns fit their cells and are three spaces apart. The last cell of a row gets no trailing spaces.
pub struct Table {
    rows: Vec<Vec<String>>,
    columns: Vec<Column>,
    gaps: &'static [usize],
    is_trimmed: bool,
}

impl Table {
    pub fn new(header: impl IntoIterator<Item = impl Into<String>>) -> Table {
        Table::without_header().rows([header])
    }

    pub fn without_header() -> Table {
        Table { rows: Vec::new(), columns: Vec::new(), gaps: &[3], is_trimmed: false }
    }

    pub fn rows(mut self, rows: impl IntoIterator<Item = impl IntoIterator<Item = impl Into<String>>>) -> Table {
        self.rows.extend(rows.into_iter().map(|row| row.into_iter().map(Into::into).collect()));
        self
    }

    /// Sets the first columns.
    pub fn columns(self, columns: impl IntoIterator<Item = Column>) -> Table {
        Table { columns: columns.into_iter().collect(), ..self }
    }

    /// Sets the number of spaces after each column. The last number also applies to the remaining columns.
    pub fn gaps(self, gaps: &'static [usize]) -> Table {
        Table { gaps, ..self }
    }

    /// Also removes the spaces before empty cells at the end of a row.
    pub fn trimmed(self) -> Table {
        Table { is_trimmed: true, ..self }
    }

    fn column(&self, index: usize) -> Column {
        self.columns.get(index).copied().unwrap_or(Column::Fit)
    }

    pub fn widths(&self) -> Vec<usize> {
        let width = |index: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(index));
            match self.column(index) {
                Column::Fit => cells.map(|cell| cell.chars().count()).fold(0, usize::max),
                Column::AtLeast(min) => cells.map(|cell| cell.chars().count()).fold(min, usize::max),
                Column::BytesUpTo(max) => cells.map(|cell| cell.len().min(max)).fold(0, usize::max),
                Column::Fixed(width) | Column::Right(width) => width,
            }
        };

        let count = self.rows.iter().map(Vec::len).fold(self.columns.len(), usize::max);
        (0..count).map(|index| width(index).min(WIDTH_MAX)).collect()
    }

    /// The rows, without line breaks.
    pub fn lines(&self) -> Vec<String> {
        let widths = self.widths();
        self.rows.iter().map(|row| self.line(row, &widths)).collect()
    }

    fn line(&self, row: &[String], widths: &[usize]) -> String {
        let mut line = String::new();
        for (index, (cell, width)) in row.iter().zip(widths).enumerate() {
            let padding = width.saturating_sub(cell.chars().count());
            let (before, after) = match self.column(index) {
                Column::Right(_) => (padding, 0),
                _ => (0, padding),
            };
            let gap = self.gaps.get(index).or(self.gaps.last()).copied().unwrap_or(0);

            line += &" ".repeat(before);
            line += cell;
            if index + 1 < row.len() {
                line += &" ".repeat(after + gap);
            }
        }

        if self.is_trimmed {
            line.truncate(line.trim_end().len());
        }
        line
    }

    pub fn text(&self) -> String {
        self.lines().into_iter().map(|line| line + "\n").collect()
    }

    /// Like [`Table::text`], for cells that may have line breaks or control characters.
    pub fn escaped_text(&self) -> String {
        self.lines().iter().map(|line| line.one_line() + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_padded_but_never_cut() {
        let table = || Table::new(["A", "B", "C"]).rows([["één", "1", ""]]);

        for (table, expected) in [
            (table(), "A     B   C\néén   1   \n"),
            (table().trimmed(), "A     B   C\néén   1\n"),
            (table().gaps(&[1, 2]), "A   B  C\néén 1  \n"),
            (table().gaps(&[1]).columns([Column::Fixed(2), Column::Right(3)]), "A    B C\néén   1 \n"),
            (table().gaps(&[1]).columns([Column::BytesUpTo(4), Column::AtLeast(2)]), "A    B  C\néén  1  \n"),
        ] {
            assert_eq!(table.text(), expected);
        }
    }
}
