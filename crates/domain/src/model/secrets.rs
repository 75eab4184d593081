//! Recognises secrets, and hides them in texts that leave a process, such as log records and
//! messages to webhooks. Such texts quote the errors of users' programs, of libraries and of other
//! servers.

mod specs;
pub mod token;
mod variables;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;

use super::password;

pub use specs::{hide_secrets_of, how_to_pass, is_literal, submitted_secrets, written_secrets};
pub use variables::{hide_marked, hide_values, is_unusual, secret_values, secrets_in, shown_value};

/// The forms of secrets, each with its replacement.
const PATTERNS: [(&str, &str); 4] = [
    // The query of a URL may have a signature or a key.
    (r#"(://[^\s?]*\?)[^\s"'<>)]+"#, "$1***"),
    // Python's `requests` quotes a URL without its scheme and host.
    (
        r#"(?i)([?&][a-z_-]*(?:signature|sig|token|credential|key)=)[^\s"'<>)]+"#,
        "$1***",
    ),
    // A token in place of a user and a password.
    (r"://[^\s/:@]+@", "://***@"),
    (r"(Bearer|Basic) [[:word:].~+/=-]{8,}", "$1 ***"),
];
/// After these texts, as many digits as a token has are a digest.
const DIGEST_PREFIXES: [&str; 2] = ["blobs/", "sha256:"];

/// The secrets that a process knows, and the forms by which it recognises others.
pub struct Secrets {
    values: Vec<String>,
}

impl Secrets {
    /// - `variables`: the environment of the process.
    pub fn of(variables: &BTreeMap<String, String>) -> Secrets {
        Secrets {
            values: secret_values(variables),
        }
    }

    pub fn hide_in(&self, text: &mut String) {
        hide_values(text, &self.values);
        hide_tokens(text);

        if text.contains(['@', '=']) {
            *text = password::hide_in(text);
        }

        // Few texts can match a pattern, so most processes never need to compile the patterns.
        if !text.contains(['?', '&', '@']) && !text.contains("Bearer ") && !text.contains("Basic ")
        {
            return;
        }

        static COMPILED: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
            let compile = |(pattern, replacement)| Some((Regex::new(pattern).ok()?, replacement));
            PATTERNS.into_iter().filter_map(compile).collect()
        });
        for (pattern, replacement) in COMPILED.iter() {
            if let Cow::Owned(hidden) = pattern.replace_all(text, *replacement) {
                *text = hidden;
            }
        }
    }
}

/// Whether a file or a text has a token of any fleet.
pub fn has_token(content: &[u8]) -> bool {
    let mut words = token::candidates(content).into_iter();
    words.any(|place| token::has_checksum(&content[place]))
}

/// The TOML parser quotes the wrong line, whose value may be a secret of any form. Keeps only the
/// key of that line.
pub fn without_quoted_value(toml_error: impl ToString) -> String {
    let is_margin = |text: &str| text.trim().chars().all(|c| c.is_ascii_digit());
    let is_key = |text: &str| {
        text.chars()
            .all(|c| c.is_alphanumeric() || "_-.".contains(c))
    };

    let error = toml_error.to_string();
    let parts = error.lines().filter_map(|line| match line.split_once('|') {
        Some((margin, quote)) if is_margin(margin) => {
            let (key, _) = quote.split_once('=')?;
            Some(key.trim()).filter(|key| is_key(key))
        }
        _ => Some(line),
    });
    parts.collect::<Vec<_>>().join(": ")
}

fn hide_tokens(text: &mut String) {
    if text.len() < token::DIGITS {
        return;
    }

    let is_other = |character: char| !character.is_ascii_hexdigit();
    let mut hidden = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_other) {
        let digits = piece.trim_end_matches(is_other);
        let is_digest = || {
            DIGEST_PREFIXES
                .iter()
                .any(|prefix| hidden.ends_with(prefix))
        };
        if digits.len() >= token::DIGITS && !is_digest() {
            hidden.push_str("***");
            hidden.push_str(&piece[digits.len()..]);
        } else {
            hidden.push_str(piece);
        }
    }
    *text = hidden;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hidden(text: &str) -> String {
        let variables = [("HF_TOKEN", "hf_TOPSECRET"), ("USER", "annabelle")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut text = text.to_owned();
        Secrets::of(&variables.into()).hide_in(&mut text);
        text
    }

    #[test]
    fn each_form_of_a_secret_is_hidden() {
        let token = "c3".repeat(32);
        let tokens = format!("{token}.{token} /v1/{token}");
        for (text, expected) in [
            ("annabelle has hf_TOPSECRET", "annabelle has ***"),
            (
                "at postgres://ann:TOP@db/shop",
                "at postgres://ann:***@db/shop",
            ),
            ("nats://TOP@host:4222", "nats://***@host:4222"),
            (
                "(https://s3/a?X-Amz-Signature=TOP&b=c) failed",
                "(https://s3/a?***) failed",
            ),
            (
                "with url: /a?sv=1&sig=TOP (refused)",
                "with url: /a?sv=1&sig=*** (refused)",
            ),
            ("sent 'Bearer TOP.SECRET'", "sent 'Bearer ***'"),
            (tokens.as_str(), "***.*** /v1/***"),
        ] {
            assert_eq!(hidden(text), expected);
        }

        let digests = format!("/v1/blobs/{token} of ubuntu@sha256:{token}");
        assert_eq!(hidden(&digests), digests);
    }
}
