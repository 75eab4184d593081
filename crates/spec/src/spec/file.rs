//! The four kinds of file. Checks those that are no sweep, by their tables of fields.

mod convert;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};

use super::dots;
use super::field::{self, Field, Table};
use super::field_type::FieldType;
use super::fields;
use super::problem::{Problem, Sink};
use super::tree::{self, Content, Node, Syntax};

const SYNTAX: Syntax = Syntax::Lenient {
    is_key: |tag| fields::PAGES.iter().any(|(key, _)| *key == tag),
};

/// Stands for a text that is missing or invalid, so that the rules between other fields can still
/// be checked.
const PLACEHOLDER: &str = "?";

/// The `kind` of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    Dataset,
    FeatureView,
    Sweep,
    Deployment,
}

impl FileKind {
    pub const ALL: [FileKind; 4] = [
        FileKind::Dataset,
        FileKind::FeatureView,
        FileKind::Sweep,
        FileKind::Deployment,
    ];

    /// Name in a file.
    pub const fn name(self) -> &'static str {
        match self {
            FileKind::Dataset => "dataset",
            FileKind::FeatureView => "feature_view",
            FileKind::Sweep => "sweep",
            FileKind::Deployment => "deployment",
        }
    }

    /// The kind of a text. One without `kind` is taken for a sweep if it looks like one, so that
    /// its other problems are reported too.
    ///
    /// # Errors
    /// The text is no YAML, or its kind is missing or unknown.
    pub fn of(text: &[u8]) -> Result<FileKind, Vec<Problem>> {
        const NAMES: FieldType = FieldType::choice(&[
            FileKind::Dataset.name(),
            FileKind::FeatureView.name(),
            FileKind::Sweep.name(),
            FileKind::Deployment.name(),
        ]);
        let root = tree::parse_with(SYNTAX, text, "")?;
        let mut sink = Sink::default();
        if let Some(node) = root.find("kind") {
            let name = NAMES.read(node, "kind", &mut sink).unwrap_or_default();
            let kind = FileKind::ALL.into_iter().find(|kind| name == kind.name());
            return kind.ok_or_else(|| sink.into_problems());
        }
        let is_sweep = ["model.kind", "command", "search", "extends", "variants"]
            .iter()
            .any(|path| root.find(path).is_some());
        if is_sweep || !matches!(root.content, Content::Map(_)) {
            return Ok(FileKind::Sweep);
        }
        let message = format!("is required: {}", NAMES.expected());
        Err(vec![Problem::new(root.at, "kind", message)])
    }

    pub(super) fn table(self) -> Table {
        match self {
            FileKind::Dataset => fields::DATASET,
            FileKind::FeatureView => fields::FEATURE_VIEW,
            FileKind::Sweep => fields::SWEEP,
            FileKind::Deployment => fields::DEPLOYMENT,
        }
    }
}

/// A rule that a file breaks, and that the types of its fields do not express.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenRule {
    path: String,
    message: String,
    /// The fields from which it follows. It is not reported if one of them is invalid anyway.
    causes: Vec<String>,
}

impl BrokenRule {
    /// A rule about the field at `path`.
    pub fn at(path: &str, message: impl Into<String>) -> BrokenRule {
        BrokenRule {
            path: path.to_owned(),
            message: message.into(),
            causes: vec![path.to_owned()],
        }
    }

    /// Says from which fields it follows, if not only from the one at its path.
    #[must_use]
    pub fn caused_by(mut self, paths: &[&str]) -> BrokenRule {
        self.causes = paths.iter().map(|path| (*path).to_owned()).collect();
        self
    }
}

/// Checks the text of a dataset, feature view or deployment. Sweeps have [`check`](super::check()).
///
/// - `rules`: gets the file even if it has problems. Invalid texts are then placeholders, and other
///   invalid fields are not set.
///
/// # Errors
/// All problems in the order of the text.
pub fn check_file<T: DeserializeOwned>(
    kind: FileKind,
    text: &[u8],
    rules: impl FnOnce(&T) -> Vec<BrokenRule>,
) -> Result<T, Vec<Problem>> {
    let mut root = tree::parse_with(SYNTAX, text, "")?;
    let mut sink = Sink::default();
    dots::expand(kind.table(), &mut root, &mut sink);
    let mut json = read_group(kind.table(), &root, "", &mut sink).unwrap_or_default();
    // A deployment stores its resources as they are written.
    if let Some(resources) = json.get_mut("resources") {
        *resources = root
            .find("resources")
            .map(convert::to_json)
            .unwrap_or_default();
    }

    let file: T = match serde_json::from_value(json.into()) {
        Ok(file) => file,
        Err(error) if sink.is_empty() => {
            return Err(vec![Problem::new(root.at, "", error.to_string())]);
        }
        Err(_) => return Err(sink.into_problems()),
    };
    let mut broken = rules(&file);
    broken.retain(|rule| !rule.causes.iter().any(|path| sink.has_problem(path)));

    for rule in broken {
        let item = list_item(&root, &rule.path);
        let at = item.map_or_else(|| root.position_of(&rule.path), |item| item.at);
        sink.push(at, rule.path, rule.message);
    }

    sink.into_result(file)
}

/// The item at a path such as `checks[1]`.
fn list_item<'a>(root: &'a Node, path: &str) -> Option<&'a Node> {
    let (list, index) = path.strip_suffix(']')?.rsplit_once('[')?;
    root.find(list)?.items().get(index.parse::<usize>().ok()?)
}

/// Reads the fields of a group, and reports unknown and missing keys. `None` if the node is no map.
fn read_group(
    table: Table,
    node: &Node,
    group: &str,
    sink: &mut Sink,
) -> Option<Map<String, Json>> {
    let keys = table.keys_of(group);
    let Content::Map(entries) = &node.content else {
        let message = format!(
            "expected a map of {}, found {}",
            keys.join(", "),
            node.describe()
        );
        sink.push(node.at, group, message);
        return None;
    };

    let mut json = Map::new();
    for entry in entries {
        let path = field::join(group, &entry.key);
        if !keys.contains(&entry.key.as_str()) {
            let hint = table.suggest_path(&path);
            sink.push(entry.at, path, format!("unknown key{hint}"));
            continue;
        }
        let field = table.at(&path).next();
        let value = match field {
            Some(field) => read_field(field, &entry.value, sink),
            None if entry.value.is_null() => None,
            None => read_group(table, &entry.value, &path, sink).map(Json::from),
        };
        json.extend(value.map(|value| (entry.key.clone(), value)));
    }

    for field in table
        .all()
        .filter(|field| field.required && field.group() == group)
    {
        if node.get(field.key()).is_none() {
            sink.push(node.at, field.path, "is required");
        }
        json.entry(field.key())
            .or_insert_with(|| PLACEHOLDER.into());
    }

    Some(json)
}

fn read_field(field: &Field, node: &Node, sink: &mut Sink) -> Option<Json> {
    if field.nullable && node.is_null() {
        return None;
    }
    let is_text = matches!(field.ty, FieldType::Text);
    match &node.content {
        // Optional texts may be empty.
        Content::Scalar(_, raw) if is_text && !field.required && !node.is_null() => {
            Some(raw.as_str().into())
        }
        _ => {
            let mut node = node.clone();
            convert::to_type(&field.ty, &mut node);
            let value = field.ty.read(&node, field.path, sink);
            value.or_else(|| is_text.then(|| PLACEHOLDER.into()))
        }
    }
}
