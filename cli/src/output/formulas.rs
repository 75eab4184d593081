//! Texts in a CSV file that a spreadsheet would compute.

use std::path::Path;

use bonfire_client::text;
use bonfire_data::{Cell, Table};
use bonfire_domain::cells::is_formula;

/// Counts the formulas in the blocks of one file, and may escape them.
pub struct Formulas {
    is_csv: bool,
    escapes: bool,
    count: u64,
    first_column: Option<String>,
}

impl Formulas {
    pub fn new(is_csv: bool, escapes: bool) -> Formulas {
        Formulas {
            is_csv,
            escapes,
            count: 0,
            first_column: None,
        }
    }

    /// For a file whose extension decides its format.
    pub fn of_file(file: Option<&Path>, escapes: bool) -> Formulas {
        Formulas::new(
            file.and_then(Path::extension)
                .is_some_and(|end| end.eq_ignore_ascii_case("csv")),
            escapes,
        )
    }

    pub fn check(&mut self, block: &mut Table) {
        if !self.is_csv {
            return;
        }
        // Each block has the names of the columns, but only those of the first block are written.
        let is_header_new = self.count == 0;
        for (name, cells) in block {
            let before = self.count;
            for cell in cells {
                if let Cell::Text(text) = cell {
                    self.check_text(text);
                }
            }
            if is_header_new {
                self.check_text(name);
            }
            if before == 0 && self.count > 0 {
                self.first_column = Some(text::cut(&text::visible(name), 60));
            }
        }
    }

    fn check_text(&mut self, text: &mut String) {
        if is_formula(text) {
            self.count += 1;
            if self.escapes {
                text.insert(0, '\'');
            }
        }
    }

    /// Says how many formulas there are, if there are any.
    pub fn found(&self) -> Option<String> {
        let cells = text::count(self.count, "cell");
        let column = self.first_column.as_ref()?;
        Some(format!(
            "a spreadsheet would compute the formula in {cells}, first in the column {column}"
        ))
    }

    /// For commands whose files keep their values by default.
    pub fn warn_unless_escaped(&self) {
        if let Some(found) = self.found().filter(|_| !self.escapes) {
            super::warn(&format!(
                "{found}: add --escape-formulas before you open the file there"
            ));
        }
    }
}
