//! JSON with `NaN` and infinite numbers. It is invalid, but some programs write it, such as
//! Python's `json`.

use std::borrow::Cow;

pub const NON_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

/// Turns [`NON_FINITE`] numbers into texts.
pub fn quote_non_finite(json: &[u8]) -> Cow<'_, [u8]> {
    replace_non_finite(json, |word| format!("{word:?}"))
}

/// Replaces [`NON_FINITE`] numbers, but not the same words in texts. Borrowed if there are none.
pub fn replace_non_finite(json: &[u8], with: impl Fn(&str) -> String) -> Cow<'_, [u8]> {
    let mut replaced: Vec<u8> = Vec::new();
    let mut copied = 0;
    let mut at = 0;
    let mut in_text = false;
    while at < json.len() {
        let word = NON_FINITE
            .iter()
            .find(|word| !in_text && json[at..].starts_with(word.as_bytes()));
        if let Some(word) = word {
            replaced.extend(&json[copied..at]);
            replaced.extend(with(word).as_bytes());
            at += word.len();
            copied = at;
            continue;
        }
        match json[at] {
            b'\\' if in_text => at += 1, // whatever follows is part of the text
            b'"' => in_text = !in_text,
            _ => {}
        }
        at += 1;
    }
    if copied == 0 {
        return Cow::Borrowed(json);
    }
    replaced.extend(&json[copied..]);
    Cow::Owned(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(json: &str, expected: &str) {
        let found = quote_non_finite(json.as_bytes());
        assert_eq!(found, expected.as_bytes(), "{json}");
        assert_eq!(matches!(found, Cow::Borrowed(_)), json == expected);
    }

    #[test]
    fn numbers_are_quoted_and_texts_are_kept() {
        check("NaN", r#""NaN""#);
        check(
            r#"{"é":NaN,"b":[-Infinity,1,Infinity]}"#,
            r#"{"é":"NaN","b":["-Infinity",1,"Infinity"]}"#,
        );
        check(
            r#"{"a":"NaN \" NaN \\","b":-1}"#,
            r#"{"a":"NaN \" NaN \\","b":-1}"#,
        );
        check(r#"["\\",NaN]"#, r#"["\\","NaN"]"#);
        check("", "");
    }
}
