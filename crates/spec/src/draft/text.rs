//! Formats names and column names for YAML.

/// Maximum length of a sweep's name.
const NAME_CHARS_MAX: usize = 64;

/// Creates a sweep's name from a title.
pub(super) fn name_of(title: &str) -> String {
    let mut name = String::new();
    for c in title.chars() {
        if c.is_ascii_alphanumeric() || c == '_' {
            name.push(c);
        } else if !name.ends_with('-') && !name.is_empty() {
            name.push('-');
        }
    }
    let name = name.trim_start_matches(['_', '-']);
    let name: String = name.chars().take(NAME_CHARS_MAX).collect();
    match name.trim_end_matches('-') {
        "" | "last" => "sweep".to_owned(), // `last` always means the newest sweep
        name => name.to_owned(),
    }
}

/// Formats a text for YAML. Only uses quotes if necessary.
pub fn quoted(text: &str) -> String {
    const YAML_WORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
    let has_plain_start = text.starts_with(|c: char| c.is_ascii_alphabetic() || "_/".contains(c))
        || text.starts_with("./")
        || text.starts_with("../");
    let is_yaml_word = YAML_WORDS.contains(&text.to_ascii_lowercase().as_str()) && text.len() > 1;
    if has_plain_start && text.chars().all(is_plain) && !is_yaml_word {
        text.to_owned()
    } else {
        serde_json::Value::from(text).to_string()
    }
}

/// Formats a text for a comment on a single line.
pub(super) fn comment(text: &str) -> String {
    let visible = |c: char| if c.is_control() { ' ' } else { c };
    text.chars().map(visible).collect()
}
