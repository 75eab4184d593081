//! `--set search.scheduler.kind=KIND`: drops what the file says about another kind of scheduler.

use super::super::defaults::POPULATION;
use super::super::external;
use super::super::field;
use super::super::problem::Pos;
use super::super::tree::{Content, Node, Scalar};
use super::set;

const KIND: &str = "search.scheduler.kind";

/// The kind of scheduler in a text.
pub(super) fn kind_of(root: &Node) -> Option<String> {
    root.word_at(KIND).map(str::to_owned)
}

/// Removes the settings of the file that the new kind does not have. The length of a trial and the
/// end of the search stay as they were.
pub(super) fn adapt(root: &mut Node, old_kind: &str) {
    let Some(kind) = kind_of(root).filter(|kind| kind != old_kind) else {
        return;
    };

    let scheduler = root
        .find_mut(&["search", "scheduler"])
        .map(|node| &mut node.content);
    let Some(Content::Map(entries)) = scheduler else {
        return;
    };

    let removed: Vec<_> = entries
        .extract_if(.., |entry| {
            let path = field::join("search.scheduler", &entry.key);
            let exists_for = |kind: &str| field::at(&path).any(|field| field.exists_for(kind));
            let is_from_file = entry.value.at != Pos::default();
            is_from_file && exists_for(old_kind) && !exists_for(&kind)
        })
        .collect();
    let value = |key: &str| Some(removed.iter().find(|e| e.key == key)?.value.clone());
    let mut kept = Vec::new();
    if root.find("train.epochs").is_none() && !external::has_external_trials(root) {
        kept.extend(value("max").map(|max| ("train.epochs", max)));
    }

    let limits = ["search.limit.trials", "search.limit.time"];
    if old_kind == "pbt" && limits.iter().all(|path| root.find(path).is_none()) {
        let population = value("population").unwrap_or_else(|| Node {
            at: Pos::default(),
            content: Content::Scalar(Scalar::Int(POPULATION.into()), POPULATION.to_string()),
        });
        kept.push(("search.limit.trials", population));
    }

    for (path, value) in kept {
        // If `train` or `search.limit` is not a map, the check of the spec says so.
        let _ = set(root, path, value);
    }
}
