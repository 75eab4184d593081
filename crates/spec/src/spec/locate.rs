//! Finds the position of a field in the text of a spec, for problems that depend on the data.

use super::check;
use super::problem::{Pos, Problem};
use super::tree::Node;

/// Adds the positions of their fields to problems, if the text contains them.
pub fn place(problems: &mut [Problem], text: &[u8]) {
    if let Ok(root) = check::parse(text) {
        problems
            .iter_mut()
            .for_each(|problem| place_in(&root, problem));
    }
}

pub(super) fn place_in(root: &Node, problem: &mut Problem) {
    if problem.line == 0
        && let Some(at) = find(root, &problem.path)
    {
        problem.line = at.line;
        problem.column = at.column;
    }
}

/// The position of the value at a dotted path, or of its key if the value begins on another line.
/// For list entries, the position of the list. If the text does not contain the path, the position
/// of its nearest parent.
fn find(root: &Node, path: &str) -> Option<Pos> {
    let keys: Vec<&str> = match path.strip_prefix("search.parameters.") {
        Some(name) => vec!["search", "parameters", name], // a single key with dots
        None => path
            .split('.')
            .filter_map(|key| key.split('[').next())
            .collect(),
    };
    let mut node = root;
    let mut found = None;
    for key in keys {
        let Some(entry) = node.get(key) else {
            break;
        };
        node = &entry.value;
        let is_same_line = node.at.line == entry.at.line;
        found = Some(if is_same_line { node.at } else { entry.at });
    }
    found
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::tree;
    use super::*;

    const TEXT: &str = "# a: comment\nkind: sweep\ndata:\n  dataset: ./a.csv\n\n  split: { train: 0.8, valid: 0.2 }\n  label: y\nmodel: { kind: mlp,\n         hidden: [1, 2] }\nlabel: no\nsearch:\n  parameters:\n    data.batch: { values: [1, 2] }\n    model.hidden[0]: { min: 1, max: 2 }\n";

    #[track_caller]
    fn check(path: &str, expected: Option<(u32, u32)>) {
        let root = tree::parse(TEXT.as_bytes()).unwrap();
        let found = find(&root, path).map(|p| (p.line, p.column));
        assert_eq!(found, expected, "{path}");
    }

    #[test]
    fn values_are_found_in_block_and_flow_maps() {
        check("kind", Some((2, 7)));
        check("data.dataset", Some((4, 12)));
        check("data.split.valid", Some((6, 31)));
        check("data.label", Some((7, 10)));
        check("model.kind", Some((8, 16)));
        check("model.hidden[1]", Some((9, 18)));
        check("data", Some((3, 1)));
        check("search.parameters.data.batch", Some((13, 17)));
        check("search.parameters.model.hidden[0]", Some((14, 22)));
    }

    #[test]
    fn missing_fields_have_the_position_of_their_parent() {
        check("data.batch", Some((3, 1)));
        check("data.split.seed", Some((6, 10)));
        check("search.parameters.model.norm", Some((12, 3)));
        check("train.epochs", None);
    }
}
