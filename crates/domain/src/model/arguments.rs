//! Fills in the placeholders in the arguments of a command.

mod inputs;
mod warnings;

use std::collections::BTreeSet;
use std::path::Path;

use itertools::Itertools;

use crate::search::{Assignment, Value};
use crate::spec::{
    EPOCHS, Piece, Program, RESUME, SEED, Spec, Torchrun, parameter_names, pieces, prefix_of_all,
    value_json,
};

pub use inputs::InputPlaceholders;
pub use warnings::{argument_warnings, options_without_value};

/// The program and its arguments for a trial.
///
/// - `spec`: the spec of the sweep, including its search.
/// - `resume`: the checkpoint from which the trial continues.
pub fn command_of(
    program: &Program,
    spec: &Spec,
    parameters: &Assignment,
    resume: Option<&Path>,
    inputs: &InputPlaceholders,
) -> Vec<String> {
    let names = parameter_names(spec);
    let mut values = parameters.clone();
    let provided = [
        (SEED, Some(spec.program_seed(parameters))),
        (EPOCHS, Some(Value::Int(spec.train.epochs.into()))),
        (
            RESUME,
            resume.map(|path| Value::Text(path.display().to_string())),
        ),
    ];
    for (name, value) in provided {
        if let Some(value) = value
            && !names.contains(name)
        {
            values.insert(name.to_owned(), value);
        }
    }

    for (name, value) in &inputs.0 {
        values.entry(name.clone()).or_insert_with(|| value.clone());
    }

    let mut command = fill_all(program, &names, &spec.input_values(), &values);
    let port = Torchrun::find(&command).map_or(0..0, |torchrun| torchrun.port_arguments());
    command.drain(port); // each trial gets a port of its own
    if spec.resources.min_workers() < spec.resources.workers {
        // Given a range, torchrun would wait for more nodes by itself. It gets the number of nodes
        // from an environment variable instead.
        let nodes = Torchrun::find(&command).map_or(0..0, |torchrun| torchrun.nodes_arguments());
        command.drain(nodes);
    }

    command
}

/// Prepares a program that runs in place, that is, in its user's folder: fills in the trial's name,
/// and fills the parameters into the file patterns. Other programs are left unchanged.
pub fn fill_name_and_file_patterns(program: &mut Program, label: &str, parameters: &Assignment) {
    if program.here.is_none() {
        return;
    }
    program.name_trial(label);
    for (name, value) in parameters {
        let text = text_of(program, value);
        for pattern in program.patterns_mut() {
            *pattern = pattern.replace(&format!("{{{name}}}"), &text);
        }
    }
}

/// Fills in all arguments. `names` has all parameters of the search. `values` has the parameters of
/// this trial, and the other placeholders. `of_inputs` names the parameters of the inputs' trials.
fn fill_all(
    program: &Program,
    names: &BTreeSet<&str>,
    of_inputs: &BTreeSet<String>,
    values: &Assignment,
) -> Vec<String> {
    // The parameters that no argument names.
    let mut unnamed = names.clone();
    for argument in &program.command {
        for piece in pieces(argument, |name| names.contains(name)) {
            if let Piece::Parameter(name) | Piece::Python(name) | Piece::Flag { name, .. } = piece {
                unnamed.remove(name);
            }
        }
    }

    let mut names = names.clone();
    names.extend(of_inputs.iter().map(String::as_str));
    let expand = |argument: &String| match prefix_of_all(argument) {
        Some(prefix) => Some(assignments(program, prefix, &unnamed, values)),
        None => fill(program, argument, &names, values).map(|argument| vec![argument]),
    };

    // An item is a group of arguments that belong together, such as an option and its value. If one
    // of them is left out, so is the whole item.
    let items = program.items().into_iter().filter_map(|item| {
        program.command[item]
            .iter()
            .map(&expand)
            .collect::<Option<Vec<Vec<String>>>>()
    });
    items.flatten().flatten().collect()
}

/// One argument `{prefix}{name}={value}` for each of the parameters `names` that has a value.
fn assignments(
    program: &Program,
    prefix: &str,
    names: &BTreeSet<&str>,
    values: &Assignment,
) -> Vec<String> {
    names
        .iter()
        .filter_map(|name| {
            let value = text_of(program, values.get(*name)?);
            Some(format!("{prefix}{name}={value}"))
        })
        .collect()
}

/// Fills in one argument. `None` if the argument is left out: a value is missing, or the argument
/// is only a flag that is off.
fn fill(
    program: &Program,
    argument: &str,
    names: &BTreeSet<&str>,
    values: &Assignment,
) -> Option<String> {
    let mut text = String::new();
    let mut has_flag = false;
    for piece in pieces(argument, |name| names.contains(name)) {
        match piece {
            Piece::Text(part) => text.push_str(part),
            Piece::Parameter(name) => text.push_str(&text_of(program, values.get(name)?)),
            Piece::Python(name) => text.push_str(&python_text(&value_json(values.get(name)?))),
            Piece::Flag { name, on, off } => {
                has_flag = true;
                text.push_str(match values.get(name) {
                    None if names.contains(name) => "",
                    None | Some(Value::Bool(false)) => off,
                    Some(_) => on,
                });
            }
        }
    }

    (!has_flag || !text.is_empty()).then_some(text)
}

/// JSON that PyYAML reads as the same value. In PyYAML, a number with an exponent needs a dot and a
/// signed exponent.
pub fn json_for_yaml(value: &serde_json::Value) -> String {
    let text = value.to_string();
    match (value, text.split_once('e')) {
        (serde_json::Value::Array(items), _) => {
            format!("[{}]", items.iter().map(json_for_yaml).join(","))
        }
        (serde_json::Value::Number(_), Some((digits, exponent))) => {
            let dot = if digits.contains('.') { "" } else { ".0" };
            let sign = if exponent.starts_with(['-', '+']) {
                ""
            } else {
                "+"
            };
            format!("{digits}{dot}e{sign}{exponent}")
        }
        _ => text,
    }
}

fn text_of(program: &Program, value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        value if program.dots_exponents => json_for_yaml(&value_json(value)),
        value => value_json(value).to_string(),
    }
}

/// A value as Python's `str` spells it.
pub fn python_text(value: &serde_json::Value) -> String {
    use serde_json::Value::{Array, Bool, Null, String as Text};
    match value {
        Null => "None".to_owned(),
        Bool(true) => "True".to_owned(),
        Bool(false) => "False".to_owned(),
        Text(text) => text.clone(),
        Array(items) => format!("[{}]", items.iter().map(python_repr).join(", ")),
        // Rust switches to an exponent at the same magnitudes as Python, but Python gives the
        // exponent a sign and two digits.
        real if real.is_f64() => {
            let text = format!("{:?}", real.as_f64().unwrap_or_default());
            match text.split_once('e') {
                Some((digits, exponent)) => format!(
                    "{digits}e{:+03}",
                    exponent.parse::<i32>().unwrap_or_default()
                ),
                None => text,
            }
        }
        other => other.to_string(),
    }
}

/// A value as Python's `repr` spells it: a string gets quotes.
fn python_repr(value: &serde_json::Value) -> String {
    let serde_json::Value::String(text) = value else {
        return python_text(value);
    };

    let quote = if text.contains('\'') && !text.contains('"') {
        '"'
    } else {
        '\''
    };
    let escaped = text
        .replace('\\', r"\\")
        .replace('\n', r"\n")
        .replace('\t', r"\t")
        .replace(quote, &format!(r"\{quote}"));
    format!("{quote}{escaped}{quote}")
}

/// Joins words into a shell command line, with quotes where they are necessary.
pub fn shell_line(words: &[impl AsRef<str>]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@%+,=".contains(c);
    let quoted = |word: &str| {
        if !word.is_empty() && word.chars().all(is_plain) {
            word.to_owned()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    };
    words.iter().map(|word| quoted(word.as_ref())).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `parameters`: those of the search. The trial has the first value of each, unless its name is
    /// `absent`.
    #[track_caller]
    fn check(command: &str, parameters: &str, resume: Option<&str>, expected: &[&str]) {
        let text = format!(
            "kind: sweep\nversion: 1\nname: own\ncommand: [{command}]\ntrain: {{ epochs: 9 }}\nsearch:\n  objective: {{ metric: loss }}\n  \
             limit: {{ trials: 2 }}\n  parameters: {{ absent: {{ values: [true, false] }}, {parameters} }}\n"
        );
        let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
        let mut values = Assignment::new();
        for parameter in spec.search.as_ref().unwrap().space.parameters() {
            if parameter.name != "absent" {
                values.insert(
                    parameter.name.clone(),
                    parameter.range.values().unwrap()[0].clone(),
                );
            }
        }
        let program = spec.program.as_ref().unwrap();
        assert_eq!(
            command_of(
                program,
                &spec,
                &values,
                resume.map(Path::new),
                &InputPlaceholders::unfilled(&spec)
            ),
            expected
        );
    }

    #[test]
    fn values_never_split_an_argument() {
        let parameters = "lr: { values: [1e-5] }, name: { values: ['a b; rm'] }, layers: { values: [[1, 2]] }, batch size: { values: [8] }";
        let command = "'-b={batch size}', '-d={absent}', '--lr={lr}', '{name}', '{layers}'";
        check(
            command,
            parameters,
            None,
            &["-b=8", "--lr=0.00001", "a b; rm", "[1,2]"],
        );
    }

    #[test]
    fn exponents_are_numbers_for_pyyaml() {
        let parameters =
            "a: { values: [5e-6] }, b: { values: [[1e20, 2.5e-7]] }, c: { values: ['1e-9'] }";
        check(
            "'{*}'",
            parameters,
            None,
            &["a=5.0e-6", "b=[1.0e+20,2.5e-7]", "c=1e-9"],
        );
    }

    #[test]
    fn groups_and_flags_are_left_out() {
        let parameters = "a: { values: [true, false] }, b: { values: [false, true] }";
        let command = "'{a?--a}', '{b?--b}', '{b?--b:--no-b}', '{absent?--c:--no-c}', [-d, '{absent}'], ['{b?-e}', 1], ['{a?-f}', 2]";
        check(command, parameters, None, &["--a", "--no-b", "-f", "2"]);
    }

    #[test]
    fn all_parameters_are_those_that_are_not_named_elsewhere() {
        let parameters = "a: { values: [true] }, m.lr: { values: [0.5] }, z: { values: [x] }";
        check(
            "t, '--{*}', '{a?-a}'",
            parameters,
            None,
            &["t", "--m.lr=0.5", "--z=x", "-a"],
        );
        check(
            "'{*}', 'a {*}'",
            parameters,
            None,
            &["a=true", "m.lr=0.5", "z=x", "a {*}"],
        );
    }

    #[test]
    fn epochs_and_resume_are_provided_unless_they_are_parameters() {
        let command = "'{epochs}', [-r, '{resume}'], 'x{resume?y}'";
        check(command, "", None, &["9", "x"]);
        check(command, "", Some("/a"), &["9", "-r", "/a", "xy"]);
        let parameters = "epochs: { values: [3] }, resume: { values: [false, true] }";
        check(command, parameters, Some("/a"), &["3", "-r", "false", "x"]);
    }
}
