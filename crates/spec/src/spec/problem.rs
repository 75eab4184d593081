//! A problem in a spec: its position, field and message. Also formats it for a terminal.

use std::fmt;

use super::tree::Node;

/// A position in the text: line and column from 1, in characters. `0:0` for values that are not
/// from the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Pos {
    pub line: u32,
    pub column: u32,
}

/// One problem of a spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Set if the position is in a file that the spec extends.
    pub file: Option<String>,
    /// From 1; 0 for values from `--set` or a trial.
    pub line: u32,
    /// From 1, in characters.
    pub column: u32,
    /// Path of the field; empty for the whole file.
    pub path: String,
    /// Starts in lower case and ends without a full stop.
    pub message: String,
}

impl Problem {
    /// A problem at a position.
    pub fn new(at: Pos, path: impl Into<String>, message: impl Into<String>) -> Problem {
        Problem {
            file: None,
            line: at.line,
            column: at.column,
            path: path.into(),
            message: message.into(),
        }
    }

    /// A problem of a field.
    pub fn at_path(path: impl Into<String>, message: impl Into<String>) -> Problem {
        Problem::new(Pos::default(), path, message)
    }

    /// Formats the problem with the file name, the line and a caret under its column.
    pub fn render(&self, file: &str, text: &str) -> String {
        let subject = match self.path.as_str() {
            "" => self.message.clone(),
            path => format!("{}: {}", printable(path), self.message),
        };
        if self.line == 0 {
            return format!("{subject}\n");
        }
        let mut out = format!("{file}:{}:{}: {subject}\n", self.line, self.column);
        let found = text
            .lines()
            .nth(self.line as usize - 1)
            .filter(|source| source.chars().count() <= SOURCE_COLUMNS_MAX);
        let Some(source) = found.filter(|source| !may_have_secret(source)) else {
            return out;
        };
        let number = self.line.to_string();
        // Keeps tabs, so that the caret is at the right position.
        let indent: String = source
            .chars()
            .take(self.column.saturating_sub(1) as usize)
            .map(|c| if c == '\t' { '\t' } else { ' ' })
            .collect();
        let source: String = source
            .chars()
            .filter(|c| *c == '\t' || !c.is_control())
            .collect();
        out.push_str(&format!("  {number} | {source}\n"));
        out.push_str(&format!("  {} | {indent}^\n", " ".repeat(number.len())));
        out
    }
}

/// Whether a text has an address with a user or a query, which may contain a password or a key.
pub(super) fn may_have_secret(text: &str) -> bool {
    let address = text.split_once("://");
    address.is_some_and(|(_, rest)| rest.contains(['@', '?']))
}

/// A key without control characters.
fn printable(path: &str) -> String {
    let shown = |c: char| {
        if c.is_control() {
            c.escape_unicode().to_string()
        } else {
            c.to_string()
        }
    };
    path.chars().map(shown).collect()
}

/// Longer lines are not shown.
const SOURCE_COLUMNS_MAX: usize = 400;

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 0 {
            write!(f, "{}:{}: ", self.line, self.column)?;
        }
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.message)
    }
}

/// Formats all problems. `text`: the content of the file.
pub fn render_problems(problems: &[Problem], file: &str, text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    problems
        .iter()
        .map(|problem| problem.render(file, &text))
        .collect()
}

/// Collects problems. More than [`PROBLEMS_MAX`] are only counted.
#[derive(Debug, Default)]
pub(super) struct Sink {
    problems: Vec<Problem>,
    dropped: usize,
}

/// Maximum number of problems.
pub(super) const PROBLEMS_MAX: usize = 100;

impl Sink {
    pub(super) fn push(&mut self, at: Pos, path: impl Into<String>, message: impl Into<String>) {
        let problem = Problem::new(at, path, message);
        if self.problems.contains(&problem) {
            return;
        }
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        } else {
            self.dropped += 1;
        }
    }

    /// Adds a problem with the setting at `path`, at its place in `root`.
    pub(super) fn refuse(&mut self, root: &Node, path: &str, message: impl Into<String>) {
        self.push(root.position_of(path), path, message);
    }

    /// Whether a field, one of its parts, or a group that contains it has a problem.
    pub(super) fn has_problem(&self, path: &str) -> bool {
        let contains = |group: &str, path: &str| {
            path.strip_prefix(group)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let is_related =
            |problem: &Problem| contains(path, &problem.path) || contains(&problem.path, path);
        self.problems
            .iter()
            .filter(|problem| !problem.path.is_empty())
            .any(is_related)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.problems.is_empty()
    }

    pub(super) fn into_result<T>(self, value: T) -> Result<T, Vec<Problem>> {
        if self.is_empty() {
            Ok(value)
        } else {
            Err(self.into_problems())
        }
    }

    /// All problems in the order of the text.
    pub(super) fn into_problems(mut self) -> Vec<Problem> {
        self.problems
            .sort_by_key(|problem| (problem.line, problem.column));
        if self.dropped > 0 {
            let message = format!("and {} more problems", self.dropped);
            self.problems
                .push(Problem::new(Pos::default(), "", message));
        }
        self.problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caret_is_below_the_column_of_the_problem() {
        let problem = Problem::new(Pos { line: 2, column: 7 }, "optimizer.lr", "too big");
        assert_eq!(
            problem.render("a.yaml", "optimizer:\n  lr: 3\n"),
            "a.yaml:2:7: optimizer.lr: too big\n  2 |   lr: 3\n    |       ^\n"
        );
        assert_eq!(problem.to_string(), "2:7: optimizer.lr: too big");
    }

    #[test]
    fn problems_without_a_position_are_rendered_without_the_text() {
        let problem = Problem::at_path("optimizer.lr", "too big");
        assert_eq!(problem.render("a.yaml", ""), "optimizer.lr: too big\n");
    }

    #[test]
    fn problems_are_limited_and_sorted() {
        let mut sink = Sink::default();
        for line in (1..=150).rev() {
            sink.push(Pos { line, column: 1 }, "", "bad");
        }
        let problems = sink.into_problems();
        assert_eq!(problems.len(), PROBLEMS_MAX + 1);
        assert!(problems[0].line < problems[1].line);
        assert_eq!(problems[PROBLEMS_MAX].message, "and 50 more problems");
    }
}
