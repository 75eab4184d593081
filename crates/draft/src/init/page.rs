//! The text of a spec for a program, with comments on what was seen and on what is left to do.

use bonfire_client::text;
use bonfire_domain::spec::check;
use itertools::Itertools;
use serde_json::json;

const COMMENT_CHARS_MAX: usize = 140;

pub struct Page {
    pub text: String,
    /// What the user still has to decide.
    pub todo: Vec<String>,
}

impl Page {
    pub fn new(name: &str) -> Page {
        Page {
            text: format!("kind: sweep\nversion: 1\nname: {}\n", quoted(name)),
            todo: Vec::new(),
        }
    }

    pub fn line(&mut self, line: impl AsRef<str>) {
        self.text += &format!("{}\n", line.as_ref());
    }

    /// A line, with what it follows from.
    pub fn seen(&mut self, line: impl AsRef<str>, evidence: &str) {
        let evidence = evidence.split_whitespace().join(" ");
        self.line(format!(
            "{}  # {}",
            line.as_ref(),
            text::visible(&text::cut(&evidence, COMMENT_CHARS_MAX))
        ));
    }

    pub fn comment(&mut self, indent: &str, comment: &str) {
        self.line(format!(
            "{indent}# {}",
            text::visible(&text::cut(comment, 3 * COMMENT_CHARS_MAX))
        ));
    }

    pub fn todo(&mut self, task: impl AsRef<str>) {
        let task = text::visible(task.as_ref());
        self.line(format!("# OPEN: {task}"));
        self.todo.push(task);
    }

    /// Adds the problems of the spec as open tasks.
    pub fn check(&mut self) {
        for problem in check(self.text.as_bytes(), &[]).err().unwrap_or_default() {
            self.todo(problem.to_string());
        }
    }
}

/// A text as YAML, also within brackets.
pub(super) fn quoted(text: &str) -> String {
    let is_other_type = text.parse::<f64>().is_ok()
        || ["", "-", "true", "false", "null", ".inf", ".nan"]
            .contains(&text.to_lowercase().as_str());
    if !is_other_type
        && !text.starts_with(|c: char| c.is_ascii_digit())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-./=".contains(c))
    {
        text.to_owned()
    } else if text.contains('\\') && !text.contains(char::is_control) {
        format!("'{}'", text.replace('\'', "''"))
    } else {
        json!(text).to_string()
    }
}

pub(super) fn list(items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let items = items.into_iter().map(|item| quoted(item.as_ref()));
    format!("[{}]", items.format(", "))
}
