//! Generates `docs/reference/settings.md` from the table of fields.

use std::path::Path;

use serde_json::Value;

use super::check;
use super::field::{self, Field};
use super::field_type::FieldType;
use super::fields::SWEEP;

const HEAD: &str = "# Settings

These are all settings of `kind: sweep`. `bonfire schema sweep` prints them as a JSON schema for editors.
`bonfire validate SPEC --resolved` prints a spec with all its defaults.
Settings marked with * can be searched: put them under `search.parameters`.

A setting without an effect in its spec is refused, or gets a warning that says what to use. The warning is for the settings of your own
programs beside a built-in model (such as `metrics`, `env` and `image`), those of networks beside trees or `noop` (such as `data.batch`),
`data.split.seed` without a random split, `resources.gpu_memory` without a GPU, `checkpoint.keep.best` without an objective, and `notify`
without a URL.

Other kinds of files: [dataset](data.md#all-keys-of-a-dataset), [feature_view](features.md),
[deployment](production.md#deployments-serving-on-the-fleet).
";

/// Minimal specs: kind of model, task, and data.
const MINIMAL_SPECS: &[(&str, &str, &str)] = &[
    ("mlp", "classification", "data: { dataset: A, label: A }"),
    ("linear", "regression", "data: { dataset: A, label: A }"),
    ("trees", "regression", "data: { dataset: A, label: A }"),
    (
        "cnn",
        "classification",
        "data: { dataset: A, label: A, image: { column: A, shape: [1, 8, 8] } }",
    ),
    (
        "transformer",
        "language_model",
        "data: { dataset: A, text: { column: A } }",
    ),
    (
        "llama",
        "language_model",
        "data: { dataset: A, text: { column: A } }",
    ),
    (
        "pretrained",
        "classification",
        "data: { dataset: A, label: A }",
    ),
];
/// Fields that the examples set. Their values are not defaults.
const EXAMPLE_FIELDS: &[&str] = &[
    "task",
    "data.dataset",
    "data.label",
    "data.image",
    "data.text.column",
    "model.name",
    "command",
    "search.limit.trials",
    "search.parameters",
    "tracking.experiment",
];

/// A spec with all its defaults.
struct Example {
    /// The kind of model, optimizer, schedule or scheduler that the example is for.
    kind: &'static str,
    task: &'static str,
    resolved: Value,
}

/// A default value, with the kinds and tasks of the examples that have it.
struct DefaultValue {
    value: Value,
    kinds: Vec<&'static str>,
    tasks: Vec<&'static str>,
}

fn defaults_of(field: &Field, examples: &[Example]) -> Vec<DefaultValue> {
    let mut defaults: Vec<DefaultValue> = Vec::new();
    let pointer = format!("/{}", field.path.replace('.', "/"));
    let is_set = EXAMPLE_FIELDS
        .iter()
        .any(|path| field.path.starts_with(path));
    for example in examples.iter().filter(|_| !is_set && !field.required) {
        let kind_path = format!("/{}/kind", field.group().replace('.', "/"));
        let kind = example.resolved.pointer(&kind_path).and_then(Value::as_str);
        let Some(value) = example.resolved.pointer(&pointer) else {
            continue;
        };
        if !field.exists_for(kind.unwrap_or_default()) {
            continue;
        }
        let index = defaults
            .iter()
            .position(|default| default.value == *value)
            .unwrap_or_else(|| {
                defaults.push(DefaultValue {
                    value: value.clone(),
                    kinds: Vec::new(),
                    tasks: Vec::new(),
                });
                defaults.len() - 1
            });
        let DefaultValue { kinds, tasks, .. } = &mut defaults[index];
        kinds.push(example.kind);
        tasks.extend((!tasks.contains(&example.task)).then_some(example.task));
    }

    defaults
}

/// An example for each kind of model, and one with a command.
fn examples() -> Vec<Example> {
    let resolved = |text: &str, search: &str| {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\n{text}\nsearch:\n  limit: {{ trials: 100 }}\n{search}\n"
        );
        let spec = check(text.as_bytes(), &[]);
        spec.unwrap_or_else(|problems| panic!("{text}: {problems:?}"))
            .resolved()
    };

    let parameters = "  parameters: { optimizer.lr: { min: 0.1, max: 0.2 } }";
    let mut examples = Vec::new();
    for (kind, task, data) in MINIMAL_SPECS {
        let name = if *kind == "pretrained" {
            ", name: A"
        } else {
            ""
        };
        let text = format!("model: {{ kind: {kind}{name} }}\ntask: {task}\n{data}");
        let parameters = match *kind {
            "trees" => &parameters.replace("optimizer.lr", "model.learning_rate"),
            _ => parameters,
        };
        examples.push(Example {
            kind,
            task,
            resolved: resolved(&text, parameters),
        });
    }

    let search =
        "  parameters: { a: { min: 1, max: 2 } }\n  objective: { metric: a, goal: minimize }";
    let mut command = resolved("command: [a]", search);
    command["search"]["objective"] = Value::Null; // has no default
    examples.push(Example {
        kind: "command",
        task: "own programs",
        resolved: command,
    });
    examples
}

/// Examples for settings that only some optimizers, schedules or schedulers have.
fn examples_of_other_kinds() -> Vec<Example> {
    let mut examples = Vec::new();
    let kinds = field::at("search.scheduler.kind").chain(field::at("optimizer.kind"));
    for field in kinds.chain(field::at("schedule.kind")) {
        let FieldType::Choice { words, .. } = field.ty else {
            panic!("{} is not a choice", field.path);
        };
        for word in words {
            let text = "kind: sweep\nversion: 1\nname: a\nmodel: { kind: mlp }\ntask: regression\ndata: { dataset: A, label: A }\n\
                        search: { limit: { trials: 100 }, parameters: { optimizer.lr: { min: 0.1, max: 0.2 } } }\n";
            let set = [(field.path.to_owned(), (*word).to_owned())];
            // Some kinds need other trials. The defaults of their settings are in the descriptions.
            if let Ok(spec) = check(text.as_bytes(), &set) {
                examples.push(Example {
                    kind: word,
                    task: word,
                    resolved: spec.resolved(),
                });
            }
        }
    }
    examples
}

fn row(field: &Field, defaults: &[DefaultValue]) -> String {
    let text = |value: &Value| match value {
        Value::String(text) => format!("`{text}`"),
        value => format!("`{value}`"),
    };
    let default = match defaults {
        _ if field.required => "required".to_owned(),
        [] => String::new(),
        [default] => text(&default.value),
        several => {
            let each = several.iter().map(|default| {
                let names =
                    if field.group() == "model" || several.iter().any(|d| d.kinds == ["trees"]) {
                        &default.kinds
                    } else {
                        &default.tasks
                    };
                format!("{} ({})", text(&default.value), names.join(", "))
            });
            each.collect::<Vec<_>>().join(", ")
        }
    };

    let star = if field.searchable { " *" } else { "" };
    let kinds = match field.kinds {
        [] => String::new(),
        kinds => format!(" ({})", kinds.join(", ")),
    };
    let cell = |text: String| text.replace('|', "\\|");
    format!(
        "| `{}`{star} | {} | {} | {}{kinds} |\n",
        field.path,
        cell(field.ty.expected()),
        cell(default),
        cell(field.doc.to_owned())
    )
}

fn page() -> String {
    let examples = examples();
    let other_kinds = examples_of_other_kinds();
    let top = |field: &Field| {
        let top = field.path.split('.').next().unwrap_or_default();
        if SWEEP.is_group(top) { top } else { "" }
    };

    // `False` stands for a setting without an effect.
    let is_listed = |field: &&Field| !matches!(field.ty, FieldType::Unsupported | FieldType::False);
    let fields = || field::all().filter(is_listed);
    let mut groups = vec![""];
    for field in fields() {
        let group = top(field);
        groups.extend((!groups.contains(&group)).then_some(group));
    }

    let mut page = HEAD.to_owned();
    for group in groups {
        let title = match group {
            "" => "General".to_owned(),
            group => format!("`{group}`"),
        };
        page += &format!(
            "\n## {title}\n\n| setting | value | default | meaning |\n|---|---|---|---|\n"
        );
        for field in fields().filter(|field| top(field) == group) {
            let mut defaults = defaults_of(field, &examples);
            if defaults.is_empty() && !field.kinds.is_empty() {
                defaults = defaults_of(field, &other_kinds);
            }
            page += &row(field, &defaults);
        }
    }

    page
}

/// `UPDATE_GOLDEN=1` writes the page.
#[test]
fn the_page_of_settings_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
    let page = page();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == page,
        "docs/reference/settings.md is outdated: run this test with UPDATE_GOLDEN=1"
    );
}
