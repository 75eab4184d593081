//! The cells of exported tables, and their texts in a CSV file.

use crate::spec::value_json;

/// One value of a table. Lists contain only numbers, such as the values of a metric over time.
pub use bonfire_search::Value as Cell;

/// Columns by name, all of the same length.
pub type Table = Vec<(String, Vec<Cell>)>;

/// A missing value is empty, and a list is a JSON array.
pub fn text(cell: &Cell) -> String {
    match cell {
        Cell::Null => String::new(),
        Cell::Int(i) => i.to_string(),
        Cell::Real(x) => number_text(*x),
        Cell::Text(s) => s.clone(),
        Cell::Bool(b) => b.to_string(),
        Cell::List(_) => value_json(cell).to_string(),
    }
}

/// The shortest text that parses as `x`: `5` rather than `5.0`, `1e-8` for numbers below 1e-4,
/// `1e16` from 1e16 on.
pub fn number_text(x: f64) -> String {
    let size = x.abs();
    if x == 0.0 {
        "0".to_owned()
    } else if (1e-4..1e16).contains(&size) || !x.is_finite() {
        format!("{x}")
    } else {
        format!("{x:e}")
    }
}

/// Whether a spreadsheet would compute this text.
pub fn is_formula(text: &str) -> bool {
    // Spreadsheets skip a tab or a line break here.
    let text = text.trim_start_matches(char::is_control);
    // A program is called as `name|arguments!cell`.
    let calls_program = || {
        text.split_once('|')
            .is_some_and(|(_, rest)| rest.contains('!'))
    };
    text.starts_with('=')
        || (text.starts_with(['+', '-', '@']) && (calls_function(text) || calls_program()))
}

fn calls_function(text: &str) -> bool {
    let has_quotes = text.contains('"');
    text.match_indices('(').any(|(at, _)| {
        let before = text[..at].trim_end();
        let name = before
            .rsplit(|c: char| !c.is_alphanumeric() && c != '.' && c != '_')
            .next()
            .unwrap_or_default();
        // With a space before the bracket, it is usually prose, as in `@ann (admin)`.
        let is_call = before.len() == at
            || has_quotes
            || name.chars().filter(|c| c.is_uppercase()).count() > 1;
        is_call && name.contains(char::is_alphabetic)
    })
}
