//! Reads the configuration files of other programs, such as `~/.aws/config` and
//! `~/.pg_service.conf`. Libraries for INI files lack AWS's nested settings, and fail at a
//! damaged line in another section.

use std::collections::BTreeMap;

/// The settings in the section with this name, if there is one. Settings that are indented below
/// one without a value are left out.
pub fn ini_section(text: &str, name: &str) -> Option<BTreeMap<String, String>> {
    read(text, name, false)
}

/// Like [`ini_section`], with the indented settings as `PARENT.KEY`.
pub fn ini_section_with_nested(text: &str, name: &str) -> Option<BTreeMap<String, String>> {
    read(text, name, true)
}

fn read(text: &str, name: &str, with_nested: bool) -> Option<BTreeMap<String, String>> {
    let mut settings = None;
    let mut is_inside = false;
    let mut parent = None::<(&str, usize)>;
    for line in text.trim_start_matches('\u{feff}').lines() {
        let indent = line.len() - line.trim_start().len();
        let line = line.trim();
        let inside_of = parent.filter(|(_, parent_indent)| indent > *parent_indent);
        if line.is_empty() || line.starts_with(['#', ';']) || (inside_of.is_some() && !with_nested)
        {
            continue;
        }

        if inside_of.is_none() {
            let end = if with_nested { "=" } else { " =" };
            parent = line.strip_suffix(end).map(|key| (key.trim(), indent));
        }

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
            let start = inside_of.map_or_else(String::new, |(parent, _)| format!("{parent}."));
            let key = format!("{start}{}", key.trim()).to_ascii_lowercase();
            settings.insert(key, value.trim().to_owned());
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
        let all = ini_section_with_nested(text, "profile work").unwrap();
        assert!(all.keys().eq(["key", "last", "s3.region"]));
    }
}
