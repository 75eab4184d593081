//! Finds the rows above the header, such as a title, a date or comments.

use super::dialect::common_width;
use super::first_row::FirstRow;
use crate::nulls::NullValues;

/// Maximum number of rows above the header.
const TITLE_ROWS_MAX: usize = 100;

/// The number of rows above the header, or above the data if there is no header.
pub(super) fn count_title_rows(rows: &[Vec<String>]) -> usize {
    let width = common_width(rows);
    if width < 2 {
        return 0;
    }
    // Spreadsheets add empty columns.
    let used = rows
        .iter()
        .filter(|row| row.len() == width)
        .map(|row| filled(row))
        .max()
        .unwrap_or(0);
    let count =
        above_full_row_of_names(rows, width).or_else(|| above_names_of_values(rows, width, used));
    count
        .or_else(|| too_short_for_a_header(rows, width, used))
        .unwrap_or(0)
}

/// Rows that are at most half filled, above a row with a text in each column.
fn above_full_row_of_names(rows: &[Vec<String>], width: usize) -> Option<usize> {
    let titles = leading(rows, |row| has_no_gaps(row) && filled(row) <= width / 2);
    let is_name = |cell: &String| !cell.trim().is_empty() && !is_number(cell);
    let header = rows.get(titles.len())?;
    // With two columns, `x,` may be a title or a header whose second column has no name.
    let is_certain = width > 2 || titles.iter().any(|row| row.len() == 1 || filled(row) == 0);
    let has_names = header.len() == width && header.iter().all(is_name);
    (has_names && is_certain && rows.len() > titles.len() + 1).then_some(titles.len())
}

/// Rows that do not fill the table, above a row that is clearly a header: it has texts or years
/// above other numbers.
///
/// - `used`: the number of columns with values.
fn above_names_of_values(rows: &[Vec<String>], width: usize, used: usize) -> Option<usize> {
    // A title may contain the delimiter.
    let is_wider = |row: &[String]| filled(row) > width;
    let titles = leading(rows, |row| {
        2 * filled(row) <= used || (has_no_gaps(row) && filled(row) < used) || is_wider(row)
    });
    let nulls = NullValues::default();
    (1..=titles.len()).find(|count| {
        let Some((header, below)) = rows[*count..].split_first() else {
            return false;
        };
        let has_less = |title: &Vec<String>| filled(title) < filled(header) || is_wider(title);
        2 * filled(header) > used
            && !is_wider(header)
            && titles[..*count].iter().all(has_less)
            && FirstRow::new(header, below, &nulls).names_values()
    })
}

/// Rows that name too few columns to be the header, whatever follows.
fn too_short_for_a_header(rows: &[Vec<String>], width: usize, used: usize) -> Option<usize> {
    let is_comment = |row: &[String]| row.first().is_some_and(|cell| cell.starts_with('#'));
    let is_data = |row: &[String]| row.len() > 1 && row.iter().all(|cell| is_number(cell));
    let is_text = |row: &[String]| filled(row) <= 1 && !row.iter().any(|cell| is_number(cell));
    let titles = leading(rows, |row| {
        filled(row) < used
            && (is_text(row)
                || is_comment(row)
                || (row.len() + 1 < width && 2 * filled(row) <= used && !is_data(row)))
    });
    // With two columns, one name may be the header that R writes.
    let is_certain = used > 2 || titles.iter().any(|row| filled(row) == 0 || is_comment(row));
    // If narrow rows of numbers follow, the table begins here and becomes wider later.
    let next = rows.get(titles.len())?;
    (is_certain
        && !(is_data(next)
            && titles
                .last()
                .is_some_and(|row| row.len() == next.len() && next.len() < width)))
    .then_some(titles.len())
}

/// The first rows that may be titles.
fn leading(rows: &[Vec<String>], may_be_title: impl Fn(&[String]) -> bool) -> &[Vec<String>] {
    let first = rows.iter().take(TITLE_ROWS_MAX);
    &rows[..first.take_while(|row| may_be_title(row)).count()]
}

fn filled(row: &[String]) -> usize {
    row.iter().filter(|cell| !cell.trim().is_empty()).count()
}

fn has_no_gaps(row: &[String]) -> bool {
    row.iter()
        .take(filled(row))
        .all(|cell| !cell.trim().is_empty())
}

fn is_number(cell: &str) -> bool {
    cell.trim().parse::<f64>().is_ok()
}
