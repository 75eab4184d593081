//! Reads the configuration files of other programs, such as `~/.aws/config` and `~/.pg_service.conf`.

use std::collections::BTreeMap;

/// The settings in the section with this name, if there is one. Settings that are indented below one without a value are left out.
pub fn ini_section(text: &str, name: &str) -> Option<BTreeMap<String, String>> {
    let mut settings = None;
    let (mut is_inside, mut parent_indent) = (false, None);
    for line in text.trim_start_matches('\u{feff}').lines() {
        let indent = line.len() - line.trim_start().len();
        let line = line.trim();
        let is_nested = parent_indent.is_some_and(|parent| indent > parent);
        if line.is_empty() || line.starts_with(['#', ';']) || is_nested {
            continue;
        }
        parent_indent = line.ends_with(" =").then_some(indent);
        if let Some((header, _)) = line.strip_prefix('[').and_then(|l| l.split_once(']')) {
            is_inside = header.split_whitespace().eq(name.split_whitespace());
            if is_inside {
                settings.get_or_insert_with(BTreeMap::new);
            }
        } else if is_inside
            && let Some(settings) = &mut settings
            && let Some((key, value)) = line.split_once('=')
            && !value.is_empty()
        {
            settings.insert(key.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_settings_of_the_section_are_read() {
        let text = "[default]\nregion=a\n[profile  work] # ours\r\n# key = old\nKey = b=c=\ns3 =\n  region = d\nlast = e\n[empty]";
        let settings: Vec<_> = ini_section(text, "profile work")
            .unwrap()
            .into_iter()
            .collect();
        let expected = [("key", "b=c="), ("last", "e")].map(|(k, v)| (k.to_owned(), v.to_owned()));
        assert_eq!(settings, expected);
        assert_eq!(ini_section(text, "empty"), Some(BTreeMap::new()));
        assert_eq!(ini_section(text, "work"), None);
    }
}
