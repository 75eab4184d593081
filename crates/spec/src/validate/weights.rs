//! Checks the column of `data.weight`.

use super::columns::Checker;
use crate::spec::{ColumnKind, DataSpec, Missing};
use crate::weights::checked;

const PATH: &str = "data.weight";

impl Checker<'_> {
    pub(super) fn check_weights(&mut self, data: &DataSpec) {
        let Some(column) = data.weight.as_ref().and_then(|name| self.find(PATH, name)) else {
            return;
        };
        let mut ends = column.min.into_iter().chain(column.max);
        let problem = if column.kind != ColumnKind::Numeric {
            "has values that are not numbers".to_owned()
        } else if let Some(row) = column.first_null.filter(|_| data.missing != Missing::Drop) {
            format!(
                "is empty in row {row}: fill it in, or set data.missing: drop to leave such rows out"
            )
        } else if let Some(row) = column.first_infinite {
            format!("has a number that is not finite in row {row}")
        } else if let Some(problem) = ends.find_map(|weight| checked(weight).err()) {
            format!("has a wrong value: {problem}")
        } else {
            return;
        };
        self.push(PATH, format!("column {:?} {problem}", column.name));
    }
}
