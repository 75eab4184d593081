//! Recognises classes such as `a|b` that look like several labels in one cell.

use std::collections::{BTreeMap, BTreeSet};

use crate::excerpt;

/// A note if some of these classes of the column `label` look like several labels.
pub fn several_labels<'a>(
    label: &str,
    classes: impl IntoIterator<Item = &'a str>,
) -> Option<String> {
    let classes: BTreeSet<&str> = classes.into_iter().map(str::trim).collect();
    let joined_by = |separator: char| {
        let mut uses: BTreeMap<&str, u64> = BTreeMap::new();
        for part in classes.iter().flat_map(|class| parts(class, separator)) {
            *uses.entry(part).or_default() += 1;
        }
        classes.iter().copied().find(|class| {
            let parts = parts(class, separator);
            parts.len() > 1
                && match separator {
                    '|' | ';' => true,
                    ',' if class.starts_with('[')
                        && class.ends_with(']')
                        && class.contains(['"', '\'']) =>
                    {
                        true
                    }
                    // These are common within one name: `very good`, `Paris, Texas`, `n/a`.
                    ' ' => parts.iter().all(|part| classes.contains(part)),
                    _ => parts.iter().all(|part| uses[part] > 1),
                }
        })
    };

    let example = ['|', ';', ',', '+', '/', '&', ' ']
        .into_iter()
        .find_map(joined_by)?;
    Some(format!(
        "values of {label:?} such as {:?} look like several labels, but each combination becomes a class of its own. To predict the labels separately, make a column and a model for each",
        excerpt(example)
    ))
}

fn parts(class: &str, separator: char) -> BTreeSet<&str> {
    // Ranges such as `(0, 10]` are one class.
    let is_range = class.starts_with('(') || (class.starts_with('[') && class.ends_with(')'));
    let parts = class
        .split(|c| c == separator && !is_range)
        .map(|part| part.trim_matches([' ', '[', ']', '{', '}', '"', '\'']));
    parts.filter(|part| !part.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_combinations_of_labels_get_a_note() {
        for (classes, example) in [
            (&["a", "a|b"][..], Some("a|b")),
            (&["x; y", "z"], Some("x; y")),
            (&["drama", "comedy", "comedy, drama"], Some("comedy, drama")),
            (&["cat", "dog", "cat dog"], Some("cat dog")),
            (&["['a']", "['b', 'c']"], Some("['b', 'c']")),
            (&["good", "very good", "bad", "very bad"], None),
            (&["Paris, Texas", "Paris, France"], None),
            (&["A+", "A", "n/a", "R&D", "|"], None),
            (&["(0, 1]", "(1, 2]", "(2, 3]"], None),
        ] {
            let found = several_labels("y", classes.iter().copied());
            let found = found.as_deref().and_then(|note| note.split('"').nth(3));
            assert_eq!(found, example, "{classes:?}");
        }
    }
}
