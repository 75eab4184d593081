//! Which texts are the same category: blanks around them, whole numbers with a decimal point, and
//! the spellings of true and false.

use std::collections::{BTreeMap, BTreeSet};

use crate::dataset::Column;

/// The spellings of false and true, in lower case.
const TRUTHS: [[&str; 2]; 6] = [
    ["false", "true"],
    ["no", "yes"],
    ["off", "on"],
    ["f", "t"],
    ["n", "y"],
    ["0", "1"],
];
/// Numbers with more characters may be different although they have the same f64.
const NUMBER_CHARS_MAX: usize = 15;

/// Finds the category that a text means.
#[derive(Clone, Debug, Default)]
pub struct Categories {
    by_name: BTreeMap<String, usize>,
    /// By [`canonical`] text. Of several such categories, the first one.
    by_canonical: BTreeMap<String, usize>,
    /// By [`number_bits`]. `None` if several categories are this number, such as `1.1` and `1.10`.
    by_number: BTreeMap<u64, Option<usize>>,
    /// The categories for false and true.
    by_truth: [Option<usize>; 2],
}

impl Categories {
    pub fn new<'a>(names: impl IntoIterator<Item = &'a String>) -> Categories {
        let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
        let has_truths = are_truth_values(&names);
        let mut categories = Categories::default();
        for (index, name) in names.into_iter().enumerate() {
            categories.by_name.insert(name.to_owned(), index);
            let text = lower_case_boolean(canonical(name)).to_owned();
            categories.by_canonical.entry(text).or_insert(index);
            if let Some(bits) = number_bits(name) {
                let same = categories.by_number.entry(bits);
                same.and_modify(|found| *found = None)
                    .or_insert(Some(index));
            }
            if let Some(value) = truth(name).filter(|_| has_truths) {
                categories.by_truth[usize::from(value)].get_or_insert(index);
            }
        }
        categories
    }

    /// The index of the category that a text means. A text that is the name of a category always
    /// means that one.
    pub fn find(&self, text: &str) -> Option<usize> {
        let by_canonical = || self.by_canonical.get(lower_case_boolean(canonical(text)));
        let by_name = self
            .by_name
            .get(text)
            .or_else(|| self.by_name.get(text.trim()));
        by_name
            .or_else(by_canonical)
            .copied()
            .or_else(|| self.by_truth[usize::from(truth(text)?)])
            .or_else(|| *self.by_number.get(&number_bits(text)?)?)
    }

    /// The usual spellings of all categories with their indices, for programs that can only compare
    /// texts.
    pub fn spellings(&self) -> BTreeMap<String, usize> {
        let mut texts: BTreeSet<String> = self.by_name.keys().cloned().collect();
        for text in TRUTHS.into_iter().flatten() {
            let capitalised = text[..1].to_uppercase() + &text[1..];
            texts.extend([text.to_owned(), text.to_uppercase(), capitalised]);
        }
        texts.extend(self.by_canonical.keys().cloned());
        let numbers: Vec<f64> = texts
            .iter()
            .filter_map(|text| number_bits(text))
            .map(f64::from_bits)
            .collect();
        texts.extend(
            numbers
                .iter()
                .flat_map(|x| [format!("{x}"), format!("{x:?}")]),
        );
        let with_blanks = |text: &String| {
            let blanks = [("", ""), (" ", ""), ("", " "), (" ", " ")];
            blanks.map(|(before, after)| format!("{before}{text}{after}"))
        };
        let texts = texts.iter().flat_map(with_blanks);
        let with_index = |text: String| self.find(&text).map(|index| (text, index));
        texts.filter_map(with_index).collect()
    }
}

/// A text without the blanks around it, and a whole number without its decimals: `4` for ` 4.0`.
pub fn canonical(text: &str) -> &str {
    let text = text.trim();
    let is_all = |text: &str, test: fn(u8) -> bool| !text.is_empty() && text.bytes().all(test);
    let Some((whole, decimals)) = text.split_once(['.', ',']) else {
        return text;
    };
    let digits = whole.strip_prefix('-').unwrap_or(whole);
    let is_whole = is_all(digits, |b| b.is_ascii_digit()) && is_all(decimals, |b| b == b'0');
    // 1,000 is a thousand.
    if is_whole && !text.ends_with(",000") {
        whole
    } else {
        text
    }
}

/// The truth value that a text is a spelling of: `true`, `t`, `yes`, `y`, `on`, `1` or their
/// opposites, in any case.
pub fn truth(text: &str) -> Option<bool> {
    let text = canonical(text);
    let position = |pair: &[&str; 2]| pair.iter().position(|one| one.eq_ignore_ascii_case(text));
    TRUTHS.iter().find_map(position).map(|index| index == 1)
}

/// Whether all values of a column are truth values, as texts or as the numbers 0 and 1.
pub fn has_truth_values(column: &Column) -> bool {
    column.distinct == Some(column.top.len() as u64)
        && !column.top.is_empty()
        && column.top.iter().all(|(value, _)| truth(value).is_some())
}

/// Adds up the counts of texts that mean the same. Each category is named by its most frequent
/// spelling, without blanks around it.
pub fn merge_spellings<'a>(
    counts: impl IntoIterator<Item = (&'a String, &'a u64)>,
) -> BTreeMap<String, u64> {
    let mut trimmed: BTreeMap<&str, u64> = BTreeMap::new();
    for (text, count) in counts {
        *trimmed.entry(text.trim()).or_default() += count;
    }
    let names: Vec<&str> = trimmed.keys().copied().collect();
    let has_truths = are_truth_values(&names);
    // Among codes such as 250.01, the codes 250.0 and 250.00 are different ones.
    let is_fraction = |name: &&str| number_bits(name).is_some() && canonical(name).contains('.');
    let has_fractions = names.iter().any(is_fraction);
    let mut by_meaning: BTreeMap<&str, (&str, u64)> = BTreeMap::new();
    for (name, count) in &trimmed {
        let meaning = match truth(name).filter(|_| has_truths) {
            Some(value) => TRUTHS[0][usize::from(value)],
            None if has_fractions => lower_case_boolean(name),
            None => lower_case_boolean(canonical(name)),
        };
        let (most_frequent, sum) = by_meaning.entry(meaning).or_insert((name, 0));
        if *count > trimmed[most_frequent] {
            *most_frequent = name;
        }
        *sum += count;
    }
    let merged = by_meaning.into_values();
    merged.map(|(name, sum)| (name.to_owned(), sum)).collect()
}

/// Whether those of the categories that look like truth values are some. They are not among other
/// codes, as `f` and `n` are in `b`, `f`, `n`, or `0` and `1` in `0`, `1`, `2`. But two words, such
/// as `yes` and `no`, may be beside others, such as `unknown`.
fn are_truth_values(names: &[&str]) -> bool {
    let has = |text: &str| {
        names
            .iter()
            .any(|name| name.trim().eq_ignore_ascii_case(text))
    };
    let is_truth = |name: &&str| name.trim().is_empty() || truth(name).is_some();
    let has_mixed_letters = (has("t") || has("f")) && (has("y") || has("n"));
    if names.iter().all(is_truth) {
        !has_mixed_letters
    } else {
        let words = &TRUTHS[..2];
        let is_word = |name: &str| {
            let mut all = words.iter().flatten();
            all.any(|word| name.trim().eq_ignore_ascii_case(word))
        };
        let has_word = |value: usize| words.iter().any(|pair| has(pair[value]));
        let are_words = names
            .iter()
            .all(|name| truth(name).is_none() || is_word(name));
        are_words && has_word(0) && has_word(1)
    }
}

/// `true` for `True`: these two words are truth values in any column.
fn lower_case_boolean(text: &str) -> &str {
    let mut words = TRUTHS[0].into_iter();
    let found = words.find(|word| word.eq_ignore_ascii_case(text));
    found.unwrap_or(text)
}

/// The bits of a short number without an exponent, such as `01234` or `0.50`.
fn number_bits(text: &str) -> Option<u64> {
    let text = text.trim();
    let is_plain = |b: u8| b.is_ascii_digit() || matches!(b, b'.' | b'-' | b'+');
    if text.len() > NUMBER_CHARS_MAX || !text.bytes().all(is_plain) {
        return None;
    }
    // Adding 0 turns -0 into 0.
    text.parse::<f64>().ok().map(|x| (x + 0.0).to_bits())
}
