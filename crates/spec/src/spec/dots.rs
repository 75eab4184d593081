//! Reads a key with dots as nested maps: `train.epochs: 7` is `train: { epochs: 7 }`.

use super::field::{self, Table};
use super::problem::Sink;
use super::tree::{Content, Entry, Node};

/// Nests the keys that are paths of fields or groups, and reports what is then set twice. Keys
/// inside the value of a field, such as the names of parameters, keep their dots.
pub(super) fn expand(table: Table, root: &mut Node, sink: &mut Sink) {
    expand_group(table, root, "", sink);
}

fn expand_group(table: Table, node: &mut Node, group: &str, sink: &mut Sink) {
    let Content::Map(entries) = &mut node.content else {
        return;
    };
    for mut entry in std::mem::take(entries) {
        let path = field::join(group, &entry.key);
        let is_field = table.at(&path).next().is_some();
        let is_group = !is_field && table.is_group(&path);
        if is_group {
            expand_group(table, &mut entry.value, &path, sink);
        }
        if is_field || is_group {
            merge(table, entries, nested(entry), group, sink);
        } else {
            entries.push(entry);
        }
    }
}

fn nested(mut entry: Entry) -> Entry {
    while let Some((outer, key)) = entry.key.rsplit_once('.') {
        let inner = Entry {
            key: key.to_owned(),
            at: entry.at,
            value: entry.value,
        };
        entry = inner.below(outer);
    }
    entry
}

/// Adds an entry to those of a group.
fn merge(table: Table, entries: &mut Vec<Entry>, new: Entry, group: &str, sink: &mut Sink) {
    let Some(old) = entries.iter_mut().find(|old| old.key == new.key) else {
        entries.push(new);
        return;
    };
    let path = field::join(group, &new.key);
    let is_group = table.is_group(&path);
    if is_group && old.value.is_null() {
        *old = new;
        return;
    }
    if is_group && new.value.is_null() {
        return;
    }
    match (&mut old.value.content, new.value.content) {
        (Content::Map(entries), Content::Map(added)) if is_group => {
            for entry in added {
                merge(table, entries, entry, &path, sink);
            }
        }
        (Content::Scalar(first, _), Content::Scalar(second, _)) if *first == second => {}
        _ => {
            let message = format!("is already set in line {}; leave one out", old.at.line);
            sink.push(new.at, path, message);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::check;

    const HEAD: &str = "kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop }\n";

    #[test]
    fn a_key_with_dots_is_the_same_as_nested_keys() {
        let read = |rest: &str| check(format!("{HEAD}{rest}").as_bytes(), &[]).unwrap();
        let nested = read("train: { epochs: 7 }\ncheckpoint: { keep: { best: 3, last: 4 } }");
        for rest in [
            "train.epochs: 7\ncheckpoint.keep.best: 3\ncheckpoint.keep.last: 4",
            "train:\ntrain.epochs: 7\ncheckpoint.keep: { best: 3 }\ncheckpoint: { keep.last: 4 }",
            "train.epochs: 7\ntrain: { epochs: 7 }\ncheckpoint.keep: { best: 3, last: 4 }",
        ] {
            assert_eq!(read(rest).resolved(), nested.resolved(), "{rest}");
        }
    }

    #[test]
    fn each_mistake_is_one_problem() {
        for (rest, expected) in [
            (
                "train: { epochs: 2 }\ntrain.epochs: 7",
                "6:1: train.epochs: is already set in line 5",
            ),
            ("train.epochs: many", "5:15: train.epochs: expected"),
            ("train.epoch: 7", "5:1: train.epoch: unknown key"),
        ] {
            let problems = check(format!("{HEAD}{rest}").as_bytes(), &[]).unwrap_err();
            assert_eq!(problems.len(), 1, "{problems:?}");
            assert!(
                problems[0].to_string().starts_with(expected),
                "{problems:?}"
            );
        }
    }
}
