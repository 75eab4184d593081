//! Patterns with `*`, `?` and `[...]`, for file and column names. The crate `glob` refuses `a**`
//! and a `[` without its end, and `globset` gives braces a meaning. Column names have all these.

use std::collections::BTreeSet;

/// A list of column names and patterns. A name matches itself, whatever characters it has.
pub struct Patterns<'a> {
    names: BTreeSet<&'a str>,
    patterns: Vec<&'a str>,
}

impl<'a> Patterns<'a> {
    pub fn new(list: &'a [String]) -> Patterns<'a> {
        let texts = || list.iter().map(String::as_str);
        Patterns {
            names: texts().collect(),
            patterns: texts().filter(|text| is_pattern(text)).collect(),
        }
    }

    pub fn matches(&self, name: &str) -> bool {
        self.names.contains(name) || self.patterns.iter().any(|pattern| matches(pattern, name))
    }
}

/// The positions of the patterns that match none of `names`.
pub fn unmatched<'a>(patterns: &[String], names: impl Iterator<Item = &'a str>) -> Vec<usize> {
    let names: BTreeSet<&str> = names.collect();
    let is_unmatched = |text: &str| {
        let is_matched = is_pattern(text) && names.iter().any(|name| matches(text, name));
        !(is_matched || names.contains(text))
    };
    let patterns = patterns.iter().enumerate();
    let unmatched = patterns.filter(|(_, text)| is_unmatched(text));
    unmatched.map(|(i, _)| i).collect()
}

/// Whether `name` matches `pattern`: `*` any characters, `?` one, `[abc]` or `[a-z]` one of a set,
/// `[!a]` one that is not in it.
///
/// A `[` without `]` matches itself. A pattern also matches itself. Takes at most quadratic time.
pub fn matches(pattern: &str, name: &str) -> bool {
    if pattern == name {
        return true; // a name with brackets, such as `Weight [kg]`
    }
    let pattern: Vec<char> = pattern.chars().collect();
    let name: Vec<char> = name.chars().collect();
    let mut p = 0;
    let mut n = 0;
    // Where to continue after a mismatch: after the last star, which then matches one more
    // character of the name.
    let mut star: Option<(usize, usize)> = None;
    while n < name.len() {
        if pattern.get(p) == Some(&'*') {
            star = Some((p + 1, n));
            p += 1;
        } else if let Some(used) = match_first(&pattern[p..], name[n]) {
            p += used;
            n += 1;
        } else if let Some((after, taken)) = star {
            p = after;
            n = taken + 1;
            star = Some((after, taken + 1));
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|c| *c == '*')
}

/// Length of the first element of the pattern, if it matches `c`.
fn match_first(pattern: &[char], c: char) -> Option<usize> {
    match *pattern.first()? {
        '?' => Some(1),
        '[' => match parse_set(pattern) {
            Some((members, used)) => contains(members, c).then_some(used),
            None => (c == '[').then_some(1),
        },
        other => (other == c).then_some(1),
    }
}

/// The content of a set, and its length with brackets. A `]` at the start belongs to the set.
fn parse_set(pattern: &[char]) -> Option<(&[char], usize)> {
    let skip = if pattern.get(1) == Some(&'!') { 3 } else { 2 };
    let end = pattern.iter().skip(skip).position(|c| *c == ']')? + skip;
    Some((&pattern[1..end], end + 1))
}

fn contains(members: &[char], c: char) -> bool {
    let (members, negated) = match members {
        ['!', rest @ ..] => (rest, true),
        all => (all, false),
    };
    let mut found = false;
    let mut i = 0;
    while i < members.len() {
        if i + 2 < members.len() && members[i + 1] == '-' {
            found |= (members[i]..=members[i + 2]).contains(&c);
            i += 3;
        } else {
            found |= members[i] == c;
            i += 1;
        }
    }
    found != negated
}

/// A pattern that only matches this name.
pub fn escape(name: &str) -> String {
    let escaped = |c: char| match c {
        '*' | '?' | '[' => format!("[{c}]"),
        c => c.to_string(),
    };
    name.chars().map(escaped).collect()
}

/// Whether a text is a pattern and not a plain name.
pub fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pattern: &str, name: &str, expected: bool) {
        assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
    }

    #[test]
    fn a_name_with_brackets_matches_itself() {
        let written = ["x[0]", "y*", "z", "q?"].map(str::to_owned);
        let patterns = Patterns::new(&written);
        let names = ["x[0]", "x0", "y1", "z", "zz"];
        let found = names.map(|name| patterns.matches(name));
        assert_eq!(found, [true, true, true, true, false]);
        assert_eq!(unmatched(&written, names.into_iter()), [3]);
    }

    #[test]
    fn stars_question_marks_and_sets() {
        check("p*", "p12", true);
        check("p*", "q12", false);
        check("*", "", true);
        check("p?", "p1", true);
        check("p?", "p", false);
        check("a*b*c", "axxbyyc", true);
        check("a*b*c", "axxbyy", false);
        check("p[0-4]", "p3", true);
        check("p[0-4]", "p5", false);
        check("p[!0-4]", "p5", true);
        check("p[", "p[", true);
        check("label", "label", true);
        check("label", "labels", false);
        check("p[ab]*", "pbx", true);
        check("[]]", "]", true);
        check("", "", true);
        check("?", "", false);
        check(&"a*".repeat(30), &"a".repeat(60), true);
        check(&format!("{}b", "a*".repeat(30)), &"a".repeat(60), false);
    }
}
