//! Replaces `{name}` in the arguments of a command by the parameters of a trial.

use std::collections::BTreeSet;

use bonfire_domain::search::{Assignment, Value};
use bonfire_domain::spec::{Piece, Program, SEED, Spec, Torchrun, parameter_names, pieces};
use bonfire_domain::view::value_json;

/// The program and its arguments for a trial. `spec`: that of the sweep, with its search.
pub fn command_of(program: &Program, spec: &Spec, parameters: &Assignment) -> Vec<String> {
    let names = parameter_names(spec);
    let mut parameters = parameters.clone();
    if !names.contains(SEED) {
        parameters.insert(SEED.to_owned(), spec.program_seed(&parameters));
    }
    let arguments = program.command.iter();
    let mut command: Vec<String> = arguments
        .filter_map(|argument| fill(argument, &names, &parameters))
        .collect();
    let port = Torchrun::find(&command).map_or(0..0, |torchrun| torchrun.port_arguments());
    if !port.is_empty() {
        eprintln!("torchrun's --master-port is left out: each trial gets a port of its own");
        command.drain(port);
    }
    if spec.resources.min_workers() < spec.resources.workers {
        // With a range, torchrun would wait for more nodes by itself. It gets their number from a variable.
        let nodes = Torchrun::find(&command).map_or(0..0, |torchrun| torchrun.nodes_arguments());
        command.drain(nodes);
    }
    command
}

/// An argument with its parameters; `None` if this trial does not have one of them. `names`: all parameters of the search.
fn fill(argument: &str, names: &BTreeSet<&str>, parameters: &Assignment) -> Option<String> {
    let mut text = String::new();
    for piece in pieces(argument, |name| names.contains(name)) {
        match piece {
            Piece::Text(part) => text.push_str(part),
            Piece::Parameter(name) => match parameters.get(name)? {
                Value::Text(value) => text.push_str(value),
                value => text.push_str(&value_json(value).to_string()),
            },
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_never_split_an_argument() {
        let mut parameters = Assignment::new();
        parameters.insert("lr".into(), Value::Real(1e-5));
        parameters.insert("name".into(), Value::Text("a b; rm".into()));
        parameters.insert(
            "layers".into(),
            Value::List(vec![Value::Int(1), Value::Int(2)]),
        );
        parameters.insert("batch size".into(), Value::Int(8));
        let names = BTreeSet::from(["batch size", "weight decay"]);
        let fill = |argument| fill(argument, &names, &parameters);
        assert_eq!(fill("-b={batch size}").as_deref(), Some("-b=8"));
        assert_eq!(fill("-d={weight decay}"), None);
        assert_eq!(fill("--lr={lr}").as_deref(), Some("--lr=0.00001"));
        assert_eq!(fill("{name}").as_deref(), Some("a b; rm"));
        assert_eq!(fill("{layers}").as_deref(), Some("[1,2]"));
        assert_eq!(fill("--momentum={momentum}"), None);
    }
}
