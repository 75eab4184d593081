//! Notes that count and name the columns that a model does not use, with the reason.

use std::collections::BTreeSet;

use super::columns::feature_columns;
use crate::dataset::Column;
use crate::excerpt;
use crate::glob::Patterns;
use crate::spec::language_model::context_column;
use crate::spec::{ColumnKind, Spec};
use crate::text::list_first;

/// Maximum number of columns that a note names.
const NAMED_MAX: usize = 20;

/// Notes about the columns that the settings of a spec leave out. [`super::notices`] has those that
/// no model can use.
///
/// - `spec`: as the user has written it.
pub fn unused_notices(spec: &Spec, columns: &[Column], rows: u64) -> Vec<String> {
    let completed = super::complete(spec, columns, rows);
    let (Some(written), Some(data), None) = (&spec.data, &completed.data, &spec.program) else {
        return Vec::new();
    };

    let features = feature_columns(data, columns).into_iter().map(|c| &c.name);
    let used: BTreeSet<&String> = features
        .chain(&data.label)
        .chain(&data.split.column)
        .chain(&data.weight)
        .chain(data.join_only_columns())
        .collect();
    let image = data
        .image
        .as_ref()
        .map(|image| ("data.image", &image.column));
    let input = image.or(data.text.as_ref().map(|text| ("data.text", &text.column)));

    let listed = Patterns::new(&written.features);
    let dropped = Patterns::new(&written.drop);
    let context = data
        .text
        .as_ref()
        .and_then(|text| context_column(&text.column));
    let why = |name: &str| match input {
        _ if spec.tunes_language_model() && context == Some(name) => None,
        _ if dropped.matches(name) => Some("is in data.drop".to_owned()),
        Some((key, only)) if listed.matches(name) => Some(format!(
            "is in data.features, which has no effect beside {key}; the model reads only {only:?}"
        )),
        Some((_, only)) => Some(beside(only)),
        None => (!written.features.is_empty()).then(|| "is not in data.features".to_owned()),
    };

    let unused = own_columns(columns)
        .iter()
        .filter(|c| !used.contains(&c.name));
    not_used(unused.filter_map(|column| Some((column.name.as_str(), why(&column.name)?))))
}

/// The reason for a column beside the image or the text that a model reads.
pub(crate) fn beside(input: &str) -> String {
    format!("is left out, because a model of images or texts reads only one column, here {input:?}")
}

/// The columns without the names of the files, which bonfire adds to a folder of images.
pub(crate) fn own_columns(columns: &[Column]) -> &[Column] {
    match columns {
        [image, _, file]
            if image.has_encoded_images()
                && file.kind == ColumnKind::Text
                && file.name == "file" =>
        {
            &columns[..2]
        }
        _ => columns,
    }
}

/// One note for each reason. A reason is a predicate, such as `is empty`.
pub(crate) fn not_used<'a>(columns: impl IntoIterator<Item = (&'a str, String)>) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for (name, why) in columns {
        match groups.iter_mut().find(|(other, _)| *other == why) {
            Some((_, names)) => names.push(name),
            None => groups.push((why, vec![name])),
        }
    }
    let note = |(why, names): (String, Vec<&str>)| match names.len() {
        1 => format!(
            "column {} is not used as a feature: it {why}",
            column_list(&names)
        ),
        count => format!(
            "{count} columns are not used as features ({}): each {why}",
            column_list(&names)
        ),
    };
    groups.into_iter().map(note).collect()
}

/// The first names in quotes, and the number of the others.
pub fn column_list(names: &[impl AsRef<str>]) -> String {
    let quoted = names
        .iter()
        .map(|name| format!("{:?}", excerpt(name.as_ref())));
    list_first(quoted, NAMED_MAX)
}
