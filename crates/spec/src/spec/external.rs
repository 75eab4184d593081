//! `trials: external`. Keys for training are refused. Parameters may have any names, and their
//! ranges define their types.

use super::field;
use super::field_type::FieldType;
use super::fields::SWEEP;
use super::problem::Sink;
use super::tree::{Content, Entry, Node, Scalar};
use super::{Goal, Millis, ModelSpec, Objective, Spec, Trials, defaults, objectives, program};

/// Keys and groups that external trials support.
const KEYS: [&str; 10] = [
    "kind",
    "version",
    "name",
    "trials",
    "search",
    "limits.time",
    "retry.lost",
    "tracking",
    "description",
    "notify",
];

/// Default of `limits.time`, after which the next client gets the trial.
const TIME_LIMIT_MS: u64 = 3_600_000;

const INT: FieldType = FieldType::int(i64::MIN, i64::MAX);
const REAL: FieldType = FieldType::real(f64::MIN, f64::MAX);

/// Whether the text has `trials: external`.
pub(super) fn has_external_trials(root: &Node) -> bool {
    root.word_at("trials") == Some("external")
}

/// Whether external trials support a field.
pub(super) fn supports(path: &str) -> bool {
    is_in(&KEYS, path)
}

/// Whether a path is one of these keys, or below one.
pub(super) fn is_in(keys: &[&str], path: &str) -> bool {
    keys.iter().any(|key| {
        path.strip_prefix(key)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}

/// The default spec. Its model is never trained, and trials have no fixed length.
pub(super) fn defaults() -> Spec {
    let model = ModelSpec::Noop {
        x: 0.5,
        sleep_ms: Millis(0),
    };
    let mut spec = defaults::spec(model, None);
    spec.trials = Trials::External;
    spec.train.epochs = u32::MAX;
    spec.limits.time = Some(Millis(TIME_LIMIT_MS));
    spec.objective = Objective::new("value".into(), Goal::Minimize);
    spec
}

/// Removes unsupported keys from the text, and reports them.
pub(super) fn remove_unsupported(root: &Node, sink: &mut Sink) -> Node {
    let message = "has no effect with trials: external, because your own program trains; remove it";
    keep_only(root, &KEYS, message, sink)
}

/// Keeps only some keys. Other known keys are reported with `message`.
pub(super) fn keep_only(root: &Node, keys: &[&str], message: &str, sink: &mut Sink) -> Node {
    let kept = keep_below(root.entries(), "", keys, message, sink);
    Node {
        at: root.at,
        content: Content::Map(kept),
    }
}

fn keep_below(
    entries: &[Entry],
    group: &str,
    keys: &[&str],
    message: &str,
    sink: &mut Sink,
) -> Vec<Entry> {
    let mut kept = Vec::new();
    for entry in entries {
        let path = field::join(group, &entry.key);
        let known = field::at(&path).next().is_some() || SWEEP.is_group(&path);
        let contains_supported = keys.iter().any(|key| {
            key.strip_prefix(path.as_str())
                .is_some_and(|rest| rest.starts_with('.'))
        });
        let mut entry = entry.clone();
        if let Content::Map(inner) = &entry.value.content
            && contains_supported
        {
            entry.value.content = Content::Map(keep_below(inner, &path, keys, message, sink));
        } else if known && !contains_supported && !is_in(keys, &path) {
            sink.push(entry.at, path, message);
            continue;
        }
        kept.push(entry);
    }
    kept
}

/// Reports missing required fields.
pub(super) fn find_missing(root: &Node, sink: &mut Sink) {
    let is_program = program::has_command(root);
    let mode = if is_program {
        "a command"
    } else {
        "trials: external"
    };
    let mut report = |path: &str, hint: &str| {
        let message = format!("is required with {mode}{hint}");
        sink.refuse(root, path, message);
    };
    if root.get("search").is_none() {
        if !is_program {
            report("search", ": its objective, limit and parameters");
        }
        return;
    }

    let has_objective = root.find("search.objective").is_some() || objectives::has_several(root);
    if !(has_objective || (is_program && is_job_array(root))) {
        report("search.objective", ": { metric: loss, goal: minimize }");
    }

    let has_rungs = matches!(
        root.word_at("search.scheduler.kind"),
        Some("auto" | "asha" | "hyperband" | "pasha" | "bohb")
    );
    let has_length = is_program && root.find("train.epochs").is_some();
    if has_rungs && !has_length && root.find("search.scheduler.max").is_none() {
        let hint = if is_program {
            ": the epochs of a full training run"
        } else {
            ": the --at value of a full training run"
        };
        report("search.scheduler.max", hint);
    }
}

/// Whether the search is a grid in which nothing compares trials, so that it needs no objective.
fn is_job_array(root: &Node) -> bool {
    let is = |path: &str, word: &str| root.word_at(path) == Some(word);
    let comparing = [
        "search.require",
        "search.confirm",
        "search.from",
        "checkpoint.keep.trials",
    ];
    is("search.sampler.kind", "grid")
        && (root.find("search.scheduler").is_none() || is("search.scheduler.kind", "none"))
        && comparing.iter().all(|path| root.find(path).is_none())
}

/// Sets fields that depend on others: the length of a trial is its last rung, and the goal may
/// follow from the metric.
pub(super) fn complete(root: &Node, spec: &mut Spec, sink: &mut Sink) {
    if let Some(max) = spec.search.as_ref().and_then(|s| s.scheduler.max()) {
        spec.train.epochs = u32::try_from(max).unwrap_or(u32::MAX);
    }
    let path = "search.objective.goal";
    if root.find("search.objective").is_none() || root.find(path).is_some() {
        return;
    }
    match objectives::known_goal(spec, &spec.objective.metric) {
        Some(goal) => spec.objective.goal = goal,
        None => sink.refuse(root, path, "is required: minimize or maximize"),
    }
}

/// The type of a parameter, which follows from its range: integers if `min` and `max` are integers,
/// otherwise real numbers. If a list of numbers contains a real number, all of them are.
pub(super) fn type_of(parameter: &Entry) -> &'static FieldType {
    let scalar = |key: &str| match parameter.value.get(key).map(|e| &e.value.content) {
        Some(Content::Scalar(scalar, _)) => Some(scalar),
        _ => None,
    };
    if let Some(values) = parameter.value.get("values") {
        let Content::List(items) = &values.value.content else {
            return &FieldType::Any;
        };
        let is_number = |item: &Node| {
            matches!(
                item.content,
                Content::Scalar(Scalar::Int(_) | Scalar::Real(_), _)
            )
        };
        let is_real = |item: &Node| matches!(item.content, Content::Scalar(Scalar::Real(_), _));
        if items.iter().all(is_number) && items.iter().any(is_real) {
            return &REAL;
        }
        return &FieldType::Any;
    }
    if matches!(scalar("step"), Some(Scalar::Real(_))) {
        return &REAL;
    }
    match (scalar("min"), scalar("max")) {
        (Some(Scalar::Int(_)), Some(Scalar::Int(_))) => &INT,
        _ => &REAL,
    }
}
