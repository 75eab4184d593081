//! Suggests similar words for typos.

/// The most similar candidate, if at most a third of the letters differ. If several are equally
/// similar, the first.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let length = word.chars().count();
    if length > WORD_CHARS_MAX {
        return None;
    }
    let allowed = (length / 3).clamp(1, 3);
    let word = word.to_lowercase();
    let candidates = candidates
        .into_iter()
        .filter(|other| other.chars().count().abs_diff(length) <= allowed);
    let distance = |other: &str| strsim::osa_distance(&word, &other.to_lowercase());
    let similar = candidates
        .map(|other| (distance(other), other))
        .filter(|(distance, _)| *distance <= allowed);
    let nearest = similar.min_by_key(|(distance, _)| *distance);
    nearest.map(|(_, other)| other)
}

/// `; did you mean X?`, or an empty text.
pub(super) fn hint<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> String {
    nearest(word, candidates).map_or_else(String::new, |found| format!("; did you mean {found}?"))
}

/// Longer words are not compared.
const WORD_CHARS_MAX: usize = 64;

/// Joins words: `a`, `a and b`, `a, b and c`.
pub(super) fn join_words(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [word] => (*word).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(word: &str, expected: Option<&str>) {
        let candidates = [
            "label", "split", "batch", "shuffle", "lr", "learning", "eps",
        ];
        assert_eq!(nearest(word, candidates), expected, "{word}");
    }

    #[test]
    fn typos_are_found_and_other_words_are_not() {
        check("lable", Some("label"));
        check("Batch", Some("batch"));
        check("shufle", Some("shuffle"));
        check("rl", Some("lr"));
        check("split", Some("split"));
        check("batches", Some("batch"));
        check("colour", None);
        check("", None);
        check(&"l".repeat(10_000), None);
    }
}
