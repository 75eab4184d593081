//! Lays the settings of a file or a variant over those that it inherits.

use super::super::external::is_in;
use super::super::field::{self, join};
use super::super::field_type::FieldType;
use super::super::fields::SWEEP;
use super::super::no_effect::NETWORK_KEYS;
use super::super::tree::{Content, Entry, Node};
use super::super::{external, overrides, program};
use super::VARIANTS;

const PARAMETERS: &str = "search.parameters";
const METRIC: &str = "search.objective.metric";
/// The groups whose `kind` decides which settings they have.
const WITH_KINDS: [&str; 5] = [
    "model",
    "optimizer",
    "schedule",
    "search.sampler",
    "search.scheduler",
];
/// Settings outside `model` that trees lack, besides [`NETWORK_KEYS`].
const NOT_FOR_TREES: [&str; 5] = [
    "resources.gpu",
    "resources.gpu_memory",
    "resources.workers",
    "train.device",
    "data.augment",
];
/// Settings outside `model` that only one kind of model has.
const ONLY_FOR: [(&str, &str); 2] = [
    ("train.trees_version", "trees"),
    ("optimizer.body_lr", "pretrained"),
];

pub(super) fn merged(mut base: Node, changes: Node) -> Node {
    let had_parameters = !parameters(&base).is_empty();
    let length = base.find("search.scheduler.max").cloned();
    for group in WITH_KINDS {
        let path = join(group, "kind");
        if let Some(kind) = changes.word_at(&path)
            && base.word_at(&path) != Some(kind)
        {
            drop_other_kinds(&mut base, group, kind);
        }
    }
    if let Some(metric) = changes.word_at(METRIC)
        && base.word_at(METRIC) != Some(metric)
    {
        remove_settings(&mut base, "", &|path| path == "search.objective.goal");
    }
    // The parameters of a program are no settings.
    if !program::has_command(&base) && !external::has_external_trials(&base) {
        end_fixed_searches(&mut base, &changes);
    }

    base.at = changes.at;
    overlay(&mut base, changes, "");
    if had_parameters && parameters(&base).is_empty() {
        end_search(&mut base);
    }
    // The last rung was the length of a trial.
    if let Some(length) = length
        && ["search.scheduler.max", "train.epochs", "trials"]
            .iter()
            .all(|path| base.find(path).is_none())
    {
        let _ = overrides::set(&mut base, "train.epochs", length);
    }
    base
}

/// Merges two maps.
fn overlay(base: &mut Node, changes: Node, path: &str) {
    let Content::Map(changes) = changes.content else {
        return;
    };
    let is_group = SWEEP.is_group(path);
    let is_map = |node: &Node| matches!(node.content, Content::Map(_));
    for change in changes {
        let change = if is_group {
            nested_in_field(change, path)
        } else {
            change
        };
        let is_replaced_whole = [PARAMETERS, VARIANTS].contains(&path);
        if is_map(&change.value) && !is_replaced_whole {
            if !base.get(&change.key).is_some_and(|old| is_map(&old.value)) {
                base.put(Entry {
                    value: Node::map(change.value.at),
                    ..change.clone()
                });
            }
            if let Some(old) = base.find_mut(&[&change.key]) {
                overlay(old, change.value, &join(path, &change.key));
            }
        } else if !change.value.is_null() {
            base.put(change);
        } else if base.remove(&change.key).is_none() && !is_group && path != PARAMETERS {
            // Within a value, null may have a meaning of its own.
            base.put(change);
        }
    }
}

/// `env.MODE: fast` is `env: { MODE: fast }`. The same goes for the other settings that are maps.
fn nested_in_field(entry: Entry, group: &str) -> Entry {
    let path = join(group, &entry.key);
    let is_map = |ty| {
        matches!(
            ty,
            FieldType::Parameters | FieldType::Map { .. } | FieldType::MapOrList { .. }
        )
    };
    let mut maps = field::all().filter(|field| is_map(field.ty));
    let Some(inner) = maps.find_map(|field| path.strip_prefix(field.path)?.strip_prefix('.'))
    else {
        return entry;
    };
    let Some(outer) = entry
        .key
        .strip_suffix(inner)
        .and_then(|key| key.strip_suffix('.'))
    else {
        return entry;
    };

    let innermost = Entry {
        key: inner.to_owned(),
        ..entry.clone()
    };
    outer.rsplit('.').fold(innermost, Entry::below)
}

fn parameters(root: &Node) -> &[Entry] {
    root.find(PARAMETERS).map_or(&[], Node::entries)
}

/// Drops the settings and the ranges that the new kind of a group does not have.
fn drop_other_kinds(root: &mut Node, group: &str, kind: &str) {
    let is_model = group == "model";
    let is_foreign = |path: &str| {
        let is_of_other = |(own, owner): &(&str, &str)| path == *own && kind != *owner;
        let is_for_networks = is_in(&NETWORK_KEYS, path) || is_in(&NOT_FOR_TREES, path);
        if is_model && (ONLY_FOR.iter().any(is_of_other) || (kind == "trees" && is_for_networks)) {
            return true;
        }
        let mut fields = field::at(path).peekable();
        is_in(&[group], path)
            && fields.peek().is_some()
            && !fields.any(|field| field.exists_for(kind))
    };

    remove_settings(root, "", &|path| {
        is_foreign(path) || (is_model && path == group)
    });
    remove_parameters(root, &|name| is_foreign(setting_of(name)));
}

fn remove_settings(node: &mut Node, group: &str, is_removed: &dyn Fn(&str) -> bool) {
    if let Content::Map(entries) = &mut node.content
        && SWEEP.is_group(group)
    {
        entries.retain(|entry| !is_removed(&join(group, &entry.key)));
        for entry in entries {
            remove_settings(&mut entry.value, &join(group, &entry.key), is_removed);
        }
    }
}

/// `model.hidden` for `model.hidden[0]`.
fn setting_of(parameter: &str) -> &str {
    parameter.split('[').next().unwrap_or(parameter)
}

/// Takes the settings that `changes` fixes out of the search.
fn end_fixed_searches(root: &mut Node, changes: &Node) {
    let is_fixed = |name: &str| {
        let lists = ["model.hidden", "model.channels"];
        let fixes_length =
            name == "model.layers" && lists.iter().any(|list| changes.find(list).is_some());
        fixes_length || changes.find(setting_of(name)).is_some()
    };
    // A parameter may exist only for other values of a setting that is now fixed.
    let can_hold = |condition: &Entry| {
        let Some(value) = changes.word_at(&condition.key) else {
            return true;
        };
        match &condition.value.content {
            Content::List(allowed) => allowed.iter().any(|one| one.word() == Some(value)),
            _ => condition.value.word() == Some(value),
        }
    };
    let is_unused = |parameter: &&Entry| {
        let conditions = parameter.value.find("when").map_or(&[][..], Node::entries);
        !conditions.iter().all(can_hold)
    };
    let unused: Vec<String> = parameters(root)
        .iter()
        .filter(is_unused)
        .map(|entry| entry.key.clone())
        .collect();
    remove_parameters(root, &|name| {
        is_fixed(name) || unused.iter().any(|one| one == name)
    });
}

/// Also removes them from the conditions of others, and from the start points.
fn remove_parameters(root: &mut Node, is_removed: &dyn Fn(&str) -> bool) {
    let remove_from = |node: &mut Node| {
        if let Content::Map(entries) = &mut node.content {
            entries.retain(|entry| !is_removed(&entry.key));
        }
    };
    if let Some(Content::List(points)) = root
        .find_mut(&["search", "start"])
        .map(|node| &mut node.content)
    {
        points.iter_mut().for_each(remove_from);
    }
    let Some(parameters) = root.find_mut(&["search", "parameters"]) else {
        return;
    };
    remove_from(parameters);
    let Content::Map(parameters) = &mut parameters.content else {
        return;
    };
    for parameter in parameters {
        if let Some(conditions) = parameter.value.find_mut(&["when"]) {
            remove_from(conditions);
            if conditions.entries().is_empty() {
                parameter.value.remove("when");
            }
        }
    }
}

/// Leaves what a single trial can have: its objective, and its patience.
fn end_search(root: &mut Node) {
    let has_patience = root.word_at("search.scheduler.kind") == Some("plateau");
    let Some(Content::Map(entries)) = root.find_mut(&["search"]).map(|node| &mut node.content)
    else {
        return;
    };
    entries.retain(|entry| entry.key == "objective" || (has_patience && entry.key == "scheduler"));
    if entries.is_empty() {
        root.remove("search");
    }
}
