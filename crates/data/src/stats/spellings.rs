//! Finds categories that differ only in letter case, or in their form of Unicode.

use std::collections::BTreeMap;

use bonfire_spec::excerpt;
use bonfire_spec::meaning::merge_spellings;
use unicode_normalization::UnicodeNormalization;

const EXAMPLES_MAX: usize = 3;

pub(super) fn note<'a>(counts: impl IntoIterator<Item = (&'a String, &'a u64)>) -> Option<String> {
    // Spellings such as `True` and `true` are one category already.
    let categories = merge_spellings(counts);
    let mut firsts = BTreeMap::<String, &str>::new();
    let pairs = categories.keys().map(String::as_str).filter_map(|name| {
        let first = *firsts
            .entry(name.to_lowercase().nfc().collect())
            .or_insert(name);
        (first != name).then(|| {
            if first.nfc().eq(name.nfc()) {
                format!("{:?} in two forms of Unicode", excerpt(name))
            } else {
                format!("{:?} and {:?}", excerpt(first), excerpt(name))
            }
        })
    });
    let examples = pairs.take(EXAMPLES_MAX).collect::<Vec<_>>().join("; ");
    (!examples.is_empty()).then(|| format!("similar spellings are separate categories, such as {examples}. If they mean the same, spell them alike"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_and_form_are_noted_but_no_other_difference() {
        let note_on = |names: &[&str]| {
            note(
                &names
                    .iter()
                    .map(|name| ((*name).to_owned(), 1))
                    .collect::<BTreeMap<_, _>>(),
            )
        };
        let text = note_on(&["Bonn", "Ko\u{308}ln", "BONN", "Köln"]).unwrap_or_default();
        assert!(
            text.contains(r#""BONN" and "Bonn"; "Köln" in two forms"#),
            "{text}"
        );
        assert_eq!(note_on(&["Koln", "Köln"]), None);
        assert_eq!(note_on(&["True", "true", "False"]), None);
    }
}
