//! Builds and changes nodes.

use super::super::problem::Pos;
use super::{Content, Entry, Node, Scalar};

impl Node {
    /// An empty one.
    pub(in super::super) fn map(at: Pos) -> Node {
        let content = Content::Map(Vec::new());
        Node { at, content }
    }

    pub(in super::super) fn text(at: Pos, text: &str) -> Node {
        let content = Content::Scalar(Scalar::Text(text.to_owned()), text.to_owned());
        Node { at, content }
    }

    pub(in super::super) fn find_mut(&mut self, keys: &[&str]) -> Option<&mut Node> {
        keys.iter().try_fold(self, |node, key| {
            let Content::Map(entries) = &mut node.content else {
                return None;
            };
            Some(&mut entries.iter_mut().find(|entry| entry.key == *key)?.value)
        })
    }

    /// Adds an entry to a map, or replaces the one with its key.
    pub(in super::super) fn put(&mut self, entry: Entry) {
        if let Content::Map(entries) = &mut self.content {
            match entries.iter_mut().find(|old| old.key == entry.key) {
                Some(old) => *old = entry,
                None => entries.push(entry),
            }
        }
    }

    pub(in super::super) fn remove(&mut self, key: &str) -> Option<Entry> {
        let Content::Map(entries) = &mut self.content else {
            return None;
        };
        let index = entries.iter().position(|entry| entry.key == key)?;
        Some(entries.remove(index))
    }

    pub(in super::super) fn for_each_scalar(&mut self, change: &mut dyn FnMut(&mut Node)) {
        match &mut self.content {
            Content::Scalar(..) => change(self),
            Content::List(items) => items
                .iter_mut()
                .for_each(|item| item.for_each_scalar(change)),
            Content::Map(entries) => entries
                .iter_mut()
                .for_each(|entry| entry.value.for_each_scalar(change)),
        }
    }

    pub(in super::super) fn change_positions(&mut self, change: &dyn Fn(&mut Pos)) {
        change(&mut self.at);
        match &mut self.content {
            Content::Scalar(..) => {}
            Content::List(items) => items
                .iter_mut()
                .for_each(|item| item.change_positions(change)),
            Content::Map(entries) => {
                for entry in entries {
                    change(&mut entry.at);
                    entry.value.change_positions(change);
                }
            }
        }
    }
}

impl Entry {
    /// Returns the entry `key`, at the same position, whose value is a map of only this entry.
    pub(in super::super) fn below(self, key: &str) -> Entry {
        let at = self.at;
        let content = Content::Map(vec![self]);
        Entry {
            key: key.to_owned(),
            at,
            value: Node { at, content },
        }
    }
}
