//! Texts that mean a missing value.

/// Texts that pandas reads as missing in any column of a CSV file, and `\N` of MySQL and
/// PostgreSQL.
pub(crate) const ALWAYS_NULL: [&str; 19] = [
    "#N/A", "#N/A N/A", "#NA", "-1.#IND", "-1.#QNAN", "-NaN", "-nan", "1.#IND", "1.#QNAN", "<NA>",
    "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null", "\\N",
];
/// Texts that mean a missing value only in numeric and date columns. In other columns they are
/// ordinary texts.
const NULL_IN_NUMERIC_COLUMNS: [&str; 31] = [
    "-", "--", "–", "—", "?", ".", "...", "…", "*", "na", "none", "Null", "NAN", "NaT", "nil",
    "N.A.", "n.a.", "(null)", "[null]", "[NULL]", "missing", "Missing", "unknown", "Unknown",
    "#DIV/0!", "#NULL!", "#NUM!", "#REF!", "#VALUE!", "#NAME?", "(blank)",
];

/// Which texts are missing values. An empty text always is.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NullValues(Option<Vec<String>>);

/// Whether a text means a missing value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// In any column.
    Always,
    /// Only in numeric and date columns.
    InNumericColumns,
    No,
}

impl NullValues {
    /// - `texts`: the user's list, or `None` for the usual texts.
    pub fn new(texts: Option<Vec<String>>) -> NullValues {
        NullValues(texts)
    }

    pub fn classify(&self, text: &str) -> Missing {
        let text = text.trim();
        if text.is_empty() {
            return Missing::Always;
        }
        match &self.0 {
            Some(texts) if texts.iter().any(|null| null == text) => Missing::Always,
            Some(_) => Missing::No,
            // Speed: all usual texts are short, and most cells are numbers.
            None if text.len() > 9 => Missing::No,
            None if text.as_bytes()[0].is_ascii_digit() && !text.contains('#') => Missing::No,
            None if ALWAYS_NULL.contains(&text) => Missing::Always,
            None if NULL_IN_NUMERIC_COLUMNS.contains(&text) => Missing::InNumericColumns,
            None => Missing::No,
        }
    }

    /// The texts that mean a missing value in any column, beside the empty one.
    pub fn texts(&self) -> Vec<String> {
        let usual = || ALWAYS_NULL.map(str::to_owned).to_vec();
        self.0.clone().unwrap_or_else(usual)
    }

    /// Whether a text is one of the user's texts for missing values.
    pub fn has_text(&self, text: &str) -> bool {
        let mut texts = self.0.iter().flatten();
        texts.any(|null| null == text.trim())
    }

    /// Whether a number is one of the user's texts for missing values, such as -999.
    pub fn has_number(&self, x: f64) -> bool {
        let texts = self.0.iter().flatten();
        texts
            .filter_map(|text| text.parse::<f64>().ok())
            .any(|null| null == x)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(nulls: &NullValues, text: &str, expected: Missing) {
        assert_eq!(nulls.classify(text), expected, "{text:?}");
    }

    #[test]
    fn usual_texts_are_missing_values() {
        let usual = NullValues::default();
        for text in ALWAYS_NULL.iter().chain(&["", "  ", " NA "]) {
            check(&usual, text, Missing::Always);
        }
        for text in NULL_IN_NUMERIC_COLUMNS {
            check(&usual, text, Missing::InNumericColumns);
        }
        for text in ["0", "-1", "Nana", "NULLS", "1234567", "a rather long text"] {
            check(&usual, text, Missing::No);
        }
    }

    #[test]
    fn custom_texts_replace_the_usual_ones() {
        let custom = NullValues::new(Some(vec!["-999".into(), "unknown".into()]));
        check(&custom, "unknown", Missing::Always);
        check(&custom, "-999", Missing::Always);
        check(&custom, "", Missing::Always);
        check(&custom, "NA", Missing::No);
        assert!(custom.has_text("unknown"));
        assert!(!custom.has_text("NA"));
        assert!(custom.has_number(-999.0));
        assert!(!custom.has_number(999.0));
        assert!(!NullValues::default().has_number(0.0));
    }
}
