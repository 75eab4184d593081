//! Warns about variables in `env` that look like secrets, because the values in `env` are stored
//! with the sweep. Also keeps the values of such variables out of log records.

use std::collections::BTreeMap;

use crate::model::password;
use crate::spec::{Program, Spec};

/// Words that mark a variable as a secret when they end its name.
const SECRET_SUFFIXES: &str = "APIKEY AUTH CREDENTIALS CREDS DSN KEY NKEY PASS PAT PW PWD TOKEN";
/// Words that make an ending in `SECRET_SUFFIXES` harmless when they precede it, as in `EOS_TOKEN`.
const HARMLESS_QUALIFIERS: &str =
    "BOS CLS EOS MASK PAD SEP UNK CACHE LABEL METRIC PRIMARY PUBLIC SORT";
/// Substrings that mark a variable as a secret anywhere in its name.
const SECRET_SUBSTRINGS: &str =
    "ACCESS_KEY API_KEY CONNECTION_STRING PASSPHRASE PASSWD PASSWORD SECRET WEBHOOK";
/// Substrings that mark a value as a secret: the HTTP header for a token, and the signatures in
/// Azure and S3 URLs.
const VALUE_MARKERS: [&str; 3] = ["Bearer ", "&sig=", "-Signature="];
/// Name endings which show that a variable only says where a secret is.
const REFERENCE_SUFFIXES: &str = "DIR FILE ID NAME PATH";
/// Shorter values are not hidden, because ordinary words and numbers might match.
const HIDDEN_BYTES_MIN: usize = 6;

/// Returns a warning for each variable that looks like a secret. If the spec lists a variable
/// without a value, because the value comes from the user's shell, only the name is judged.
///
/// - `is_file`: whether a value is the path of a file, and so only says where a secret is. Only a
///   client can know that.
pub fn secret_warnings(program: &Program, is_file: fn(&str) -> bool) -> Vec<String> {
    let written = program
        .env
        .keys()
        .filter(|name| !program.env_names.contains(name));
    let names = program.env_names.iter().chain(written);
    let value = |name: &String| program.env.get(name).map(String::as_str);
    let secrets = names.filter(|name| is_secret(name, value(name), is_file));
    let warning = |name| {
        format!(
            "env: {name} looks like a secret, and its value would be stored with the sweep, where all readers of the fleet see it; write secrets: [{name}] instead, and set it in the environment of the workers"
        )
    };
    secrets.map(warning).collect()
}

/// The values of the variables whose names look like those of secrets, line by line and longest
/// first. For `is_file`, see [`secret_warnings`].
pub fn secret_values(
    variables: &BTreeMap<String, String>,
    is_file: fn(&str) -> bool,
) -> Vec<String> {
    let mut values: Vec<String> = variables
        .iter()
        .filter(|(name, value)| is_name_of_secret(&name.to_ascii_uppercase()) && !is_file(value))
        .flat_map(|(_, value)| value.lines())
        .map(|line| line.trim().to_owned())
        .filter(|line| line.len() >= HIDDEN_BYTES_MIN)
        .collect();
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values
}

pub fn hide_values(text: &mut String, values: &[String]) {
    for value in values {
        if text.contains(value) {
            *text = text.replace(value, "***");
        }
    }
}

/// Hides the secrets in a spec's `env` and shell, in a text that may quote the program. Older
/// workers do not hide these themselves.
pub fn hide_secrets_of(spec: &Spec, text: &str) -> String {
    let mut text = text.to_owned();
    if let Some(program) = &spec.program {
        let shell = program.here.iter().map(|here| &here.shell);
        for variables in shell.chain([&program.env]) {
            hide_values(&mut text, &secret_values(variables, |_| false));
        }
    }
    text
}

/// - `value`: `None` if the variable is not set.
fn is_secret(name: &str, value: Option<&str>, is_file: fn(&str) -> bool) -> bool {
    match value {
        Some(value) if password::hide_in(value) != value => true,
        Some(value) if VALUE_MARKERS.iter().any(|marker| value.contains(marker)) => true,
        Some(value) if value.is_empty() || is_file(value) => false,
        _ => is_name_of_secret(&name.to_ascii_uppercase()),
    }
}

fn is_name_of_secret(name: &str) -> bool {
    let mut words = name.rsplit('_');
    let last = words.next();
    let second_last = words.next();
    let is_in = |list: &str, word: Option<&str>| list.split(' ').any(|entry| Some(entry) == word);
    let has_secret_suffix =
        is_in(SECRET_SUFFIXES, last) && !is_in(HARMLESS_QUALIFIERS, second_last) && name != "PWD";
    let has_secret_substring = SECRET_SUBSTRINGS.split(' ').any(|part| name.contains(part));
    has_secret_suffix || (has_secret_substring && !is_in(REFERENCE_SUFFIXES, last))
}

#[cfg(test)]
mod tests {
    fn is_secret(name: &str, value: Option<&str>) -> bool {
        super::is_secret(name, value, |value| value == "/bin/sh")
    }

    #[test]
    fn names_show_secrets() {
        let secrets = "HF_TOKEN token WANDB_API_KEY OPENAI_API_KEY_2 PGPASSWORD MYSQL_PWD NATS_NKEY AWS_SECRET_ACCESS_KEY \
                       CLIENT_SECRET DB_PW SENTRY_DSN SLACK_WEBHOOK_URL AZURE_STORAGE_CONNECTION_STRING";
        for name in secrets.split(' ') {
            assert!(is_secret(name, None), "{name}");
        }
        let others = "TOKENIZERS_PARALLELISM MAX_TOKENS EOS_TOKEN PUBLIC_KEY KEY_COLUMN MONKEY PWD DATA_DIR BONFIRE_TOKEN_FILE \
                      PASSWORD_FILE AWS_ACCESS_KEY_ID";
        for name in others.split(' ') {
            assert!(!is_secret(name, Some("a")), "{name}");
        }
    }

    #[test]
    fn values_count_more_than_names() {
        for (name, value, expected) in [
            ("DATABASE_URL", "postgres://ann:pw@db/shop", true),
            ("DATABASE_URL", "host=db password=pw", true),
            ("DATABASE_URL", "postgres://ann@db:5432/shop", false),
            ("GOOGLE_APPLICATION_CREDENTIALS", "/bin/sh", false),
            ("AWS_SECRET_ACCESS_KEY", "/k7/no+file", true),
            ("OTEL_HEADERS", "Authorization=Bearer k", true),
            ("DATA_URL", "https://store/a?sv=1&sig=k", true),
            ("HF_TOKEN", "", false),
        ] {
            assert_eq!(is_secret(name, Some(value)), expected, "{name}={value}");
        }
    }
}
