//! Decides whether a row contains column names or data, by comparing it with the rows below.

use std::collections::HashSet;

use crate::nulls::{Missing, NullValues};
use crate::number::{Decimal, parse};
use bonfire_spec::dates::PossibleFormats;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstRowKind {
    Names,
    /// It may also be data, so the user must be told.
    ProbablyNames,
    Data,
}

/// What a cell looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CellKind {
    Empty,
    Number,
    Date,
    Text,
}

pub(super) struct FirstRow<'a> {
    cells: &'a [String],
    kinds: Vec<CellKind>,
    /// Without repetitions of the first row, as in files that were joined.
    below: Vec<&'a [String]>,
    nulls: &'a NullValues,
}

impl<'a> FirstRow<'a> {
    pub fn new(
        cells: &'a [String],
        below: &'a [Vec<String>],
        nulls: &'a NullValues,
    ) -> FirstRow<'a> {
        FirstRow {
            cells,
            kinds: cells.iter().map(|cell| cell_kind(cell, nulls)).collect(),
            below: below
                .iter()
                .map(Vec::as_slice)
                .filter(|row| *row != cells)
                .collect(),
            nulls,
        }
    }

    /// - `width`: the number of cells in most rows.
    /// - `is_named`: whether the user names a column.
    pub fn content(&self, width: usize, is_named: impl Fn(&str) -> bool) -> FirstRowKind {
        let texts = || self.columns(CellKind::Text);
        if texts().any(|i| is_named(self.cells[i].trim())) {
            return FirstRowKind::Names;
        }

        let is_shifted = self.cells.len() != width;
        if self.has(CellKind::Number) || self.has(CellKind::Date) {
            let is_header = is_shifted
                || (0..self.cells.len()).any(|i| self.differs_in_kind(i))
                || (!texts().any(|i| self.resembles_its_column(i))
                    && (self.has_years() || self.counts_columns() || self.has_steps()));
            return if is_header {
                FirstRowKind::ProbablyNames
            } else {
                FirstRowKind::Data
            };
        }

        if is_shifted || self.below.is_empty() || texts().any(|i| self.is_above_values(i)) {
            return FirstRowKind::Names;
        }

        let similar: Vec<usize> = texts().filter(|i| self.resembles_its_column(*i)).collect();
        if similar
            .iter()
            .any(|i| extension(self.cells[*i].trim()).is_some())
        {
            FirstRowKind::Data
        } else if similar.is_empty() && texts().any(|i| self.has_few_categories(i)) {
            FirstRowKind::Names
        } else {
            FirstRowKind::ProbablyNames
        }
    }

    /// Whether the row can hardly be anything but a header: it has texts, years or dates above
    /// other values, and no other numbers.
    pub fn names_values(&self) -> bool {
        if self.has(CellKind::Number) {
            return self.has_years() || self.has_steps();
        }
        self.columns(CellKind::Text)
            .any(|i| self.is_above_values(i))
            || self
                .columns(CellKind::Date)
                .any(|i| self.differs_in_kind(i))
    }

    fn has(&self, kind: CellKind) -> bool {
        self.kinds.contains(&kind)
    }

    /// The columns whose first cell has this kind.
    fn columns(&self, kind: CellKind) -> impl Iterator<Item = usize> {
        (0..self.kinds.len()).filter(move |i| self.kinds[*i] == kind)
    }

    /// The cells below the first one that are not missing.
    fn values(&self, column: usize) -> impl Iterator<Item = &str> {
        let cells = self
            .below
            .iter()
            .filter_map(move |row| row.get(column))
            .map(|cell| cell.trim());
        cells.filter(|cell| self.nulls.classify(cell) == Missing::No)
    }

    /// Whether all cells below have the same kind, and the first one another.
    fn differs_in_kind(&self, column: usize) -> bool {
        let first = self.kinds[column];
        let mut below = self.values(column).map(|cell| cell_kind(cell, self.nulls));
        first != CellKind::Empty
            && below
                .next()
                .is_some_and(|kind| kind != first && below.all(|other| other == kind))
    }

    /// Whether most cells below are numbers or dates.
    fn is_above_values(&self, column: usize) -> bool {
        let texts = self
            .values(column)
            .filter(|cell| cell_kind(cell, self.nulls) == CellKind::Text);
        2 * texts.count() < self.values(column).count()
    }

    /// Whether a cell below is the same except for its digits, or names a file of the same type.
    fn resembles_its_column(&self, column: usize) -> bool {
        let first = self.cells[column].trim();
        let letters = |text: &'_ str| text.replace(|c: char| c.is_ascii_digit(), "");
        let has_digits = |text: &str| text.contains(|c: char| c.is_ascii_digit());
        let first_letters = letters(first);
        let first_extension = extension(first);
        self.values(column).any(|cell| match first_extension {
            Some(_) => extension(cell) == first_extension,
            None => has_digits(cell) == has_digits(first) && letters(cell) == first_letters,
        })
    }

    /// Whether the values below repeat so often that a further one is unlikely.
    fn has_few_categories(&self, column: usize) -> bool {
        let distinct: HashSet<&str> = self.values(column).collect();
        !distinct.is_empty() && 5 * distinct.len() <= self.values(column).count()
    }

    /// Whether the numbers of the row are years, and those below are mostly not.
    fn has_years(&self) -> bool {
        let is_year = |cell: &str| {
            cell.len() == 4
                && cell
                    .parse()
                    .is_ok_and(|year: u16| (1_900..=2_100).contains(&year))
        };
        let is_above_others = |i: usize| {
            2 * self.values(i).filter(|cell| is_year(cell)).count() < self.values(i).count()
        };
        let numbers = || self.columns(CellKind::Number);
        numbers().all(|i| is_year(self.cells[i].trim())) && numbers().any(is_above_others)
    }

    /// Whether the numbers of the row are integers, each one more than the number before it. A
    /// single number must be 0. Beside texts, they are rather classes if they all occur again
    /// below.
    fn counts_columns(&self) -> bool {
        let columns: Vec<usize> = self.columns(CellKind::Number).collect();
        let numbers: Vec<i64> = columns
            .iter()
            .map(|i| self.cells[*i].trim().parse().ok())
            .collect::<Option<_>>()
            .unwrap_or_default();
        let is_consecutive = match numbers.as_slice() {
            [] => false,
            [only] => *only == 0,
            several => several
                .windows(2)
                .all(|pair| pair[0].checked_add(1) == Some(pair[1])),
        };
        let occurs_again = |i: &usize| self.values(*i).any(|cell| cell == self.cells[*i].trim());
        is_consecutive && !(self.has(CellKind::Text) && columns.iter().all(occurs_again))
    }

    /// Whether the numbers of the row rise or fall in equal steps, such as wavelengths, and those
    /// of most rows below do not.
    fn has_steps(&self) -> bool {
        let columns: Vec<usize> = self.columns(CellKind::Number).collect();
        let in_steps = |row: &[String]| {
            let numbers: Option<Vec<f64>> = columns.iter().map(|i| number(row.get(*i)?)).collect();
            numbers.is_some_and(|numbers| are_steps(&numbers))
        };
        in_steps(self.cells)
            && 2 * self.below.iter().filter(|row| in_steps(row)).count() < self.below.len()
    }
}

/// Fewer than four numbers are often in steps by chance. Long series may be rounded.
fn are_steps(numbers: &[f64]) -> bool {
    let [first, _, _, .., last] = numbers else {
        return false;
    };
    let step = (last - first) / (numbers.len() - 1) as f64;
    let tolerance = step.abs() * if numbers.len() < 8 { 1e-6 } else { 0.1 };
    let mut pairs = numbers.windows(2);
    pairs.all(|pair| (pair[1] - pair[0] - step).abs() < tolerance)
}

/// The value of a cell, with either decimal separator.
fn number(cell: &str) -> Option<f64> {
    let value = |decimal| parse(cell, decimal).filter(|number| !number.is_code);
    let found = value(Decimal::Point).or_else(|| value(Decimal::Comma));
    found.map(|number| number.value)
}

pub(super) fn is_number(cell: &str) -> bool {
    number(cell).is_some()
}

fn cell_kind(cell: &str, nulls: &NullValues) -> CellKind {
    if nulls.classify(cell) != Missing::No {
        return CellKind::Empty;
    }
    if is_number(cell) {
        return CellKind::Number;
    }
    let mut formats = PossibleFormats::default();
    formats.narrow(cell);
    match formats.choose(None) {
        Some(_) => CellKind::Date,
        None => CellKind::Text,
    }
}

/// The end of a text such as `cat.png`.
fn extension(text: &str) -> Option<&str> {
    let (_, end) = text.rsplit_once('.')?;
    let is_word = end.starts_with(|c: char| c.is_ascii_alphabetic())
        && end.bytes().all(|b| b.is_ascii_alphanumeric());
    (is_word && (3..=4).contains(&end.len())).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::FirstRowKind::{Data, Names, ProbablyNames};
    use super::*;

    /// Rows are divided by `;` and values by `,`. The user names the column `target`.
    #[track_caller]
    fn check(text: &str, expected: FirstRowKind) {
        let cells = |row: &str| row.split(',').map(str::to_owned).collect();
        let rows: Vec<Vec<String>> = text.split(';').map(cells).collect();
        let nulls = NullValues::default();
        let first = FirstRow::new(&rows[0], &rows[1..], &nulls);
        assert_eq!(
            first.content(rows[0].len(), |name| name == "target"),
            expected,
            "{text}"
        );
    }

    #[test]
    fn rows_like_those_below_are_data() {
        check("img/0.png,0;img/1.png,1;img/2.png,2", Data);
        check("a3f9.jpg,cat;77bc.jpg,dog", Data);
        check("Aruba,0;Benin,1;Chad,0", Data);
        check("u1,3,4;u2,7,1", Data);
        check("Aruba,2019;Benin,2018", Data);
    }

    #[test]
    fn a_header_is_only_certain_if_the_rows_below_show_it() {
        check("file,class;a.png,0", Names);
        check("x,y;1,2;x,y;oops,4;5,6", Names);
        check("text,target;good,yes", Names);
        check(&format!("text,mood{}", ";good,yes;bad,no".repeat(5)), Names);
        check(
            &format!("fine,yes{}", ";good,yes;bad,no".repeat(5)),
            ProbablyNames,
        );
        check("Anna,Bonn;Bob,Ulm", ProbablyNames);
        check("0,1;1,0;0,0", ProbablyNames);
        check("name,0;Aruba,0.5", ProbablyNames);
        check("land,2020,2010,2000;Aruba,1,2,3", ProbablyNames);
    }
}
