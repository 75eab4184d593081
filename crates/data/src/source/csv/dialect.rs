//! Detects how a CSV file is written: its delimiter, how quotes are escaped, and where the header
//! is.

use std::io::Read;

use csv::{ReaderBuilder, StringRecord};
use itertools::Itertools;

use super::blanks::SingleBlanks;
use super::first_row::is_number;
use super::titles::count_title_rows;
use crate::source::COLUMNS_MAX;

/// Number of rows at the beginning from which the dialect is detected.
const ROWS: usize = 256;
/// Cells that are kept of each of these rows: enough to notice too many columns, even if the first
/// is a row index.
const CELLS_MAX: usize = COLUMNS_MAX + 2;
/// Possible delimiters. If two fit equally well, the first is chosen.
const DELIMITERS: [u8; 4] = *b",\t;|";
/// Stands for any number of blanks and tabs.
pub(super) const BLANKS: u8 = b' ';
/// The share of the rows that must have the same number of values, if the extension does not say
/// that a file is a table.
const REGULAR_MIN: f64 = 0.9;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Dialect {
    pub delimiter: u8,
    /// Whether a quote inside a quoted value is written `\"`.
    pub has_escapes: bool,
    /// Whether the first line is Excel's `sep=;`, which is skipped.
    pub has_sep_line: bool,
    /// Rows before the header, such as a title.
    pub preamble_rows: usize,
    /// The first rows, without those before the header.
    pub rows: Vec<Vec<String>>,
}

impl Dialect {
    /// - `sample`: the beginning of the file.
    /// - `is_all`: whether the sample is the whole file.
    /// - `delimiter`: the delimiter given by the user or the file extension.
    /// - `finds_titles`: false if the user has said how many lines are above the header.
    pub fn detect(
        sample: &str,
        is_all: bool,
        delimiter: Option<u8>,
        finds_titles: bool,
    ) -> Dialect {
        let sep_delimiter = sep_line_delimiter(sample);
        let text = match sep_delimiter {
            Some(_) => sample.split_once('\n').map_or("", |(_, rest)| rest),
            None => sample,
        };
        let has_escapes = has_escaped_quotes(text);
        let delimiter = delimiter.or(sep_delimiter);
        let candidates = match &delimiter {
            Some(one) => std::slice::from_ref(one),
            None => &DELIMITERS,
        };
        let scored = candidates.iter().map(|candidate| {
            let rows = rows(text, is_all, *candidate, has_escapes);
            (regularity(&rows), *candidate, rows)
        });
        // The first of equally regular candidates wins.
        let best = scored.reduce(|best, next| if next.0 > best.0 { next } else { best });
        let (_, found, rows) = best.unwrap_or((0.0, b',', Vec::new()));
        let split = |delimiter, mut rows: Vec<Vec<String>>| {
            let preamble_rows = if finds_titles {
                count_title_rows(&rows)
            } else {
                0
            };
            rows.drain(..preamble_rows);
            Dialect {
                delimiter,
                has_escapes,
                has_sep_line: sep_delimiter.is_some(),
                preamble_rows,
                rows,
            }
        };
        let dialect = split(found, rows);
        if delimiter.is_none() && dialect.may_have_blanks() {
            let blanks = split(BLANKS, self::rows(text, is_all, BLANKS, has_escapes));
            if blanks.is_regular() && blanks.numeric_columns() > 0 {
                return blanks;
            }
        }

        dialect
    }

    /// Whether the rows are clearly a table, and not lines of text.
    pub fn is_table(&self) -> bool {
        let width = common_width(&self.rows);
        self.rows.len() > 2
            && self.is_regular()
            && match self.delimiter {
                b'\t' => self.rows.iter().any(|row| !row[0].is_empty()), // not indented lines
                BLANKS => 2 * self.numeric_columns() >= width,
                _ => self.numeric_columns() > 0 || (width > 2 && !self.has_sentences()),
            }
    }

    /// Whether the delimiter leaves one column, or only divides a row of aligned numbers from a
    /// last value.
    fn may_have_blanks(&self) -> bool {
        let has_numbers = |row: &Vec<String>| {
            let words = || row[0].split_whitespace();
            words().filter(|word| is_number(word)).count() > 2
        };
        let aligned = self.rows.iter().filter(|row| has_numbers(row)).count();
        common_width(&self.rows) < 2 || (self.delimiter == b'\t' && 2 * aligned > self.rows.len())
    }

    /// Whether nearly all rows have the same number of values, and the first one fits them.
    fn is_regular(&self) -> bool {
        let Some((first, below)) = self.rows.split_first() else {
            return false;
        };
        let width = common_width(below);
        // R leaves out the name of the first column. But one name above `5 EUR` is the name of both
        // words.
        let has_row_names = first.len() + 1 == width && first.len() > 1;
        if below.is_empty() {
            first.len() > 1 && first.iter().all(|cell| is_number(cell))
        } else {
            regularity(below) >= REGULAR_MIN && (first.len() == width || has_row_names)
        }
    }

    /// The number of columns that mostly have numbers.
    fn numeric_columns(&self) -> usize {
        let is_numeric = |column: &usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(*column));
            2 * cells.filter(|cell| is_number(cell)).count() >= self.rows.len()
        };
        (0..common_width(&self.rows)).filter(is_numeric).count()
    }

    /// Whether a blank follows the first delimiter of a row, as it follows a comma in a sentence.
    fn has_sentences(&self) -> bool {
        let mut second = self.rows.iter().filter_map(|row| row.get(1));
        second.any(|cell| cell.starts_with(' '))
    }
}

/// A value for `data.delimiter` that may suit a file that was read as one column, because its
/// character appears equally often in each row.
pub(super) fn possible_delimiter(rows: &[Vec<String>]) -> Option<&'static str> {
    let (first, below) = rows.split_first()?;
    let count = |row: &Vec<String>, separator: &str| {
        let cell = row.first().map_or("", |cell| cell.trim());
        cell.matches(separator).count()
    };
    let is_regular = |separator: &&&str| {
        let expected = count(first, separator);
        expected > 0
            && !below.is_empty()
            && below.iter().all(|row| count(row, separator) == expected)
    };
    match [" ", ":", "^", "~"].iter().find(is_regular).copied()? {
        " " => Some("space"),
        other => Some(other),
    }
}

/// The delimiter in a first line such as `sep=;`, which Excel reads and writes.
fn sep_line_delimiter(sample: &str) -> Option<u8> {
    let line = sample.lines().next()?.trim_end_matches(['\r', '"']);
    let separator = line.trim_start_matches('"').strip_prefix("sep=")?;
    match separator.as_bytes() {
        [one] => Some(*one),
        _ => None,
    }
}

/// Whether `\"` appears inside quoted values rather than at their end.
fn has_escaped_quotes(text: &str) -> bool {
    let bytes = text.as_bytes();
    let followed_by_text = |at: usize| {
        let next = bytes.get(at + 2);
        next.is_some_and(|b| !b",;|\t\r\n\"".contains(b))
    };
    text.match_indices("\\\"").any(|(at, _)| {
        let line = text[..at].rfind('\n').map_or(0, |n| n + 1);
        text[line..at].contains('"') && followed_by_text(at)
    })
}

/// The first rows, read with this delimiter. A last row that may continue after the sample is left
/// out.
fn rows(text: &str, is_all: bool, delimiter: u8, has_escapes: bool) -> Vec<Vec<String>> {
    let text: Box<dyn Read + '_> = match delimiter {
        BLANKS => Box::new(SingleBlanks::new(text.as_bytes())),
        _ => Box::new(text.as_bytes()),
    };
    let mut reader = ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(delimiter)
        .escape(has_escapes.then_some(b'\\'))
        .from_reader(text);
    let cells = |record: StringRecord| record.iter().take(CELLS_MAX).map(str::to_owned).collect();
    let mut rows: Vec<Vec<String>> = reader
        .records()
        .take(ROWS + 1)
        .map_while(Result::ok)
        .map(cells)
        .collect();
    if rows.len() > 1 && (!is_all || rows.len() > ROWS) {
        rows.pop();
    }
    rows
}

/// The share of rows that have the most common number of values. 0 if that number is 1.
fn regularity(rows: &[Vec<String>]) -> f64 {
    let width = common_width(rows);
    if width < 2 {
        return 0.0;
    }
    let even = rows.iter().filter(|row| row.len() == width).count();
    even as f64 / rows.len() as f64
}

/// The most common number of values per row; the larger one if there is a tie.
pub(super) fn common_width(rows: &[Vec<String>]) -> usize {
    let counts = rows.iter().counts_by(Vec::len);
    let most = counts
        .into_iter()
        .max_by_key(|(width, count)| (*count, *width));
    most.map_or(0, |(width, _)| width)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(sample: &str, delimiter: char, preamble_rows: usize, first: &str) {
        let found = Dialect::detect(sample, true, None, true);
        let row = found.rows.first().map(|row| row.join("/"));
        assert_eq!(
            (
                char::from(found.delimiter),
                found.preamble_rows,
                row.as_deref()
            ),
            (delimiter, preamble_rows, Some(first)),
            "{sample:?}"
        );
    }

    #[test]
    fn delimiters_are_found() {
        check("a,b\n1,2\n", ',', 0, "a/b");
        check("a;b\n1,5;2\n2,5;3\n", ';', 0, "a/b");
        check("a\tb, c\n1\t2\n", '\t', 0, "a/b, c");
        check("a|b\n1|2\n", '|', 0, "a/b");
        check("a\n1\n2\n", ',', 0, "a");
        check("text\nhello, you\nbye\n", ',', 0, "text");
        check("id,genres\n1,a;b\n2,c;d\n", ',', 0, "id/genres");
        check("sep=;\na;b\n1,0;2,0\n", ';', 0, "a/b");
        check("\"sep=|\"\r\na|b\n1|2\n", '|', 0, "a/b");
    }

    #[test]
    fn titles_above_the_header_are_found() {
        check(
            "Sales 2026,,\n,,\nid,price,city\n1,2.5,Bonn\n",
            ',',
            2,
            "id/price/city",
        );
        check("Sales 2026\n\nid,price\n1,2.5\n", ',', 1, "id/price");
        check(
            "# made by hand\nid;price\n1;2,5\n2;3,5\n",
            ';',
            1,
            "id/price",
        );

        check("from,2026-01-01,,\nid,a,b,c\n1,2,3,4\n", ',', 1, "id/a/b/c");
        check(
            "Rates\n\nland,2019,2020\nAruba,9.5,9\n",
            ',',
            1,
            "land/2019/2020",
        );
        check(
            "Rates\nland,2019\nAruba,9.5\nBenin,4\n",
            ',',
            1,
            "land/2019",
        );

        check("Rates,\nland,rate\nAruba,9.5\n", ',', 1, "land/rate");
        check("Rates, by land\nland,a,b\nAruba,1,2\n", ',', 1, "land/a/b");
        check(
            "Rates, by land, in %\nland,a\nAruba,1\nBenin,2\n",
            ',',
            1,
            "land/a",
        );
        check(",Rates,\n,a,b\n0,1,2\n", ',', 1, "/a/b");
        check("Rates\n1,5,2\n4,3,6\n", ',', 1, "1/5/2");
        check(
            "Source,Bank,\nland,code,1960,\nAruba,AW,2,\n",
            ',',
            1,
            "land/code/1960/",
        );

        check(
            &format!("{}a,b\n{}", "# note\n".repeat(40), "1,2\n".repeat(50)),
            ',',
            40,
            "a/b",
        );

        // R leaves out the name of the first column.
        check("x,y\n1,2,3\n2,5,4\n", ',', 0, "x/y");
        check("x\na,2\nb,5\n", ',', 0, "x");
        // Data with missing values.
        check("5,,,\n1,2,3,4\n", ',', 0, "5///");

        // `x,` is a header, not a title.
        check("x,\n1,\n2,\n", ',', 0, "x/");
        check(",x\n0,5\n1,6\n", ',', 0, "/x");
        check("name,\nann,smith\nbob,jones\n", ',', 0, "name/");
    }

    #[test]
    fn backslashes_are_escapes_only_where_text_follows() {
        let escaped = |text| Dialect::detect(text, true, None, true).has_escapes;
        assert!(escaped("a,b\n1,\"say \\\"hi\\\"\"\n"));
        assert!(!escaped("a,b\n1,\"c:\\dir\\\"\n"));
        assert!(!escaped("a,b\n1,\"say \"\"hi\"\"\"\n"));
    }
}
