//! Decides which cells of the first row are column names, and which columns are kept.

use std::collections::HashSet;

use bonfire_spec::excerpt;

use super::dialect::common_width;
use super::first_row::{FirstRow, FirstRowKind};
use crate::notice::Notice;
use crate::nulls::NullValues;
use crate::source::import_log::ImportLog;

/// The column names of a file.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Header {
    /// For each column of the file, its name. `None` if it is not imported.
    pub names: Vec<Option<String>>,
    /// Whether the first row contains the names.
    pub is_present: bool,
    pub notices: Vec<Notice>,
}

impl Header {
    /// - `rows`: the first rows of the file, including the header if there is one.
    /// - `given`: the user's choice whether there is a header.
    /// - `is_named`: whether the user names a column. It is then imported even if it looks like a
    ///   row index.
    pub fn detect(
        rows: &[Vec<String>],
        given: Option<bool>,
        nulls: &NullValues,
        is_named: impl Fn(&str) -> bool,
    ) -> Header {
        let Some((first, below)) = rows.split_first() else {
            return Header::default();
        };

        let mut notices = Vec::new();
        let rows_of = |width: usize| below.iter().filter(|row| row.len() == width).count();
        let width = match common_width(below) {
            // The first two rows agree, so the rows that differ are the exception, however many
            // they are.
            _ if below.first().is_some_and(|row| row.len() == first.len()) => first.len(),
            common if rows_of(common) > rows_of(first.len()) => common,
            _ => first.len(),
        };

        let content = match given {
            Some(true) => FirstRowKind::Names,
            Some(false) => FirstRowKind::Data,
            None => FirstRow::new(first, below, nulls).content(width, &is_named),
        };
        let is_present = content != FirstRowKind::Data;
        let shown: Vec<_> = first.iter().take(3).map(|cell| excerpt(cell)).collect();
        let shown = shown.join(", ");
        if content == FirstRowKind::ProbablyNames {
            notices.push(Notice::source(format!(
                "the first row ({shown}, ...) is read as column names. If it is data, set data.header: false (with init or dataset add: --header false)"
            )));
        }

        let is_empty = |column: usize| {
            let cells = below.iter().filter_map(|row| row.get(column));
            cells.into_iter().all(|cell| cell.trim().is_empty())
        };
        if !is_present {
            if given.is_none() {
                notices.push(Notice::source(format!(
                    "no header: the first row ({shown}, ...) looks like data, so the columns are named 0 to {}. If it is the header, set data.header: true (with init or dataset add: --header true)",
                    width.saturating_sub(1)
                )));
            }
            // A delimiter at the end of each row does not begin a column.
            let is_column = |i: usize| {
                let has_first = first.get(i).is_some_and(|cell| !cell.trim().is_empty());
                i + 1 < width || width < 2 || has_first || !is_empty(i) || is_named(&i.to_string())
            };
            let name = |i: usize| is_column(i).then(|| i.to_string());
            let names = (0..width).map(name).collect();
            return Header {
                names,
                is_present,
                notices,
            };
        }

        let mut names: Vec<&str> = first.iter().map(|name| name.trim()).collect();
        if names.len() + 1 == width && !is_empty(width - 1) {
            names.insert(0, ""); // R leaves out the name of the row names
        }

        names.resize(width.max(names.len()), "");
        let count = names.len();
        let column = |(i, name): (usize, &str)| {
            let is_index = i == 0 && count > 1 && (name.is_empty() || name == "Unnamed: 0");
            if is_index && !is_named(name) && !is_named("Unnamed: 0") {
                notices.push(Notice::source(
                    "the first column has no name and is left out: it is the row index that pandas and R write",
                ));
                return None;
            }
            match name {
                "" if is_empty(i) => None,
                "" => Some(format!("Unnamed: {i}")),
                name => Some(name.to_owned()),
            }
        };

        let unnamed = (1..count).find(|i| names[*i].is_empty() && !is_empty(*i));
        let names = names.into_iter().enumerate().map(column).collect();
        notices.extend(unnamed.map(|i| {
            Notice::source(format!(
                "the header ({shown}, ...) has no name for column {}, so it is called \"Unnamed: {i}\". If this row is a title, set data.skip (with init or dataset add: --skip) to the number of lines above the header",
                i + 1
            ))
        }));

        Header {
            names,
            is_present,
            notices,
        }
    }
}

/// Makes names unique: a second `a` becomes `a.1`, as in pandas.
pub(super) fn make_unique(names: Vec<String>, log: &ImportLog) -> Vec<String> {
    let existing: HashSet<String> = names.iter().cloned().collect();
    let mut seen: HashSet<String> = HashSet::new();
    let mut rename = |name: String| {
        if seen.insert(name.clone()) {
            return name;
        }
        let mut free = (1..)
            .map(|i| format!("{name}.{i}"))
            .filter(|new| !existing.contains(new) && !seen.contains(new));
        let new = free.next().unwrap_or_default();
        log.note(Notice::source(format!(
            "the column name {:?} is repeated; this column is called {:?}",
            excerpt(&name),
            excerpt(&new)
        )));
        seen.insert(new.clone());
        new
    };
    names.into_iter().map(&mut rename).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the column names for rows divided by `;` and values divided by `,`. A column that
    /// is not imported is `-`.
    #[track_caller]
    fn check(rows: &str, given: Option<bool>, expected: &str, is_present: bool) {
        let rows: Vec<Vec<String>> = rows
            .split(';')
            .map(|row| row.split(',').map(str::to_owned).collect())
            .collect();
        let found = Header::detect(&rows, given, &NullValues::default(), |_| false);
        let names: Vec<&str> = found
            .names
            .iter()
            .map(|n| n.as_deref().unwrap_or("-"))
            .collect();
        assert_eq!(
            (names.join(" ").as_str(), found.is_present),
            (expected, is_present),
            "{rows:?}"
        );
    }

    #[test]
    fn header_is_distinguished_from_data() {
        check("a,b;1,2", None, "a b", true);
        check("5.1,3.5,setosa;4.9,3.0,setosa", None, "0 1 2", false);
        check("0,1,2;0.5,0.1,1.0", None, "0 1 2", true);
        check("2023,2024;5,6", None, "2023 2024", true);
        check("10,20;5,6", None, "0 1", false);
        check("10,20;5,6", Some(true), "10 20", true);
        check("a,b;c,d", Some(false), "0 1", false);
        check("id,10,20;1,5,6", None, "id 10 20", true);
        check(
            "city,2024-01-01,2024-02-01;ulm,5,6",
            None,
            "city 2024-01-01 2024-02-01",
            true,
        );
        check("2024-01-01,5;2024-01-02,6", None, "0 1", false);
        check("0;7;9", None, "0", true);
        check("5;7;9", None, "0", false);
        check("a,b", None, "a b", true);
    }

    #[test]
    fn columns_without_a_name_are_named_or_left_out() {
        check(",x,city;0,1.5,Bonn;1,2.5,Ulm", None, "- x city", true);
        check("Unnamed: 0,x;0,1.5", None, "- x", true);
        check("x,y;a,1,2;b,3,4", None, "- x y", true);
        check("x,y,;1,2,;3,4,", None, "x y -", true);
        check("x,y;1,2,;3,4,", None, "x y -", true);
        check("x,,y;1,2,3", None, "x Unnamed: 1 y", true);
        check("x,;1,2", None, "x Unnamed: 1", true);
    }
}
