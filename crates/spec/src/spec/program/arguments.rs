//! The arguments in `command`: their placeholders, and groups that are left out together. The
//! worker fills them in.

use std::collections::BTreeSet;
use std::ops::Range;

use bonfire_search::Value;
use serde_json::{Value as Json, json};

use super::super::problem::{Pos, Sink};
use super::super::tree::{Content, Node};
use super::super::{SEED, Spec, suggest};
use super::{Program, parameter_names};
use crate::spec::INPUTS;

/// The placeholder for the planned number of epochs, unless a parameter has this name.
pub const EPOCHS: &str = "epochs";
/// The placeholder for the checkpoint from which a trial continues, unless a parameter has this
/// name.
pub const RESUME: &str = "resume";

/// A part of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    Text(&'a str),
    /// The value of this parameter.
    Parameter(&'a str),
    /// `{name|python}`: the same, as Python's `str` spells the value.
    Python(&'a str),
    /// `{name?on}` or `{name?on:off}`: a text that depends on whether the parameter is true.
    Flag {
        name: &'a str,
        on: &'a str,
        off: &'a str,
    },
}

impl Program {
    /// The items of `command` as they were written: a range of one argument, or of a group.
    pub fn items(&self) -> Vec<Range<usize>> {
        let mut items = Vec::new();
        let mut start = 0;
        while start < self.command.len() {
            let group = self.groups.iter().find(|group| group.start == start);
            let end = group
                .map_or(0, |group| group.end)
                .clamp(start + 1, self.command.len());
            items.push(start..end);
            start = end;
        }
        items
    }

    /// `command` in the form of a file.
    pub(in super::super) fn command_json(&self) -> Json {
        let item = |range: Range<usize>| match &self.command[range] {
            [argument] => json!(argument),
            group => json!(group),
        };
        self.items().into_iter().map(item).collect()
    }

    pub(in super::super) fn set_command(&mut self, written: &Json) {
        self.command.clear();
        self.groups.clear();
        for item in written.as_array().into_iter().flatten() {
            let start = self.command.len();
            let texts = item
                .as_array()
                .map_or(std::slice::from_ref(item), Vec::as_slice);
            let texts = texts.iter().filter_map(Json::as_str);
            self.command.extend(texts.map(str::to_owned));
            if self.command.len() > start + 1 {
                self.groups.push(start..self.command.len());
            }
        }
    }
}

/// The text before `{*}`, if this argument stands for one argument `name=value` for each parameter.
pub fn prefix_of_all(argument: &str) -> Option<&str> {
    let is_allowed = |c: char| c.is_alphanumeric() || "_-+.".contains(c);
    let prefix = argument.strip_suffix("{*}")?;
    prefix.chars().all(is_allowed).then_some(prefix)
}

/// Splits an argument: `{name}` is a parameter, `{{` and a later `}}` are braces. Other braces are
/// kept, so that JSON can be written.
///
/// - `is_parameter`: whether a text is the name of a parameter. Needed for flags, and for names
///   with other characters than letters, digits and `_-.[]`, such as `learning rate`.
pub fn pieces(argument: &str, is_parameter: impl Fn(&str) -> bool) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut at = 0;
    let mut open = 0; // `{{` without their `}}`
    while at < argument.len() {
        let rest = &argument[at..];
        let opens = rest.starts_with("{{");
        if opens || (open > 0 && rest.starts_with("}}")) {
            open += if opens { 1 } else { -1 };
            pieces.push(Piece::Text(&argument[start..=at]));
            at += 2;
            start = at;
            continue;
        }
        if let Some((inside, _)) = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'))
            && let Some(piece) = placeholder(inside, &is_parameter)
        {
            pieces.push(Piece::Text(&argument[start..at]));
            pieces.push(piece);
            at += inside.len() + 2;
            start = at;
            continue;
        }
        at += rest.chars().next().map_or(1, char::len_utf8);
    }
    pieces.push(Piece::Text(&argument[start..]));
    pieces.retain(|piece| *piece != Piece::Text(""));
    pieces
}

/// What a text in braces stands for. `None`: for itself.
fn placeholder(inside: &str, is_parameter: impl Fn(&str) -> bool) -> Option<Piece<'_>> {
    if is_plain_name(inside) || is_parameter(inside) {
        return Some(Piece::Parameter(inside));
    }
    if let Some(name) = inside
        .strip_suffix("|python")
        .filter(|name| is_parameter(name))
    {
        return Some(Piece::Python(name));
    }
    let (name, texts) = inside.split_once('?')?;
    let (on, off) = texts.split_once(':').unwrap_or((texts, ""));
    // Shells and JavaScript also have question marks in braces, but hardly before an option.
    let is_flag =
        name == RESUME || is_parameter(name) || (is_plain_name(name) && on.starts_with("--"));
    is_flag.then_some(Piece::Flag { name, on, off })
}

fn is_plain_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_alphanumeric() || "_-.[]".contains(c))
}

/// Whether there is a number that JSON spells like `5e-6`.
pub(super) fn has_bare_exponent(node: &Node) -> bool {
    match &node.content {
        Content::Scalar(_, text) => text
            .parse::<f64>()
            .is_ok_and(|number| number.is_finite() && !json!(number).to_string().contains('.')),
        Content::List(items) => items.iter().any(has_bare_exponent),
        Content::Map(entries) => entries.iter().any(|entry| has_bare_exponent(&entry.value)),
    }
}

/// The position and the path of each argument, also of those in groups.
pub(in super::super) fn places(root: &Node) -> Vec<(Pos, String)> {
    let items = root.find("command").map_or(&[][..], Node::items);
    let mut places = Vec::new();
    for (i, item) in items.iter().enumerate() {
        match &item.content {
            Content::List(group) => {
                let group = group.iter().enumerate();
                places.extend(group.map(|(j, item)| (item.at, format!("command[{i}][{j}]"))));
            }
            _ => places.push((item.at, format!("command[{i}]"))),
        }
    }
    places
}

/// Reports placeholders that cannot be filled in.
pub(in super::super) fn check_placeholders(root: &Node, spec: &Spec, sink: &mut Sink) {
    let Some(program) = &spec.program else {
        return;
    };
    let names = parameter_names(spec);
    // Other text in braces may be JSON or code, so it is only a typo if it resembles a name with
    // spaces or the like.
    let unusual = || names.iter().copied().filter(|name| !is_plain_name(name));
    let is_meant = |text: &str| {
        names.contains(text)
            || spec.step.value_named(text).is_some()
            || (!text.contains('?') && suggest::nearest(text, unusual()).is_some())
    };
    for (argument, (at, path)) in program.command.iter().zip(places(root)) {
        for piece in pieces(argument, is_meant) {
            if let Some(message) = problem(piece, argument, spec, &names) {
                sink.push(at, path.clone(), message);
            }
        }
    }
}

fn problem(
    piece: Piece<'_>,
    argument: &str,
    spec: &Spec,
    names: &BTreeSet<&str>,
) -> Option<String> {
    let hint = |name: &str| suggest::hint(name, names.iter().copied());
    match piece {
        Piece::Text(_) | Piece::Parameter(SEED) => None,
        Piece::Parameter(name) | Piece::Python(name) if names.contains(name) => None,
        Piece::Parameter(super::here::TRIAL) if spec.runs_in_place() => None,
        Piece::Parameter(key) if key.starts_with(INPUTS) => spec.step.unknown_placeholder(key),
        Piece::Python(name) | Piece::Flag { name, .. } if spec.step.value_named(name).is_some() => None,
        Piece::Parameter(EPOCHS) => (!spec.has_planned_length())
            .then(|| "{epochs} needs a number of epochs: set train.epochs".to_owned()),
        Piece::Parameter(RESUME) => argument.contains(char::is_whitespace).then(|| {
            "an argument with {resume} is left out as a whole at the first start: write an option and its value as [--resume, \"{resume}\"], or in a shell command as {resume?--resume} $BONFIRE_RESUME".to_owned()
        }),
        Piece::Parameter(name) => Some(format!(
            "{{{name}}} is not a parameter of this search; write {{{{{name}}}}} for the literal text{}",
            hint(name)
        )),
        Piece::Flag { name, .. } if names.contains(name) => (!is_boolean(spec, name)).then(|| {
            format!("{{{name}?...}} needs a parameter with values: [true, false]; write {{{name}}} for its value")
        }),
        Piece::Flag { name: RESUME, .. } => None,
        Piece::Flag { name, .. } | Piece::Python(name) => Some(format!("{name} is not a parameter of this search{}", hint(name))),
    }
}

fn is_boolean(spec: &Spec, name: &str) -> bool {
    spec.searched_parameters()
        .iter()
        .filter(|parameter| parameter.name == name)
        .all(|parameter| {
            let values = parameter.range.values().unwrap_or_default();
            !values.is_empty() && values.iter().all(|value| matches!(value, Value::Bool(_)))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(argument: &str, expected: &str) {
        let is_parameter = |name: &str| ["learning rate", "opt/β:1"].contains(&name);
        let shown = pieces(argument, is_parameter)
            .into_iter()
            .map(|piece| match piece {
                Piece::Text(text) => text.to_owned(),
                Piece::Parameter(name) | Piece::Python(name) => format!("<{name}>"),
                Piece::Flag { name, on, off } => format!("<{name}|{on}|{off}>"),
            });
        assert_eq!(shown.collect::<String>(), expected, "{argument}");
    }

    #[test]
    fn placeholders_are_parameters_and_other_braces_are_text() {
        check("--lr={lr}", "--lr=<lr>");
        check("{a}{b.c[0]}é", "<a><b.c[0]>é");
        check("{{lr}}", "{lr}");
        check("{\"a\": 1}", "{\"a\": 1}");
        check("{\"a\": {\"b\": {lr}}}", "{\"a\": {\"b\": <lr>}}");
        check("{{\"a\": {{{lr}}}}}", "{\"a\": {<lr>}}");
        check("{}{ a }{", "{}{ a }{");
        check("", "");
        check("--lr={learning rate}", "--lr=<learning rate>");
        check("{opt/β:1} {{learning rate}}", "<opt/β:1> {learning rate}");
        check("{print $1}", "{print $1}");
        check("{amp?--amp}", "<amp|--amp|>");
        check("{learning rate?a:b}", "<learning rate|a|b>");
        check("x {resume?init=resume}", "x <resume|init=resume|>");
        check("${HOME?is not set} {a?1:2}", "${HOME?is not set} {a?1:2}");
    }
}
