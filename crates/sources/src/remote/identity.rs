//! Decides whether a position in a database is still valid: it only is for the server and the table
//! at which it was taken.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{FetchOptions, Position, Remote};

/// What the rows of a database were read from. The texts are only compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub server: String,
    /// The table, or the tables of a query. Changes when one is created again.
    pub table: String,
    /// Like `table`, for each partition by its name. Partitions may come and go.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub partitions: BTreeMap<String, String>,
    /// Names and types.
    pub columns: Vec<String>,
}

impl Identity {
    /// Describes how it differs from an earlier one, if it does.
    fn change_since(&self, earlier: &Identity) -> Option<&'static str> {
        let is_rebuilt = |(name, id): (&String, &String)| {
            earlier.partitions.get(name).is_some_and(|old| old != id)
        };
        if self.server != earlier.server {
            Some("the database is on another server, or was restored")
        } else if self.columns != earlier.columns {
            Some("columns or their types have changed")
        } else if self.table != earlier.table {
            Some("the table was rebuilt or restored")
        } else if self.partitions.iter().any(is_rebuilt) {
            Some("a partition of the table was rebuilt")
        } else {
            None
        }
    }
}

impl Remote {
    /// The position at which an update continues. `None`: it reads all rows; a note says why, if
    /// there was a position.
    ///
    /// - `found`: the identity of the source now. A position that was stored without one is valid
    ///   for any.
    /// - `objection`: another reason why the position is not valid any more.
    pub(super) fn valid_position<'a>(
        &self,
        options: &'a FetchOptions,
        found: &Identity,
        objection: Option<&str>,
    ) -> Option<&'a Position> {
        let position = options.since.as_ref()?;
        let earlier = options.identity.as_ref();
        let change = earlier.and_then(|earlier| found.change_since(earlier));
        let Some(reason) = change.or(objection) else {
            return Some(position);
        };
        let text = format!("{reason}, so all rows are read again");
        self.note(&text, options.reporter);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_may_come_and_go_but_not_be_rebuilt() {
        let identity = |partitions: &[(&str, &str)]| Identity {
            partitions: (partitions.iter())
                .map(|(name, id)| ((*name).to_owned(), (*id).to_owned()))
                .collect(),
            ..Identity::default()
        };
        let earlier = identity(&[("may", "1"), ("june", "2")]);
        let later = identity(&[("june", "2"), ("july", "3")]);
        assert_eq!(later.change_since(&earlier), None);
        let rebuilt = identity(&[("may", "1"), ("june", "4")]);
        assert!(rebuilt.change_since(&earlier).is_some());
    }
}
