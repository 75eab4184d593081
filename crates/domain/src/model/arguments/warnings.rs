//! Finds mistakes in `command`.

use bonfire_search::{Condition, Parameter};

use crate::spec::{Piece, Problem, Spec, parameter_names, pieces};

pub fn argument_warnings(spec: &Spec) -> Vec<Problem> {
    cargo_run_warning(spec).into_iter().collect()
}

fn cargo_run_warning(spec: &Spec) -> Option<Problem> {
    let mut cargo_arguments = spec
        .program
        .as_ref()?
        .command
        .iter()
        .flat_map(|argument| argument.split_whitespace())
        .skip_while(|word| word.rsplit('/').next() != Some("cargo"))
        .skip(1);
    let subcommand = cargo_arguments.find(|word| !word.starts_with(['+', '-']))?;
    let message = "cargo run compiles the program again for each trial, and needs Rust on each worker: write build: { command: cargo build --release, product: target/release/NAME } and command: [target/release/NAME]";
    matches!(subcommand, "run" | "r").then(|| Problem::at_path("command", message))
}

/// The options that may lose their value. In a trial that lacks a conditional parameter, an
/// argument that names the parameter is left out. An option before that argument stays, and so
/// takes the next argument as its value.
pub fn options_without_value(spec: &Spec) -> Vec<Problem> {
    let (Some(program), Some(search)) = (&spec.program, &spec.search) else {
        return Vec::new();
    };

    let names = parameter_names(spec);
    let parameters = search.space.parameters();
    let mut problems = Vec::new();
    for (index, item) in program.items().into_iter().enumerate() {
        let Some(option) = item
            .start
            .checked_sub(1)
            .and_then(|previous| program.command.get(previous))
        else {
            continue;
        };
        let [value] = &program.command[item] else {
            continue;
        };

        let absent = pieces(value, |name| names.contains(name))
            .into_iter()
            .find_map(|piece| match piece {
                Piece::Parameter(name) | Piece::Python(name) if may_be_absent(parameters, name) => {
                    Some(name)
                }
                _ => None,
            });
        if let Some(absent) = absent
            && let Some(remedy) = remedy(option, value)
        {
            let message = format!(
                "in trials without the conditional parameter {absent}, this argument is left out, and {option} stays without its value: {remedy}"
            );
            problems.push(Problem::at_path(format!("command[{index}]"), message));
        }
    }
    problems
}

/// How to keep `option` from staying without its `value`. `None` if the two arguments are not an
/// option and its value.
fn remedy(option: &str, value: &str) -> Option<String> {
    let is_option = option.starts_with('-')
        && option.contains(char::is_alphabetic)
        && !option.contains(['=', '{', ' ']);
    if !is_option || value.starts_with('-') {
        return None;
    }

    if value.contains(' ') {
        // A whole command line, as after `sh -c`.
        Some("pass the parameter in an argument of its own".to_owned())
    } else if value.contains('=') {
        // `value` is a Hydra-style `key=value`, so `option` is a switch that takes no value.
        None
    } else {
        Some(format!(
            "write [{option}, \"{value}\"], so that both are left out"
        ))
    }
}

/// Whether some trials may lack the parameter `name`. In `parameters`, a conditional parameter
/// comes after its parents, the parameters that its conditions name.
fn may_be_absent(parameters: &[Parameter], name: &str) -> bool {
    let mut absent: Vec<&str> = Vec::new();
    for parameter in parameters {
        let may_be_false = |condition: &Condition| {
            let parent = parameters
                .iter()
                .find(|parent| parent.name == condition.parameter);
            let values = parent.and_then(|parent| parent.range.values());
            let allows_all = values.is_some_and(|values| {
                values.iter().all(|value| {
                    condition
                        .any_of
                        .iter()
                        .any(|allowed| allowed.is_same(value))
                })
            });
            !allows_all || absent.contains(&condition.parameter.as_str())
        };
        if parameter.when.iter().any(may_be_false) {
            absent.push(&parameter.name);
        }
    }
    absent.contains(&name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_options_that_can_lose_their_value_are_found() {
        for (arguments, expected) in [
            ("--m, '{m}'", Some("write [--m, \"{m}\"]")),
            ("-m, '{m}e-3', --kind, '{kind}'", Some("-m stays")),
            ("-c, 'train --m={m}'", Some("an argument of its own")),
            ("[--m, '{m}']", None),
            ("--fast, '--m={m}'", None),
            ("--multirun, 'm={m}'", None),
            ("--kind=sgd, '{m}'", None),
            ("--, '{m}'", None),
            ("--kind, '{kind}', --always, '{always}'", None),
        ] {
            let text = format!(
                "kind: sweep\nversion: 1\nname: a\ncommand: [train, {arguments}]\nsearch:\n  objective: {{ metric: loss }}\n  \
                 limit: {{ trials: 2 }}\n  parameters:\n    kind: {{ values: [sgd, adam] }}\n    \
                 m: {{ values: [1, 2], when: {{ kind: [sgd] }} }}\n    always: {{ values: [1, 2], when: {{ kind: [sgd, adam] }} }}\n"
            );
            let found = options_without_value(&crate::spec::check(text.as_bytes(), &[]).unwrap());
            assert_eq!(found.len(), usize::from(expected.is_some()), "{arguments}");
            if let Some(expected) = expected {
                assert_eq!(found[0].path, "command[2]");
                assert!(found[0].message.contains(expected), "{found:?}");
            }
        }
    }
}
