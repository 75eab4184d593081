//! Keeps secrets out of specs, which all readers of a fleet see.

use std::collections::BTreeMap;

use super::variables::{
    assigned_secrets, can_be_hidden, hide_values, is_unusual, marked_secrets, secret_values,
    secrets_in,
};
use crate::spec::{Problem, Program, Spec};

/// A text with one of these characters refers to a secret, as in `Bearer $TOKEN`.
const REFERENCE_CHARACTERS: &str = "${}()[]<>`*%";

/// How a program gets the variable `name` without showing its value to anybody.
pub fn how_to_pass(name: &str) -> String {
    format!(
        "let the program read the variable {name}, and write secrets: [{name}] to take it from the workers' environment, or env: [{name}] to take it from your shell"
    )
}

/// A problem for each secret that is written in the spec of a program. No problem quotes a secret.
///
/// - `shell`: the variables of the shell that submits the spec.
pub fn written_secrets(spec: &Spec, shell: &BTreeMap<String, String>) -> Vec<Problem> {
    let Some(program) = &spec.program else {
        return Vec::new();
    };
    let problem = |key: &str, what: String, name: &str| {
        let message = format!(
            "{what}, which all readers of the fleet would see: {}",
            how_to_pass(name)
        );
        Problem::at_path(key, message)
    };

    let mut problems = Vec::new();
    for (name, value) in &program.env {
        if !program.env_names.contains(name) && !secrets_in(name, value).is_empty() {
            problems.push(problem("env", format!("{name} has a secret"), name));
        }
    }

    // The URL of a webhook is a secret too, but documents do not show it.
    let mut shown = spec.resolved();
    shown["notify"].take();
    for (key, value) in shown.as_object().into_iter().flatten() {
        if problems.iter().any(|problem| problem.path == *key) {
            continue;
        }
        let texts = texts_in(value);
        let is_written = |part: &&str| texts.iter().any(|text| text.contains(part));
        let from_shell = shell.iter().find(|(name, value)| {
            let parts = secrets_in(name, value);
            parts.iter().filter(|part| is_unusual(part)).any(is_written)
        });

        if let Some((name, _)) = from_shell {
            problems.push(problem(key, format!("has the value of {name}"), name));
        } else if has_literal_secret(&texts) {
            let what = "has a password or a token".to_owned();
            problems.push(problem(key, what, "PASSWORD"));
        }
    }
    problems
}

fn texts_in(value: &serde_json::Value) -> Vec<&str> {
    match value {
        serde_json::Value::String(text) => vec![text],
        serde_json::Value::Array(items) => items.iter().flat_map(texts_in).collect(),
        serde_json::Value::Object(fields) => fields.values().flat_map(texts_in).collect(),
        _ => Vec::new(),
    }
}

fn has_literal_secret(texts: &[&str]) -> bool {
    let words: Vec<&str> = texts.iter().flat_map(|it| it.split_whitespace()).collect();
    let marked = texts.iter().flat_map(|text| marked_secrets(text));
    marked.chain(assigned_secrets(&words)).any(is_literal)
        || texts.iter().any(|text| super::has_token(text.as_bytes()))
}

/// Whether a text is a secret itself, and not a reference such as `$TOKEN`.
pub fn is_literal(text: &str) -> bool {
    can_be_hidden(text) && !text.contains(|c| REFERENCE_CHARACTERS.contains(c))
}

/// The secrets that a program has got from the shell that submitted it.
pub fn submitted_secrets(program: &Program) -> Vec<String> {
    let shell = program.here.iter().map(|here| &here.shell);
    shell
        .chain([&program.env])
        .flat_map(secret_values)
        .collect()
}

/// Hides the secrets in a spec's `env` and shell, in a text that may quote the program.
pub fn hide_secrets_of(spec: &Spec, text: &str) -> String {
    let mut text = text.to_owned();
    if let Some(program) = &spec.program {
        hide_values(&mut text, &submitted_secrets(program));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(settings: &str, expected: &[&str]) {
        let text = format!("kind: sweep\nversion: 1\nname: a\n{settings}");
        let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
        let shell = [("HF_TOKEN", "hf_MARKED"), ("PGPASSWORD", "postgres")];
        let shell = shell.map(|(name, value)| (name.to_owned(), value.to_owned()));

        let problems = written_secrets(&spec, &shell.into());
        let keys: Vec<&str> = problems.iter().map(|one| one.path.as_str()).collect();
        assert_eq!(keys, expected, "{settings}");
        assert!(!format!("{problems:?}").contains("MARKED"));
    }

    #[test]
    fn a_secret_is_found_in_each_key() {
        check("command: [a]\nenv: { API_KEY: MARKED }", &["env"]);
        check("command: [a]\nenv: { LOGIN: hf_MARKED }", &["env"]);
        check("command: [a, --token=hf_MARKED]", &["command"]);
        check("command: [a, 'postgres://a:MARKED@db']", &["command"]);
        check(
            "command: [a]\nsetup: pip -i https://a:MARKED@b/c",
            &["setup"],
        );
    }

    #[test]
    fn a_secret_is_found_in_options_and_assignments() {
        for command in [
            "[env, WANDB_API_KEY=MARKED123, a]",
            "[sh, -c, 'HF_TOKEN=\"hf_MARKEDabcdefghijklmn\" a']",
            "[a, --hub_token, hf_MARKEDabcdefghijklmn]",
            "[a, --wandb-api-key=MARKED123]",
            "[a, --password, MARKED123]",
            "[a, db.password=MARKED123]",
        ] {
            check(&format!("command: {command}"), &["command"]);
        }
        for command in [
            "[a, --text_key, sentence1_v2, --stop_token, 'Answer12:']",
            "[a, --use-secret, --Data2024, --password-file, Keys/db1]",
            "[sh, -c, 'a --api-key $OPENAI_API_KEY']",
            "[a, --max_tokens, '1000000000000000000']",
        ] {
            check(&format!("command: {command}"), &[]);
        }
    }

    #[test]
    fn references_and_ordinary_words_are_no_secrets() {
        check("command: [a]\nenv: [HF_TOKEN, MAX_TOKENS=5]", &[]);
        check("command: [a, postgres]", &[]);
        check("command: [a, 'postgres://a:$PGPASSWORD@db']", &[]);
        check("command: [a, 'Authorization: Bearer $HF_TOKEN']", &[]);
        check("command: [a]\nnotify: { url: 'https://a/hf_MARKED' }", &[]);
    }
}
