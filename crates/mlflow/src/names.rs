//! Turns our names and texts into names and texts that an MLflow server accepts.

use std::collections::BTreeMap;

use bonfire_domain::Digest;
use bonfire_domain::model::metric::SYSTEM_PREFIX;

/// MLflow's limit for a name, in characters.
const NAME_CHARS_MAX: usize = 250;
/// MLflow accepts 6,000 characters in a parameter and 8,000 in a tag. Its older versions accept
/// 5,000 in a tag.
const TEXT_CHARS_MAX: usize = 5_000;

/// The name of a parameter or tag on the server. MLflow allows letters, digits, spaces and
/// `_ - . : /`. Other characters are replaced.
pub fn name(ours: &str) -> String {
    let mut name = String::with_capacity(ours.len());
    for character in ours.chars() {
        match character {
            '[' => name.push('.'),
            '(' => name.push('_'),
            ']' | ')' => {}
            '@' => name.push_str("_at_"),
            '%' => name.push_str("_percent"),
            '_' | '-' | '.' | ':' | '/' | ' ' => name.push(character),
            _ if character.is_alphanumeric() => name.push(character),
            _ => name.push_str(&format!("_u{:x}_", u32::from(character))),
        }
    }

    // A name must also be a plain relative path.
    let is_plain = |part: &str| !part.is_empty() && part != "." && !part.starts_with("..");
    if !name.split('/').all(is_plain) {
        let make_plain = |part: &str| {
            if is_plain(part) {
                part.to_owned()
            } else {
                format!("_{part}")
            }
        };
        name = name
            .split('/')
            .map(make_plain)
            .collect::<Vec<_>>()
            .join("/");
    }

    if name.chars().count() > NAME_CHARS_MAX {
        name = with_digest(&name, ours);
    }
    name
}

fn with_digest(name: &str, ours: &str) -> String {
    let suffix = format!("_{}", Digest::of(ours.as_bytes()).short());
    let start = name.chars().take(NAME_CHARS_MAX - suffix.len());
    start.chain(suffix.chars()).collect()
}

/// The names of the metrics of one run on the server, by our names.
#[derive(Clone, Debug, Default)]
pub struct MetricNames(BTreeMap<String, String>);

impl MetricNames {
    /// Like [`metric_name`], but with a digest at its end if an earlier metric has that name.
    pub fn of(&mut self, ours: &str) -> &str {
        if !self.0.contains_key(ours) {
            let mut name = metric_name(ours);
            if self.0.values().any(|taken| *taken == name) {
                name = with_digest(&name, ours);
            }
            self.0.insert(ours.to_owned(), name);
        }
        &self.0[ours]
    }

    /// Names metrics that were reported together. Those whose names need no change come first.
    pub fn add<'a>(&mut self, ours: impl Iterator<Item = &'a str>) {
        let mut new: Vec<&str> = ours.filter(|ours| !self.0.contains_key(*ours)).collect();
        new.sort_by_key(|ours| metric_name(ours) != *ours);
        for ours in new {
            self.of(ours);
        }
    }
}

/// The name of a metric on the server. MLflow's pages have a tab for metrics below `system/`.
pub fn metric_name(ours: &str) -> String {
    match ours.strip_prefix(SYSTEM_PREFIX) {
        Some(rest) => name(&format!("system/{rest}")),
        None => name(ours),
    }
}

/// The value of a parameter or tag on the server. PostgreSQL cannot store a zero byte.
pub fn text(ours: &str) -> String {
    let mut text = ours.replace('\0', " ");
    if text.chars().count() > TEXT_CHARS_MAX {
        let start = text.chars().take(TEXT_CHARS_MAX - 3);
        text = start.chain("...".chars()).collect();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_readable() {
        for (ours, theirs) in [
            ("valid.loss", "valid.loss"),
            ("Loss/val größe", "Loss/val größe"),
            ("model.hidden[0]", "model.hidden.0"),
            ("Acc@1", "Acc_at_1"),
            ("metrics/mAP50(B)", "metrics/mAP50_B"),
            ("a+b", "a_u2b_b"),
            ("/a//../b/", "_/a/_/_../b/_"),
            ("system.gpu.load", "system/gpu.load"),
        ] {
            assert_eq!(metric_name(ours), theirs);
        }
    }

    #[test]
    fn different_metrics_keep_different_names() {
        let mut names = MetricNames::default();
        names.add(["Acc@1", "Acc_at_1", "f(x)"].into_iter());
        assert_eq!(names.of("Acc_at_1"), "Acc_at_1");
        assert!(names.of("Acc@1").starts_with("Acc_at_1_"));
        assert_eq!(names.of("f(x)"), "f_x");
        assert!(names.of("f_x").starts_with("f_x_"));
    }

    #[test]
    fn long_names_stay_different() {
        let long = "a".repeat(300);
        assert_eq!(name(&long).len(), NAME_CHARS_MAX);
        assert_ne!(name(&long), name(&format!("{long}b")));
    }
}
