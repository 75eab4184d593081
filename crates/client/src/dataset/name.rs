//! Names datasets after their files.

use std::path::Path;

use bonfire_domain::spec::BrokenRule;

/// Maximum length of a dataset's name.
pub const NAME_MAX: usize = 64;

/// The name of a dataset that belongs to another one, such as `orders.quarantine`. A long name is
/// shortened to make room for the suffix.
pub fn derived_name(name: &str, suffix: &str) -> String {
    let length = NAME_MAX - suffix.len();
    format!("{name:.length$}{suffix}")
}

/// Why the coordinator would refuse the `name` in the file of a dataset or feature view.
pub fn broken_rule(name: &str) -> Option<BrokenRule> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let message = if name == "last" {
        "last always means the newest dataset; choose another name".to_owned()
    } else if !name.chars().all(is_allowed) {
        format!("{name:?} must consist of letters, digits or -_.")
    } else {
        return None;
    };
    Some(BrokenRule::at("name", message))
}

/// Creates a dataset name from a file or folder name, or from the folder of a pattern. Characters
/// other than letters, digits and `-_.` become dashes.
pub fn dataset_name(source: &Path) -> Option<String> {
    let text = source.to_str()?;
    let source = if text.contains(['*', '?', '[']) {
        source.parent()?
    } else {
        source
    };
    let stem = if source.is_dir() {
        source.file_name()?
    } else {
        source.file_stem()?
    };
    let allowed = |c: char| {
        if c.is_ascii_alphanumeric() || "-_.".contains(c) {
            c
        } else {
            '-'
        }
    };
    let name: String = stem.to_str()?.chars().map(allowed).take(NAME_MAX).collect();
    let name = name.trim_matches(['-', '.']).to_owned();
    // `last` always means the newest dataset.
    (!name.is_empty() && name != "last").then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_name(source: &str, expected: Option<&str>) {
        assert_eq!(
            dataset_name(Path::new(source)).as_deref(),
            expected,
            "{source}"
        );
    }

    #[test]
    fn names_come_from_files() {
        check_name("configs/data/digits.csv", Some("digits"));
        check_name("a/my rows@2.parquet", Some("my-rows-2"));
        check_name("a/rows/*.csv", Some("rows"));
        check_name("*.csv", None);
        check_name("a/---.csv", None);
        check_name("a/last.csv", None);
    }
}
