//! Recognises secrets in environment variables, by their names and by the forms of their values.

use std::collections::BTreeMap;

use super::token;
use crate::model::password;

/// Words that mark a variable as a secret when they end its name.
const SECRET_SUFFIXES: &str = "APIKEY AUTH CREDENTIALS CREDS DSN KEY NKEY PASS PAT PW PWD TOKEN";
/// Those that also end the names of settings, as in `TARGET_KEY=val_loss`.
const AMBIGUOUS_SUFFIXES: &str = "AUTH KEY PASS";
/// Words that make an ending in `SECRET_SUFFIXES` harmless when they precede it, as in `EOS_TOKEN`.
const HARMLESS_QUALIFIERS: &str =
    "BOS CLS EOS MASK PAD SEP UNK CACHE LABEL METRIC PRIMARY PUBLIC SORT";
/// Substrings that mark a variable as a secret anywhere in its name.
const SECRET_SUBSTRINGS: &str =
    "ACCESS_KEY API_KEY CONNECTION_STRING PASSPHRASE PASSWD PASSWORD SECRET WEBHOOK";
/// Name endings which show that a variable only says where a secret is.
const REFERENCE_SUFFIXES: &str = "DIR FILE ID NAME PATH";
/// What stands before a secret in a value: a setting of a database, the HTTP header for a token,
/// and the signatures in Azure and S3 URLs.
const MARKERS: [&str; 6] = [
    "password=",
    "Password=",
    "PASSWORD=",
    "Bearer ",
    "&sig=",
    "-Signature=",
];
const SWITCHES: &str = "true false yes no on off none";
/// Shorter values are not hidden, because ordinary words might match.
const HIDDEN_BYTES_MIN: usize = 6;
/// A shorter number may also be a step or a part of a metric.
const SECRET_DIGITS_MIN: usize = 12;
/// A shorter text of lower-case letters may be a word of any file, such as `postgres`.
const UNUSUAL_LETTERS_MIN: usize = 20;
const UNUSUAL_BYTES_MIN: usize = 8;
/// A value with this many letters and digits in a row looks like a generated key.
const KEY_RUN_MIN: usize = 16;

/// The secret parts of a variable: all lines of its value if its name shows a secret, and any
/// password, token or signature in the value.
pub fn secrets_in<'a>(name: &str, value: &'a str) -> Vec<&'a str> {
    let mut parts = Vec::new();
    if is_secret_by_name(&name.to_ascii_uppercase(), value) {
        parts.extend(value.lines().map(str::trim));
    }
    parts.extend(marked_secrets(value));
    parts.retain(|part| !part.is_empty());
    parts
}

/// The passwords, tokens and signatures in a text that show by their place what they are.
pub(super) fn marked_secrets(text: &str) -> Vec<&str> {
    let is_end = |c: char| c.is_whitespace() || "&;'\"".contains(c);
    let mut parts: Vec<&str> = text.split_whitespace().filter_map(password::of).collect();
    for marker in MARKERS {
        for (at, _) in text.match_indices(marker) {
            let rest = text[at + marker.len()..].trim_start_matches(['\'', '"']);
            parts.extend(rest.split(is_end).next());
        }
    }
    parts
}

/// The secrets that the words of a command give to options or variables, as in `--password X`,
/// `--hub-token=X` and `API_KEY=X`.
pub(super) fn assigned_secrets<'a>(words: &[&'a str]) -> Vec<&'a str> {
    let joined = words.iter().filter_map(|word| word.split_once('='));
    let pairs = words.array_windows().map(|[name, value]| (*name, *value));
    let is_option = |(name, value): &(&str, &str)| {
        name.starts_with("--") && !name.contains('=') && !value.starts_with('-')
    };

    let secret_of = |(name, value): (&str, &'a str)| {
        let name = name.to_ascii_uppercase().replace(['-', '.'], "_");
        let value = value.trim_matches(['\'', '"', ';']);
        // Scripts have many options such as `--text_key sentence1` and `--stop_token Answer:`.
        let mut runs = value.split(|c: char| !c.is_ascii_alphanumeric());
        let is_clear = has_secret_substring(&name) || runs.any(|run| run.len() >= KEY_RUN_MIN);
        (is_secret_by_name(&name, value) && is_unusual(value) && is_clear).then_some(value)
    };
    let all = joined.chain(pairs.filter(is_option));
    all.filter_map(secret_of).collect()
}

/// Hides the tokens of fleets, and what [`marked_secrets`] finds, in a program's output. Unlike
/// [`super::Secrets::hide_in`], it leaves digests and the other parts of URLs alone.
pub fn hide_marked(text: &mut String) {
    for place in token::candidates(text.as_bytes()).into_iter().rev() {
        if token::has_checksum(text[place.clone()].as_bytes()) {
            text.replace_range(place, "***");
        }
    }
    if text.contains('@') && text.contains("://") {
        *text = password::hide_in(text);
    }
    if MARKERS.iter().any(|marker| text.contains(marker)) {
        let found = marked_secrets(text)
            .into_iter()
            .filter(|it| can_be_hidden(it));
        let found: Vec<String> = found.map(str::to_owned).collect();
        hide_values(text, &found);
    }
}

/// The secrets in variables that are long enough to be hidden in a log, longest first.
pub fn secret_values(variables: &BTreeMap<String, String>) -> Vec<String> {
    let mut values: Vec<String> = variables
        .iter()
        .flat_map(|(name, value)| secrets_in(name, value))
        .filter(|part| can_be_hidden(part))
        .map(str::to_owned)
        .collect();
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values
}

pub(super) fn can_be_hidden(secret: &str) -> bool {
    secret.len() >= HIDDEN_BYTES_MIN && !is_short_number(secret)
}

/// Whether a file with this text cannot have it by chance.
pub fn is_unusual(secret: &str) -> bool {
    let is_word =
        secret.len() < UNUSUAL_LETTERS_MIN && secret.bytes().all(|b| b.is_ascii_lowercase());
    secret.len() >= UNUSUAL_BYTES_MIN && !is_word && !is_short_number(secret)
}

fn is_short_number(text: &str) -> bool {
    text.len() < SECRET_DIGITS_MIN && text.bytes().all(|b| b.is_ascii_digit() || b == b'.')
}

pub fn hide_values(text: &mut String, values: &[impl AsRef<str>]) {
    for value in values {
        if text.contains(value.as_ref()) {
            *text = text.replace(value.as_ref(), "***");
        }
    }
}

/// The value of a variable as documents show it.
pub fn shown_value(name: &str, value: &str) -> String {
    let mut shown = value.to_owned();
    hide_values(&mut shown, &secrets_in(name, value));
    shown
}

/// - `name`: in upper case.
fn is_secret_by_name(name: &str, value: &str) -> bool {
    let mut words = name.rsplit('_');
    let last = words.next().unwrap_or_default();
    let second_last = words.next().unwrap_or_default();
    let is_plain = |c: char| c.is_ascii_lowercase() || "_./".contains(c);

    let has_secret_suffix = is_in(SECRET_SUFFIXES, last)
        && !is_in(HARMLESS_QUALIFIERS, second_last)
        && name != "PWD"
        && !(is_in(AMBIGUOUS_SUFFIXES, last) && value.chars().all(is_plain));
    (has_secret_suffix || has_secret_substring(name)) && !is_setting(value)
}

fn has_secret_substring(name: &str) -> bool {
    let last = name.rsplit('_').next().unwrap_or_default();
    SECRET_SUBSTRINGS.split(' ').any(|part| name.contains(part)) && !is_in(REFERENCE_SUFFIXES, last)
}

/// Whether a value is a switch, a small count, a special token of a tokenizer, or a path.
fn is_setting(value: &str) -> bool {
    let is_count = value.len() < HIDDEN_BYTES_MIN && is_short_number(value);
    let is_special_token = (value.starts_with('<') && value.ends_with('>'))
        || (value.starts_with('[') && value.ends_with(']') && !value.contains('"'));
    // A key in Base64 may begin with a slash, but has no dots, and has upper-case letters.
    let is_path = value.starts_with(['/', '.', '~'])
        && value.contains('/')
        && (value.contains('.') || !value.contains(|c: char| c.is_ascii_uppercase() || c == '+'));
    let is_file = value.ends_with(".json") || value.ends_with(".pem");

    is_in(SWITCHES, &value.to_ascii_lowercase())
        || is_count
        || is_special_token
        || is_path
        || is_file
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|entry| entry == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_show_secrets() {
        let secrets = "HF_TOKEN token WANDB_API_KEY OPENAI_API_KEY_2 PGPASSWORD MYSQL_PWD NATS_NKEY AWS_SECRET_ACCESS_KEY \
                       CLIENT_SECRET DB_PW SENTRY_DSN SLACK_WEBHOOK_URL AZURE_STORAGE_CONNECTION_STRING MY_KEY";
        for name in secrets.split(' ') {
            assert_eq!(shown_value(name, "k7"), "***", "{name}");
        }
        let others = "TOKENIZERS_PARALLELISM MAX_TOKENS EOS_TOKEN PUBLIC_KEY KEY_COLUMN MONKEY PWD DATA_DIR BONFIRE_TOKEN_FILE \
                      PASSWORD_FILE AWS_ACCESS_KEY_ID";
        for name in others.split(' ') {
            assert_eq!(shown_value(name, "k7"), "k7", "{name}");
        }
    }

    #[test]
    fn values_show_secrets() {
        for (name, value, expected) in [
            ("DB", "postgres://ann:pw@db/a", "postgres://ann:***@db/a"),
            ("DB", "host=db password=pw", "host=db password=***"),
            ("AWS_SECRET_ACCESS_KEY", "/k7/no+file", "***"),
            (
                "HEADERS",
                "Authorization=Bearer k",
                "Authorization=Bearer ***",
            ),
            ("DATA", "https://a/b?sv=1&sig=k", "https://a/b?sv=1&sig=***"),
        ] {
            assert_eq!(shown_value(name, value), expected);
        }
    }

    #[test]
    fn settings_with_the_names_of_secrets_are_no_secrets() {
        for (name, value) in [
            ("DATABASE_URL", "postgres://ann@db:5432/shop"),
            ("GOOGLE_APPLICATION_CREDENTIALS", "/home/Ann/key.json"),
            ("DB_PASSWORD", "/run/secrets/db"),
            ("HF_TOKEN", ""),
            ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1"),
            ("USE_AUTH", "True"),
            ("START_TOKEN", "<|im_start|>"),
            ("TARGET_KEY", "val_loss"),
            ("S3_KEY", "data/train.csv"),
        ] {
            assert_eq!(shown_value(name, value), value, "{name}");
        }
    }
}
