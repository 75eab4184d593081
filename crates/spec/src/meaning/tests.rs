//! Tests which values mean the same, and when there are notes.

use std::collections::BTreeMap;

use super::*;

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

#[track_caller]
fn check_find(names: &[&str], texts: &[&str], expected: Option<&str>) {
    let categories = Categories::new(&strings(names));
    for text in texts {
        let found = categories.find(text).map(|index| names[index]);
        assert_eq!(found, expected, "{text:?} in {names:?}");
    }
}

#[test]
fn blanks_and_decimals_do_not_change_a_category() {
    check_find(
        &[" State", " Private"],
        &["State", "State\t"],
        Some(" State"),
    );
    check_find(&["4", "6"], &["4.0", " 4.00", "4,0", "+4"], Some("4"));
    check_find(&["4.0", "-6.0"], &["-6"], Some("-6.0"));
    check_find(&["01234", "0.50"], &["1234", "1234.0"], Some("01234"));
    check_find(&["01234", "0.50"], &["0.5"], Some("0.50"));
    check_find(&["1", "100", "a"], &["1,000", "1e2", "1.5", "A"], None);
    check_find(&["007", "07"], &["7"], None);
    check_find(&["9007199254740992"], &["9007199254740993"], None);
}

#[test]
fn each_name_means_its_own_category() {
    let names = ["4", "4.0", "04", " 4", "true", "True", "yes", "1"];
    for name in names {
        check_find(&names, &[name], Some(name));
    }
}

#[test]
fn truth_values_have_many_spellings() {
    let yes = ["true", "TRUE", "t", "Yes", "y", "on", "1", "1.0", " True"];
    let no = ["false", "False", "F", "no", "N", "off", "0", "0.0"];
    for names in [["f", "t"], ["False", "True"], ["0", "1"], ["N", "Y"]] {
        check_find(&["", names[0], names[1]], &yes, Some(names[1]));
        check_find(&names, &no, Some(names[0]));
    }
    check_find(&["no", "unknown", "yes"], &yes, Some("yes"));
    check_find(&["True", "other"], &["true"], Some("True"));
}

#[test]
fn codes_are_no_truth_values() {
    check_find(&["F", "M"], &["false", "0", "n"], None);
    check_find(&["0", "1", "2"], &["true", "no"], None);
    check_find(&["de", "no"], &["false", "0"], None);
    check_find(&["f", "n", "y"], &["t", "1"], None);
}

#[test]
fn spellings_are_listed() {
    let spellings = Categories::new(&strings(&["f", "t"])).spellings();
    assert_eq!(["True", " 1.0", "no"].map(|s| spellings[s]), [1, 1, 0]);
    let spellings = Categories::new(&strings(&[" a", "4"])).spellings();
    assert_eq!(["a", " a", "4.0"].map(|s| spellings[s]), [0, 0, 1]);
    assert!(!spellings.contains_key("true"));
}

#[track_caller]
fn check_merge(texts: &[&str], expected: &[(&str, u64)]) {
    let mut counts = BTreeMap::new();
    for text in strings(texts) {
        *counts.entry(text).or_default() += 1;
    }
    let merged = merge_spellings(&counts);
    let found: Vec<_> = merged.iter().map(|(n, c)| (n.as_str(), *c)).collect();
    assert_eq!(found, expected);
    // Training finds each text in the category that has counted it.
    let categories = Categories::new(merged.keys());
    for (index, (name, count)) in expected.iter().enumerate() {
        let same = texts.iter().filter(|t| categories.find(t) == Some(index));
        assert_eq!(same.count() as u64, *count, "{name}");
    }
}

#[test]
fn training_merges_spellings() {
    check_merge(&[" a", "a ", " b"], &[("a", 2), ("b", 1)]);
    check_merge(&["4", "4.0", "4.0", "x"], &[("4.0", 3), ("x", 1)]);
    check_merge(&["True", "True", "1", "f", "no"], &[("True", 3), ("f", 2)]);
    check_merge(&["f", "n", "y"], &[("f", 1), ("n", 1), ("y", 1)]);
    check_merge(
        &["no", "true", "x", "yes"],
        &[("no", 1), ("true", 2), ("x", 1)],
    );
    check_merge(&["07", "7"], &[("07", 1), ("7", 1)]);
    let codes = [("250", 1), ("250.0", 1), ("250.01", 1)];
    check_merge(&["250", " 250.0", "250.01"], &codes);
}

const DAY: f64 = 86_400.0;

#[test]
fn dates_may_have_any_unit() {
    let units = [1.0, DAY, DAY * 1e3, DAY * 1e6, DAY * 1e9];
    // Recent times, dates of birth, and dates that end with 9999-12-31.
    for (first, last, day) in [
        (18_700.25, 19_000.5, 19_192.0),
        (18_700.0, 19_000.0, 12_000.0),
        (-9_001.0, 12_001.0, -3_001.0),
        (18_700.0, 2_932_896.0, 19_192.0),
    ] {
        for own in [DAY, DAY * 1e3] {
            let accepted = Accepted::new("at", 0.0, Some((first * own, last * own)));
            assert_eq!(accepted.date(day * DAY), day * own);
            // Seconds are also milliseconds in the first weeks of 1970.
            let is_clear = |unit: &f64| first > 0.0 || *unit < 2.0 || *unit >= own;
            for unit in units.into_iter().filter(is_clear) {
                let (meant, other_unit) = accepted.number(day * unit);
                assert_eq!(meant, day * own, "{accepted:?} {unit}");
                assert_eq!(other_unit.is_none(), unit == own);
            }
            for x in [first * own, last * own, 0.0] {
                assert_eq!(accepted.number(x), (x, None));
            }
        }
    }
    let days = Accepted::new("at", 0.0, Some((18_700.0, 19_000.0)));
    assert_eq!(days.date(19_192.0 * DAY), 19_192.0);
}

#[test]
fn quantities_are_never_converted() {
    for range in [(0.0, 100.0), (1e4, 2e4), (0.0, 1.728e9), (2e5, 2e9)] {
        let accepted = Accepted::new("x", 0.0, Some(range));
        for x in [19_000.0, 1.6e9, 1.6e12] {
            assert_eq!(accepted.number(x), (x, None), "{range:?}");
        }
    }
}

#[track_caller]
fn check_notes(missing_before: f64, values: &[(&str, u64)], expected: &[&str]) {
    let accepted = Accepted::new("x", missing_before, Some((10.0, 20.0)));
    let mut tally = Tally::default();
    for (text, rows) in values {
        match text.parse() {
            Ok(x) => _ = tally.add_number(x, &accepted, 3.0, *rows),
            Err(_) if text.is_empty() => tally.add_missing(*rows),
            Err(_) => tally.add_category(text, *text == "known", *rows),
        }
    }
    let with_column = |note: &&str| format!("column \"x\": {note}");
    let expected: Vec<String> = expected.iter().map(with_column).collect();
    assert_eq!(tally.notes(&accepted), expected);
}

#[test]
fn unknown_far_and_missing_values_are_noted() {
    let note = "unknown to the model in 5 of 100 rows, such as \"new\"";
    check_notes(0.0, &[("known", 95), ("new", 5)], &[note]);
    let note =
        "far outside the range of the training data (10 to 20) in 6 of 10 rows, such as 0.015";
    check_notes(0.0, &[("15", 4), ("0.015", 6)], &[note]);
    let note = "missing in 50 of 100 rows, but in 10.0 % of the training rows";
    check_notes(0.1, &[("15", 50), ("", 50)], &[note]);
    let note = "missing in 1 of 60 rows, but in 0.0 % of the training rows";
    check_notes(0.0, &[("15", 59), ("", 1)], &[note]);
}

#[test]
fn ordinary_values_are_not_noted() {
    check_notes(0.0, &[], &[]);
    check_notes(0.0, &[("known", 95)], &[]);
    check_notes(0.01, &[("22", 90), ("1000", 5), ("", 5)], &[]);
    check_notes(0.3, &[("", 1)], &[]);
    check_notes(0.9, &[("15", 9), ("", 91)], &[]);
}

#[test]
fn messages_show_only_the_beginning_of_a_value() {
    assert_eq!(beginning("short"), "short");
    assert_eq!(beginning(&"ä".repeat(1_000)), "ä".repeat(40) + "...");
}
