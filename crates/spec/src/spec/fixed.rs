//! `--set` for a searched parameter: all trials get this value, and the parameter is removed from
//! the search.

use super::tree::{Content, Node, Scalar};
use super::{external, program};

/// Removes the parameters that `value` at `path` sets from `search.parameters`.
///
/// # Errors
/// No parameter would be left, or another part of the search uses it.
pub(super) fn fix(root: &mut Node, path: &str, value: &Node) -> Result<(), String> {
    let Some(parameters) = root.find("search.parameters").map(Node::entries) else {
        return Ok(());
    };
    if external::has_external_trials(root) || program::has_command(root) {
        return Ok(()); // its parameters are not fields of the spec
    }

    let names = parameters.iter().map(|entry| entry.key.clone());
    let (fixed, left): (Vec<String>, Vec<String>) = names.partition(|name| {
        name.strip_prefix(path)
            .is_some_and(|rest| contains(value, rest))
    });

    for name in &fixed {
        if let Some(reference) = find_reference(root, name, &left) {
            return Err(format!(
                "{name} is searched, and {reference} refers to it: change that first, or narrow the search with --set search.parameters.{name}=..."
            ));
        }
    }

    if !fixed.is_empty() && left.is_empty() {
        return Err(
            "this is the only searched parameter, so nothing would be left to search; remove search from the spec"
                .to_owned(),
        );
    }

    if let Some(parameters) = root.find_mut(&["search", "parameters"])
        && let Content::Map(entries) = &mut parameters.content
    {
        entries.retain(|entry| !fixed.contains(&entry.key));
    }

    Ok(())
}

/// Whether a value contains the rest of a path, such as `[0]` or `.lr`.
fn contains(value: &Node, rest: &str) -> bool {
    if rest.is_empty() {
        return true;
    }
    if !rest.starts_with(['.', '[']) {
        return false; // a longer name
    }
    let end = rest[1..].find(['.', '[']).map_or(rest.len(), |at| at + 1);
    let (key, rest) = rest.split_at(end);
    match &value.content {
        Content::Map(_) => {
            let entry = key.strip_prefix('.').and_then(|key| value.get(key));
            entry.is_some_and(|entry| contains(&entry.value, rest))
        }
        Content::List(items) => {
            let index = key.strip_prefix('[').and_then(|key| key.strip_suffix(']'));
            let item = index.and_then(|index| items.get(index.parse::<usize>().ok()?));
            item.is_some_and(|item| contains(item, rest))
        }
        Content::Scalar(..) => false,
    }
}

/// Another part of the search that refers to a parameter.
///
/// - `others`: the other parameters.
fn find_reference(root: &Node, name: &str, others: &[String]) -> Option<String> {
    let search = root.find("search")?;
    let items = |key: &str| search.find(key).map_or(&[][..], Node::items);
    let requires = |item: &Node| match &item.content {
        Content::Scalar(Scalar::Text(text), _) => mentions(text, name),
        _ => false,
    };
    if let Some(at) = items("require").iter().position(requires) {
        return Some(format!("search.require[{at}]"));
    }
    if let Some(at) = items("start").iter().position(|p| p.get(name).is_some()) {
        return Some(format!("search.start[{at}]"));
    }
    let parameters = &search.get("parameters")?.value;
    let depends = |other: &&String| {
        let when = parameters
            .get(other)
            .and_then(|entry| entry.value.get("when"));
        when.is_some_and(|when| when.value.get(name).is_some())
    };
    let other = others.iter().find(depends)?;
    Some(format!("the condition of search.parameters.{other}"))
}

/// Whether an expression contains this name.
fn mentions(text: &str, name: &str) -> bool {
    let is_name_char = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '[');
    text.match_indices(name).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        let after = text[at + name.len()..].chars().next();
        !before.is_some_and(is_name_char) && !after.is_some_and(is_name_char)
    })
}

#[cfg(test)]
mod tests {
    use super::super::check;

    /// `expected`: the parameters that are still searched after `--set`, or a part of the error.
    #[track_caller]
    fn check_set(search: &str, set: &str, expected: Result<&[&str], &str>) {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\ntask: classification\ndata: {{ dataset: ./d.csv, label: y }}\n\
             model: {{ kind: mlp, hidden: [8, 8] }}\nsearch:\n  limit: {{ trials: 4 }}\n{search}"
        );
        let (path, value) = set.split_once('=').unwrap_or_default();
        let found = check(text.as_bytes(), &[(path.to_owned(), value.to_owned())]);
        match (found, expected) {
            (Ok(spec), Ok(names)) => {
                let space = spec.search.map(|search| search.space);
                let left: Vec<&str> = space
                    .iter()
                    .flat_map(|space| space.parameters())
                    .map(|p| p.name.as_str())
                    .collect();
                assert_eq!(left, names, "{set}");
            }
            (Err(problems), Err(part)) => {
                let all: Vec<String> = problems.iter().map(ToString::to_string).collect();
                assert!(all.join("\n").contains(part), "{set}: {all:?}");
            }
            (found, _) => panic!("{set}: {found:?}"),
        }
    }

    const TWO_PARAMETERS: &str = "  parameters:\n    optimizer.lr: { min: 0.001, max: 0.1 }\n    model.hidden[0]: { values: [8, 16] }\n";

    #[test]
    fn a_parameter_that_is_set_is_not_searched() {
        check_set(
            TWO_PARAMETERS,
            "optimizer.lr=1e-3",
            Ok(&["model.hidden[0]"]),
        );
        check_set(TWO_PARAMETERS, "model.hidden[0]=32", Ok(&["optimizer.lr"]));
        check_set(
            TWO_PARAMETERS,
            "model.hidden=[32, 16]",
            Ok(&["optimizer.lr"]),
        );
        check_set(
            TWO_PARAMETERS,
            "optimizer={ lr: 0.5 }",
            Ok(&["model.hidden[0]"]),
        );
        let both: &[&str] = &["model.hidden[0]", "optimizer.lr"];
        check_set(TWO_PARAMETERS, "optimizer={ weight_decay: 0.5 }", Ok(both));
        check_set(TWO_PARAMETERS, "train.epochs=3", Ok(both));
        check_set(
            TWO_PARAMETERS,
            "search.parameters.optimizer.lr.max=0.5",
            Ok(both),
        );
    }

    /// Checks that the only parameter is still searched.
    #[track_caller]
    fn check_unchanged(trials: &str, parameter: &str, set: &str) {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\n{trials}\nsearch:\n  limit: {{ trials: 4 }}\n  \
             objective: {{ metric: valid.loss }}\n  parameters: {{ {parameter}: {{ values: [b, c] }} }}\n"
        );
        let set = [(set.to_owned(), "d".to_owned())];
        let spec = check(text.as_bytes(), &set).unwrap_or_else(|problems| panic!("{problems:?}"));
        let left = spec.search.map(|search| search.space.parameters().len());
        assert_eq!(left, Some(1));
    }

    #[test]
    fn parameters_of_commands_and_longer_names_are_still_searched() {
        check_unchanged("command: [a, \"{name}\"]", "name", "name");
        let custom = "task: classification\ndata: { dataset: ./d.csv, label: y }\nmodel: { kind: custom, name: m }";
        check_unchanged(custom, "model.options.größe", "model.options.gr");
    }

    #[test]
    fn a_parameter_that_the_search_refers_to_cannot_be_set() {
        let one = "  parameters: { optimizer.lr: { min: 0.001, max: 0.1 } }\n";
        check_set(one, "optimizer.lr=1e-3", Err("nothing would be left"));
        let require = format!("{TWO_PARAMETERS}  require: [\"optimizer.lr < 0.05\"]\n");
        check_set(
            &require,
            "optimizer.lr=1e-3",
            Err("search.require[0] refers to it"),
        );
        check_set(&require, "model.hidden[0]=8", Ok(&["optimizer.lr"]));
        let start = format!("{TWO_PARAMETERS}  start: [ {{ optimizer.lr: 0.01 }} ]\n");
        check_set(
            &start,
            "optimizer.lr=1e-3",
            Err("search.start[0] refers to it"),
        );
        let when = "  parameters:\n    optimizer.kind: { values: [sgd, adam] }\n    optimizer.momentum: { min: 0.1, max: 0.9, when: { optimizer.kind: sgd } }\n";
        check_set(when, "optimizer.kind=sgd", Err("optimizer.momentum"));
    }
}
