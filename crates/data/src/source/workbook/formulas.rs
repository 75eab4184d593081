//! Finds formulas without a saved value. Libraries such as openpyxl write formulas but do not
//! compute them, and neither does bonfire.

use std::collections::BTreeMap;

use calamine::{Data, Range};

use crate::notice::Notice;

const ADVICE: &str = "open the file in a spreadsheet program, recalculate it and save it";

/// A notice for each column with such formulas.
pub(super) fn notices(formulas: &Range<String>, values: &Range<Data>) -> Vec<Notice> {
    let (top, left) = formulas.start().unwrap_or_default();
    let cells = || {
        formulas
            .used_cells()
            .map(|(row, column, _)| (top + row as u32, left + column as u32))
    };

    // For each column, the first row with such a formula, and their number.
    let mut columns: BTreeMap<u32, (u32, u64)> = BTreeMap::new();
    let is_unsaved =
        |cell: &(u32, u32)| matches!(values.get_value(*cell), None | Some(Data::Empty));
    for (row, column) in cells().filter(is_unsaved) {
        columns.entry(column).or_insert((row, 0)).1 += 1;
    }

    let notice = |(column, (row, count)): (u32, (u32, u64))| {
        let cell = cell_name(row, column);
        let text = match count {
            1 => format!(
                "the formula in cell {cell} has no saved value and is read as a missing value; {ADVICE}"
            ),
            _ => format!(
                "{count} formulas have no saved value and are read as missing values, the first in cell {cell}; {ADVICE}"
            ),
        };
        match column_name(values, column) {
            Some(name) => Notice::column(name, text),
            None => Notice::source(text),
        }
    };
    let mut notices: Vec<Notice> = columns.into_iter().map(notice).collect();

    // XlsxWriter saves 0 as the value of each formula.
    let is_zero = |cell: (u32, u32)| values.get_value(cell) == Some(&Data::Float(0.0));
    if let Some((row, column)) = cells().next().filter(|_| cells().all(is_zero)) {
        notices.push(Notice::source(format!(
            "all formulas have the saved value 0, the first in cell {}; if they were never computed, {ADVICE}",
            cell_name(row, column)
        )));
    }

    notices
}

/// The text of a column in the first row with several values. A title is alone in its row.
fn column_name(values: &Range<Data>, column: u32) -> Option<&str> {
    let column = column.checked_sub(values.start()?.1)? as usize;
    let mut rows = values.rows().filter(|row| {
        row.iter()
            .filter(|cell| **cell != Data::Empty)
            .nth(1)
            .is_some()
    });
    match rows.next()?.get(column)? {
        Data::String(name) => Some(name.trim()),
        _ => None,
    }
}

/// A name such as `AB12`. Rows and columns are counted from 0.
fn cell_name(row: u32, column: u32) -> String {
    let mut name = (row + 1).to_string();
    let mut rest = Some(column);
    while let Some(number) = rest {
        name.insert(0, char::from(b'A' + (number % 26) as u8));
        rest = (number / 26).checked_sub(1);
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_named_as_in_spreadsheets() {
        let names =
            [(0, 0), (1, 25), (11, 27), (0, 702)].map(|(row, column)| cell_name(row, column));
        assert_eq!(names, ["A1", "Z2", "AB12", "AAA1"]);
    }
}
