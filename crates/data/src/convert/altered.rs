//! Tells the user of a program which columns do not reach it as the source has them.

use bonfire_spec::excerpt;
use bonfire_spec::spec::ColumnKind;
use bonfire_spec::text::list_first;
use itertools::Itertools;

use crate::arrow::array::Array;
use crate::arrow::datatypes::DataType;
use crate::source::RawColumn;

/// Maximum number of columns that are named for each conversion.
const NAMED_MAX: usize = 100;

/// The types that the values of a column have in the source.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SourceTypes {
    has_other_than_floats: bool,
    has_other_than_texts: bool,
}

impl SourceTypes {
    pub fn add(&mut self, column: &RawColumn) {
        let (are_floats, are_texts) = match column {
            RawColumn::Cells(cells) => (cells.null_count() == cells.len(), true),
            RawColumn::Json(values) => (
                values.iter().all(|v| v.is_f64() || v.is_null()),
                values.iter().all(|v| v.is_string() || v.is_null()),
            ),
            RawColumn::Array(array) => match array.data_type() {
                DataType::Dictionary(_, values) => (false, values.is_string()),
                other => (*other == DataType::Float64, other.is_string()),
            },
        };
        self.has_other_than_floats |= !are_floats;
        self.has_other_than_texts |= !are_texts;
    }

    /// Whether storing the values as this kind changes them.
    pub fn are_altered_as(self, kind: ColumnKind) -> bool {
        match kind {
            ColumnKind::Numeric => self.has_other_than_floats,
            ColumnKind::Categorical | ColumnKind::Text => self.has_other_than_texts,
            ColumnKind::Image => true,
        }
    }
}

/// The note for a program that gets these columns converted. `None` if there are none.
pub fn conversion_note(columns: &[(&str, ColumnKind)]) -> Option<String> {
    let conversions: [(&[ColumnKind], &str); 3] = [
        (&[ColumnKind::Numeric], "64-bit floats"),
        (&[ColumnKind::Categorical, ColumnKind::Text], "text"),
        (&[ColumnKind::Image], "raw bytes (of uint8 or float32)"),
    ];
    let describe = |(kinds, result): (&[ColumnKind], &str)| {
        let own = columns.iter().filter(|(_, kind)| kinds.contains(kind));
        let named: Vec<String> = own
            .map(|(name, _)| format!("{:?}", excerpt(name)))
            .collect();
        (!named.is_empty()).then(|| format!("{} as {result}", list_first(named.iter(), NAMED_MAX)))
    };
    let parts = conversions.into_iter().filter_map(describe).join("; ");
    (!parts.is_empty()).then(|| {
        format!(
            "the program gets converted columns: {parts}. For unchanged files, use data.files instead of data.dataset"
        )
    })
}
