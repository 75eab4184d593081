//! `--set path=value`: sets values before the spec is checked.

mod scheduler;

use super::fixed;
use super::problem::{Pos, Sink};
use super::tree::{self, Content, Entry, Node};

/// Sets each value at its path. Later ones replace earlier ones. Values are YAML, including lists
/// and maps. They have no position, since they are not in the file.
pub(super) fn apply(root: &mut Node, overrides: &[(String, String)], sink: &mut Sink) {
    let scheduler_kind = scheduler::kind_of(root);
    for (path, value) in overrides {
        if value.trim().is_empty() {
            sink.push(Pos::default(), path.clone(), "--set: no value after the =");
            continue;
        }
        let hint =
            "; a text with special characters needs quotes, as in --set 'data.decimal=\",\"'";
        let mut node = match tree::parse_with(tree::Syntax::Strict, value.as_bytes(), hint) {
            Ok(node) => node,
            Err(problems) => {
                for problem in problems {
                    let message = format!("--set: {}", problem.message);
                    sink.push(Pos::default(), path.clone(), message);
                }
                continue;
            }
        };
        clear_positions(&mut node);
        let result = fixed::fix(root, path, &node).and_then(|()| set(root, path, node));
        if let Err(message) = result {
            sink.push(Pos::default(), path.clone(), format!("--set: {message}"));
        }
    }
    if let Some(old_kind) = scheduler_kind {
        scheduler::adapt(root, &old_kind);
    }
}

fn clear_positions(node: &mut Node) {
    node.change_positions(&|at| *at = Pos::default());
}

/// Sets a value. Keys may contain dots, as in `search.parameters`, so the longest matching key is
/// used.
pub(super) fn set(node: &mut Node, path: &str, value: Node) -> Result<(), String> {
    if path.is_empty() || path.split('.').any(str::is_empty) {
        return Err("expected a path such as optimizer.lr".into());
    }
    set_below(node, path, value, false)
}

/// - `has_dotted_keys`: whether a new key may contain dots.
fn set_below(
    node: &mut Node,
    path: &str,
    value: Node,
    has_dotted_keys: bool,
) -> Result<(), String> {
    if node.is_null() {
        node.content = Content::Map(Vec::new());
    }

    let Content::Map(entries) = &mut node.content else {
        return Err(format!(
            "cannot set {path:?} in {}, which is not a map",
            node.describe()
        ));
    };

    let existing = entries
        .iter()
        .enumerate()
        .filter(|(_, entry)| {
            path.strip_prefix(entry.key.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        })
        .max_by_key(|(_, entry)| entry.key.len());
    if let Some((i, entry)) = existing {
        let rest = &path[entry.key.len()..];
        let is_parameters = entry.key == "parameters";
        return match rest.strip_prefix('.') {
            None if rest.is_empty() => {
                entries[i] = Entry {
                    value,
                    ..entry.clone()
                };
                Ok(())
            }
            Some(rest) => set_below(&mut entries[i].value, rest, value, is_parameters),
            None => set_item(&mut entries[i].value, rest, value),
        };
    }

    let (key, rest) = match path.split_once('.') {
        Some((key, rest)) if !has_dotted_keys => (key, Some(rest)),
        _ => (path, None),
    };
    if key.ends_with(']') && !has_dotted_keys {
        return Err(
            "cannot set an entry of a list that is not in the file; set the whole list".into(),
        );
    }

    let mut entry = Entry {
        key: key.into(),
        at: Pos::default(),
        value,
    };

    if let Some(rest) = rest {
        let mut inner = Node::map(Pos::default());
        set_below(&mut inner, rest, entry.value, key == "parameters")?;
        entry.value = inner;
    }

    entries.push(entry);
    Ok(())
}

/// Sets an entry of a list. `rest` is, for example, `[2]`.
fn set_item(node: &mut Node, rest: &str, value: Node) -> Result<(), String> {
    let index = rest
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let Some(index) = index.and_then(|index| index.parse::<usize>().ok()) else {
        return Err(format!("{rest:?} is not an index such as [0]"));
    };
    let Content::List(items) = &mut node.content else {
        return Err(format!("{} has no entries", node.describe()));
    };
    let count = items.len();
    match items.get_mut(index) {
        Some(item) => *item = value,
        None => {
            return Err(format!(
                "the list has {count} entries; there is no [{index}]"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(text: &str, path: &str, value: &str, expected: Result<&str, &str>) {
        let mut root = tree::parse(text.as_bytes()).unwrap();
        let mut sink = Sink::default();
        apply(&mut root, &[(path.into(), value.into())], &mut sink);
        let problems = sink.into_problems();
        match expected {
            Ok(expected) => {
                let mut expected = tree::parse(expected.as_bytes()).unwrap();
                clear_positions(&mut expected);
                clear_positions(&mut root);
                assert_eq!((root, problems), (expected, vec![]), "{path}={value}");
            }
            Err(message) => {
                let found: Vec<&str> = problems.iter().map(|p| p.message.as_str()).collect();
                assert_eq!(found, [format!("--set: {message}")], "{path}={value}");
            }
        }
    }

    #[test]
    fn values_are_replaced_added_and_nested() {
        check("{a: {b: 1}}", "a.b", "2", Ok("{a: {b: 2}}"));
        check(
            "{a: {b: 1}}",
            "a.c",
            "[x, 1e-3]",
            Ok("{a: {b: 1, c: [x, 1e-3]}}"),
        );
        check(
            "{a: 1}",
            "b.c.d",
            "{e: 1}",
            Ok("{a: 1, b: {c: {d: {e: 1}}}}"),
        );
        check("{a: ~}", "a.b", "1", Ok("{a: {b: 1}}"));
        check("{a: [1, 2]}", "a[1]", "3", Ok("{a: [1, 3]}"));
    }

    #[test]
    fn keys_with_dots_are_found_and_created() {
        let text = "{search: {parameters: {\"m.h[0]\": {min: 1}}}}";
        check(
            text,
            "search.parameters.m.h[0].min",
            "2",
            Ok(&text.replace('1', "2")),
        );
        check(
            text,
            "search.parameters.o.lr",
            "{min: 3}",
            Ok("{search: {parameters: {\"m.h[0]\": {min: 1}, o.lr: {min: 3}}}}"),
        );
        check(
            "{a: 1}",
            "search.parameters.o.lr",
            "{min: 3}",
            Ok("{a: 1, search: {parameters: {o.lr: {min: 3}}}}"),
        );
    }

    #[test]
    fn invalid_paths_are_refused() {
        check(
            "{a: 1}",
            "a.b",
            "1",
            Err("cannot set \"b\" in 1, which is not a map"),
        );
        check(
            "{a: [1]}",
            "a[1]",
            "1",
            Err("the list has 1 entries; there is no [1]"),
        );
        check("{a: 1}", "a[0]", "1", Err("1 has no entries"));
        check(
            "{a: 1}",
            "b[0]",
            "1",
            Err("cannot set an entry of a list that is not in the file; set the whole list"),
        );
        check(
            "{a: 1}",
            "a..b",
            "1",
            Err("expected a path such as optimizer.lr"),
        );
        check("{a: 1}", "a", " ", Err("no value after the ="));
    }
}
