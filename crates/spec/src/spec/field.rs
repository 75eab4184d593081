//! The table of all fields of a spec: their path, type, kinds, and how to read and write them.
//! `check`, trials, the resolved text and the JSON schema all use this table, so that they always
//! match.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use super::Spec;
use super::field_type::FieldType;
use super::fields::SWEEP;
use super::suggest;

type Get = fn(&Spec) -> Option<Json>;
type Set = fn(&mut Spec, Json);

/// A field of a spec.
pub(super) struct Field {
    /// For example `optimizer.lr`.
    pub(super) path: &'static str,
    pub(super) ty: FieldType,
    pub(super) doc: &'static str,
    /// Kinds of the field's group for which it exists, such as `mlp` for `model`. Empty: all.
    pub(super) kinds: &'static [&'static str],
    pub(super) required: bool,
    /// Whether `null` means that it is not set.
    pub(super) nullable: bool,
    /// Whether it can be searched.
    pub(super) searchable: bool,
    /// The value in the form of the canonical spec, with `null` for the word in [`FieldType::Or`].
    /// `None` if the spec has no such field.
    pub(super) get: Get,
    /// Sets a value that `ty` has read, which has the same form.
    pub(super) set: Set,
}

impl Field {
    /// - `accessors`: from `accessors!`.
    pub(super) const fn new(
        path: &'static str,
        ty: FieldType,
        doc: &'static str,
        accessors: (Get, Set),
    ) -> Field {
        Field::custom(path, ty, doc, accessors.0, accessors.1)
    }

    pub(super) const fn custom(
        path: &'static str,
        ty: FieldType,
        doc: &'static str,
        get: Get,
        set: Set,
    ) -> Field {
        Field {
            path,
            ty,
            doc,
            kinds: &[],
            required: false,
            nullable: false,
            searchable: false,
            get,
            set,
        }
    }

    /// A field that is no part of a [`Spec`], such as one of a deployment.
    pub(super) const fn plain(path: &'static str, ty: FieldType, doc: &'static str) -> Field {
        Field::custom(path, ty, doc, |_| None, |_, _| {})
    }

    /// A key for which the error says that it is not supported.
    pub(super) const fn unsupported(path: &'static str) -> Field {
        Field::plain(path, FieldType::Unsupported, "not supported")
    }

    pub(super) const fn for_kinds(mut self, kinds: &'static [&'static str]) -> Field {
        self.kinds = kinds;
        self
    }

    pub(super) const fn required(mut self) -> Field {
        self.required = true;
        self
    }

    pub(super) const fn nullable(mut self) -> Field {
        self.nullable = true;
        self
    }

    pub(super) const fn searchable(mut self) -> Field {
        self.searchable = true;
        self
    }

    /// Whether the field exists if its group has this kind.
    pub(super) fn exists_for(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.contains(&kind)
    }

    /// The last part of the path.
    pub(super) fn key(&self) -> &'static str {
        self.path.rsplit('.').next().unwrap_or(self.path)
    }

    /// The path without its last part.
    pub(super) fn group(&self) -> &'static str {
        group_with_kind(self.path.rsplit_once('.').map_or("", |(group, _)| group))
    }
}

/// The group whose `kind` decides whether the fields of this group exist.
pub(super) fn group_with_kind(group: &str) -> &str {
    if group.starts_with("model.") {
        "model"
    } else {
        group
    }
}

/// A setting as in the canonical spec.
pub(super) fn get(setting: &impl Serialize) -> Option<Json> {
    serde_json::to_value(setting).ok()
}

/// Changes a setting. An invalid value is ignored here, and reported elsewhere.
pub(super) fn set(setting: &mut impl DeserializeOwned, value: Json) {
    if let Ok(value) = serde_json::from_value(value) {
        *setting = value;
    }
}

/// The fields of a kind of file.
#[derive(Clone, Copy)]
pub(super) struct Table(pub(super) &'static [&'static [Field]]);

impl Table {
    /// All fields in the order in which they are read and written.
    pub(super) fn all(self) -> impl Iterator<Item = &'static Field> {
        self.0.iter().flat_map(|table| table.iter())
    }

    /// The fields with this path. There may be several, for different kinds.
    pub(super) fn at(self, path: &str) -> impl Iterator<Item = &'static Field> {
        self.all().filter(move |field| field.path == path)
    }

    /// Whether `path` is a group of fields.
    pub(super) fn is_group(self, path: &str) -> bool {
        self.all().any(|field| {
            field
                .path
                .strip_prefix(path)
                .is_some_and(|rest| path.is_empty() || rest.starts_with('.'))
        })
    }

    /// The keys in a group, without duplicates.
    pub(super) fn keys_of(self, group: &str) -> Vec<&'static str> {
        let mut keys = Vec::new();
        for field in self.all() {
            let rest = match group {
                "" => Some(field.path),
                _ => field
                    .path
                    .strip_prefix(group)
                    .and_then(|rest| rest.strip_prefix('.')),
            };
            let key = rest.and_then(|rest| rest.split('.').next());
            if let Some(key) = key.filter(|key| !keys.contains(key)) {
                keys.push(key);
            }
        }
        keys
    }

    /// A suggestion for an unknown path: a similar key in the same group, or the same key in
    /// another one.
    pub(super) fn suggest_path(self, path: &str) -> String {
        let (group, key) = path.rsplit_once('.').unwrap_or(("", path));
        let siblings = self.keys_of(group);
        if let Some(found) = suggest::nearest(key, siblings.iter().copied()) {
            return format!("; did you mean {}?", join(group, found));
        }
        let supported = || {
            self.all()
                .filter(|field| !matches!(field.ty, FieldType::Unsupported))
        };
        let mut elsewhere: Vec<&str> = supported()
            .filter(|field| field.key() == key)
            .map(|field| field.path)
            .collect();
        elsewhere.dedup();
        match elsewhere.as_slice() {
            [only] => format!("; did you mean {only}?"),
            _ => {
                // For a typo in the group, the key must be similar as well.
                let near = |field: &&Field| {
                    suggest::nearest(group, [field.group()]).is_some()
                        && suggest::nearest(key, [field.key()]).is_some()
                };
                let found = supported().find(near);
                found.map_or_else(String::new, |field| {
                    format!("; did you mean {}?", field.path)
                })
            }
        }
    }
}

/// All fields of a sweep.
pub(super) fn all() -> impl Iterator<Item = &'static Field> {
    SWEEP.all()
}

/// The fields of a sweep with this path.
pub(super) fn at(path: &str) -> impl Iterator<Item = &'static Field> {
    SWEEP.at(path)
}

/// The path of a key in a group. `group` is empty for top-level keys.
pub(super) fn join(group: &str, key: &str) -> String {
    match group {
        "" => key.to_owned(),
        _ => format!("{group}.{key}"),
    }
}

/// The kinds that have fields with this path, for a message.
pub(super) fn kinds_with(path: &str) -> String {
    let kinds: Vec<&str> = at(path).flat_map(|field| field.kinds).copied().collect();
    suggest::join_words(&kinds)
}

/// The kind of a group, such as `mlp` for `model`; empty if it has none.
pub(super) fn kind_in(spec: &Spec, group: &str) -> String {
    let field = at(&format!("{group}.kind")).next();
    let kind = field.and_then(|field| (field.get)(spec));
    kind.map_or_else(String::new, |kind| kind.as_str().unwrap_or_default().into())
}

/// Splits the name of a parameter into the path of its field and an index in a list.
pub(super) fn split_index(name: &str) -> Option<(&str, Option<usize>)> {
    match name.strip_suffix(']') {
        None => Some((name, None)),
        Some(rest) => {
            let (path, index) = rest.rsplit_once('[')?;
            let digits = index.bytes().all(|b| b.is_ascii_digit());
            // Other forms are refused, so that each field has a single name.
            let plain = digits && (index == "0" || !index.starts_with('0'));
            index
                .parse()
                .ok()
                .filter(|_| plain)
                .map(|index| (path, Some(index)))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::super::{ModelSpec, Task, defaults, space};
    use super::*;

    /// [`set`] ignores words that the type of the setting does not have.
    #[test]
    fn every_choice_can_be_set_and_read() {
        for field in all() {
            let (ty, of): (_, fn(&str) -> Json) = match field.ty {
                FieldType::List { of, .. } => (*of, |word| json!([word])),
                FieldType::Map { of } => (*of, |word| json!({ "a": word })),
                ty => (ty, |word| json!(word)),
            };
            let FieldType::Choice { words, .. } = ty else {
                continue;
            };
            for value in words.iter().map(|word| of(word)) {
                let kind = field.kinds.first().filter(|_| field.group() == "model");
                let model = ModelSpec::of_kind(kind.unwrap_or(&"mlp")).unwrap();
                let mut spec = defaults::spec(model, Some(Task::Regression));
                spec.search = Some(defaults::search(space::empty()));
                spec.program = Some(Box::default());
                (field.set)(&mut spec, value.clone());
                assert_eq!((field.get)(&spec), Some(value), "{}", field.path);
            }
        }
    }

    #[test]
    fn no_path_is_both_a_field_and_a_group() {
        for field in all() {
            assert!(!SWEEP.is_group(field.path), "{}", field.path);
            assert!(!field.doc.is_empty(), "{}", field.path);
        }
        assert!(SWEEP.is_group("data.split") && SWEEP.is_group("") && !SWEEP.is_group("data.spli"));
        let keys = [
            "train",
            "valid",
            "test",
            "folds",
            "stratify",
            "copies_together",
            "by",
            "column",
            "seed",
        ];
        assert_eq!(SWEEP.keys_of("data.split"), keys);
    }

    #[test]
    fn fields_with_the_same_path_have_different_kinds() {
        for a in all() {
            for b in at(a.path).filter(|b| !std::ptr::eq(a, *b)) {
                assert!(a.kinds.iter().all(|kind| !b.exists_for(kind)), "{}", a.path);
            }
        }
    }

    #[test]
    fn names_are_split_into_path_and_index() {
        assert_eq!(
            split_index("model.hidden[12]"),
            Some(("model.hidden", Some(12)))
        );
        assert_eq!(split_index("optimizer.lr"), Some(("optimizer.lr", None)));
        for bad in [
            "model.hidden[]",
            "model.hidden[x]",
            "model]",
            "model.hidden[-1]",
            "model.hidden[+1]",
            "model.hidden[01]",
            "model.hidden[00]",
        ] {
            assert_eq!(split_index(bad), None, "{bad}");
        }
    }

    #[test]
    fn suggestions_come_from_the_same_and_other_groups() {
        assert_eq!(
            SWEEP.suggest_path("optimizer.Lr"),
            "; did you mean optimizer.lr?"
        );
        assert_eq!(
            SWEEP.suggest_path("momentum"),
            "; did you mean optimizer.momentum?"
        );
        assert_eq!(
            SWEEP.suggest_path("optimiser.lr"),
            "; did you mean optimizer.lr?"
        );
        assert_eq!(SWEEP.suggest_path("xyzzy"), "");
    }
}
