//! Warns about probable mistakes in `command`.

use bonfire_search::{Condition, Parameter};

use crate::spec::{Piece, Problem, Spec, parameter_names, pieces};

pub fn argument_warnings(spec: &Spec) -> Vec<Problem> {
    let mut warnings = options_without_value(spec);
    warnings.extend(cargo_run(spec));
    warnings
}

fn cargo_run(spec: &Spec) -> Option<Problem> {
    let command = spec.program.as_ref()?.command.iter();
    let words = command.flat_map(|argument| argument.split_whitespace());
    let mut after = words
        .skip_while(|word| word.rsplit('/').next() != Some("cargo"))
        .skip(1);
    let subcommand = after.find(|word| !word.starts_with(['+', '-']))?;
    let message = "cargo run compiles the program again for each trial, and needs Rust on each worker: write build: { command: cargo build --release, product: target/release/NAME } and command: [target/release/NAME]";
    matches!(subcommand, "run" | "r").then(|| Problem::at_path("command", message))
}

/// An argument that names an absent parameter is left out. If that argument is the value of the
/// preceding option, the option stays, and takes the next argument as its value.
fn options_without_value(spec: &Spec) -> Vec<Problem> {
    let (Some(program), Some(search)) = (&spec.program, &spec.search) else {
        return Vec::new();
    };

    let names = parameter_names(spec);
    let parameters = search.space.parameters();
    let items = program.items().into_iter().enumerate();
    let warnings = items.filter_map(|(index, item)| {
        let option = program.command.get(item.start.checked_sub(1)?)?;
        let [value] = &program.command[item] else {
            return None;
        };
        let mut pieces = pieces(value, |name| names.contains(name)).into_iter();
        let absent = pieces.find_map(|piece| match piece {
            Piece::Parameter(name) | Piece::Python(name) if may_be_absent(parameters, name) => Some(name),
            _ => None,
        })?;

        let is_option = option.starts_with('-')
            && option.contains(char::is_alphabetic)
            && !option.contains(['=', '{', ' ']);
        let remedy = match value {
            _ if !is_option || value.starts_with('-') => return None,
            // The text of `sh -c`.
            text if text.contains(' ') => "pass the parameter in an argument of its own".to_owned(),
            // A Hydra-style setting that follows a switch.
            text if text.contains('=') => return None,
            _ => format!("write [{option}, \"{value}\"], so that both are left out"),
        };

        let message = format!(
            "in trials without the conditional parameter {absent}, this argument is left out, and {option} stays without its value: {remedy}"
        );
        Some(Problem::at_path(format!("command[{index}]"), message))
    });
    warnings.collect()
}

/// Whether some trials may lack the parameter `name`. `parameters` lists parents before their
/// children.
fn may_be_absent(parameters: &[Parameter], name: &str) -> bool {
    let mut absent: Vec<&str> = Vec::new();
    for parameter in parameters {
        let may_fail = |condition: &Condition| {
            let mut parents = parameters.iter();
            let parent = parents.find(|parent| parent.name == condition.parameter);
            let values = parent.and_then(|parent| parent.range.values());
            let allows_all = values.is_some_and(|values| {
                let mut values = values.iter();
                values.all(|value| condition.any_of.iter().any(|one| one.is_same(value)))
            });
            !allows_all || absent.contains(&condition.parameter.as_str())
        };
        if parameter.when.iter().any(may_fail) {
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
    fn only_options_that_can_lose_their_value_get_a_warning() {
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
            let found = argument_warnings(&crate::spec::check(text.as_bytes(), &[]).unwrap());
            assert_eq!(found.len(), usize::from(expected.is_some()), "{arguments}");
            if let Some(expected) = expected {
                assert_eq!(found[0].path, "command[2]");
                assert!(found[0].message.contains(expected), "{found:?}");
            }
        }
    }
}
