//! Assumptions about a source, shown to the user so that they can be corrected.

use std::fmt;

use bonfire_spec::excerpt;

/// An assumption, with an example and the setting to change it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// `None` for the whole source.
    pub column: Option<String>,
    pub text: String,
}

impl Notice {
    pub(crate) fn source(text: impl Into<String>) -> Notice {
        let text = text.into();
        Notice { column: None, text }
    }

    pub(crate) fn column(name: &str, text: impl Into<String>) -> Notice {
        let column = Some(name.to_owned());
        let text = text.into();
        Notice { column, text }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.column {
            Some(column) => write!(f, "column {:?}: {}", excerpt(column), self.text),
            None => write!(f, "{}", self.text),
        }
    }
}
