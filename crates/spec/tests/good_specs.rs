//! Valid specs: the configs of the repository, the meaning of fields, and writing and reading
//! specs.
#![allow(clippy::unwrap_used)]

mod properties;

use bonfire_spec::search::{Assignment, Goal, Range, Value};
use bonfire_spec::spec::{
    ClassWeights, FileKind, ModelSpec, Spec, check, json_schema, render_problems,
};

const CONFIGS: [(&str, &[u8]); 5] = [
    ("digits", include_bytes!("../../../configs/digits.yaml")),
    ("grid", include_bytes!("../../../configs/grid.yaml")),
    ("noop", include_bytes!("../../../configs/noop.yaml")),
    (
        "regression",
        include_bytes!("../../../configs/regression.yaml"),
    ),
    (
        "text-transformer",
        include_bytes!("../../../configs/text-transformer.yaml"),
    ),
];

#[track_caller]
fn read(text: &[u8]) -> Spec {
    match check(text, &[]) {
        Ok(spec) => spec,
        Err(problems) => panic!("{}", render_problems(&problems, "good.yaml", text)),
    }
}

/// Checks that the written spec is read back unchanged.
#[track_caller]
fn check_round_trip(spec: &Spec) {
    let yaml = spec.resolved_yaml();
    assert_eq!(&read(yaml.as_bytes()), spec, "{yaml}");
    let json = spec.resolved().to_string();
    assert_eq!(&read(json.as_bytes()), spec, "{json}");
    let canonical = spec.canonical();
    assert_eq!(
        &Spec::from_canonical(&canonical).unwrap(),
        spec,
        "{canonical}"
    );
}

#[test]
fn configs_are_valid_and_can_be_written_and_read_again() {
    for (_, text) in CONFIGS {
        let spec = read(text);
        check_round_trip(&spec);
    }
}

#[test]
fn several_objectives_replace_the_single_one() {
    let spec = read(
        b"kind: sweep\nversion: 1\nname: t\ndata: { dataset: d.csv, label: y }\ntask: classification\nmodel: { kind: mlp }\n\
          search:\n  limit: { trials: 9 }\n  objectives: [ { metric: valid.macro_f1 }, { metric: valid.loss, goal: maximize } ]\n  \
          parameters: { optimizer.lr: { min: 1e-4, max: 1e-1 } }\n",
    );
    check_round_trip(&spec);
    let objectives: Vec<(&str, Goal)> = spec
        .objectives()
        .map(|objective| (objective.metric.as_str(), objective.goal))
        .collect();
    let expected = [
        ("valid.macro_f1", Goal::Maximize),
        ("valid.loss", Goal::Maximize),
    ];
    assert_eq!(objectives, expected);
    assert!(!spec.resolved_yaml().contains("objective:"));
    let secondary: Vec<&str> = spec.secondary_metrics().into_iter().collect();
    assert_eq!(secondary, ["valid.loss"]);
}

#[test]
fn metrics_of_custom_models_can_be_constrained() {
    let spec = read(
        b"kind: sweep\nversion: 1\nname: t\ndata: { dataset: d.csv, label: y }\ntask: classification\nmodel: { kind: custom, name: m }\n\
          search:\n  limit: { trials: 9 }\n  require: [ metrics.valid.top3 >= 0.9 ]\n  \
          parameters: { optimizer.lr: { min: 1e-4, max: 1e-1 } }\n",
    );
    check_round_trip(&spec);
    assert!(spec.secondary_metrics().contains("valid.top3"));
}

/// Start points are completed in the same way each time.
#[test]
fn constraints_and_start_points_can_be_written_and_read_again() {
    let spec = read(
        b"kind: sweep\nversion: 1\nname: t\ndata: { dataset: d.csv, label: y }\ntask: classification\nmodel: { kind: mlp }\n\
          search:\n  limit: { trials: 9 }\n  require: [ 'model.hidden[0] >= model.hidden[1]', \"optimizer.kind != 'sgd' or optimizer.lr < 0.1\" ]\n  \
          start: [ { optimizer.lr: 1e-2, 'model.hidden[1]': 64 }, { optimizer.momentum: 0.9 }, {} ]\n  parameters:\n    \
          model.hidden[0]: { values: [32, 64] }\n    model.hidden[1]: { values: [32, 64] }\n    \
          optimizer.lr: { min: 1e-5, max: 1.0, log: true }\n    optimizer.kind: { values: [adamw, sgd] }\n    \
          optimizer.momentum: { min: 0.0, max: 0.99, when: { optimizer.kind: sgd } }\n",
    );
    check_round_trip(&spec);
    let sampler = spec.sampler().unwrap();
    let search = spec.search.unwrap();
    assert_eq!(search.start.len(), 3);
    assert!(
        search
            .start
            .iter()
            .all(|point| search.space.contains(point))
    );
    assert_eq!(search.start[0]["optimizer.lr"], Value::Real(0.01));
    assert_eq!(search.start[0]["model.hidden[0]"], Value::Int(64));
    let sgd = Value::Text("sgd".to_owned());
    assert_eq!(search.start[1]["optimizer.kind"], sgd);
    let suggested = sampler.suggest_many(0, 3).into_iter();
    let points = suggested.map(|one| match one {
        bonfire_spec::search::Suggestion::Trial(point) => point,
        bonfire_spec::search::Suggestion::Exhausted { reason } => panic!("{reason}"),
    });
    assert_eq!(points.collect::<Vec<Assignment>>(), search.start);
}

/// Finds keys that are not in the schema.
fn find_unknown_keys(
    document: &serde_json::Value,
    schema: &serde_json::Value,
    path: &str,
) -> Vec<String> {
    let Some(properties) = schema["properties"].as_object() else {
        return Vec::new();
    };
    let Some(map) = document.as_object() else {
        return vec![format!("{path} is not a map")];
    };
    let inner = map.iter().flat_map(|(key, value)| {
        let path = format!("{path}.{key}");
        match properties.get(key) {
            Some(schema) => find_unknown_keys(value, schema, &path),
            None => vec![path],
        }
    });
    inner.collect()
}

#[test]
fn configs_follow_the_schema() {
    let schema = json_schema(FileKind::Sweep);
    for (name, text) in CONFIGS {
        let document: serde_json::Value = serde_saphyr::from_slice(text).unwrap();
        assert_eq!(
            find_unknown_keys(&document, &schema, name),
            Vec::<String>::new()
        );
        assert_eq!(
            find_unknown_keys(&read(text).resolved(), &schema, name),
            Vec::<String>::new()
        );
    }
}

const HEAD: &str = "kind: sweep\nversion: 1\nname: t\n";
const MLP: &str = "task: classification\ndata: { dataset: d, label: y }\n";

#[test]
fn missing_fields_have_defaults() {
    let spec = read(format!("{HEAD}{MLP}model: {{ kind: mlp }}").as_bytes());
    check_round_trip(&spec);
    assert_eq!(spec.objective.metric, "valid.accuracy");
    assert_eq!(spec.tracking.experiment, "t");
    assert!(spec.search.is_none());
    let noop = read(format!("{HEAD}model: {{ kind: noop }}").as_bytes());
    check_round_trip(&noop);
    assert_eq!(
        (noop.budget(), noop.task, noop.data.is_none()),
        (1, None, true)
    );
    assert_eq!(noop.objective.metric, "valid.loss");
    let half = read(format!("{HEAD}task: regression\nmodel: {{ kind: mlp }}\ndata: {{ dataset: d, label: y, split: {{ train: 0.9 }} }}").as_bytes());
    assert_eq!(half.data.unwrap().split.valid, 0.1);
    assert_eq!(half.objective.metric, "valid.rmse");
}

#[test]
fn class_weights_can_be_words_or_a_map() {
    for (text, expected) in [
        ("none", ClassWeights::None),
        ("~", ClassWeights::None),
        ("balanced", ClassWeights::Balanced),
        (
            "{ a: 1, b: 2.5 }",
            ClassWeights::Given([("a".into(), 1.0), ("b".into(), 2.5)].into()),
        ),
    ] {
        let text = format!("{HEAD}{MLP}model: {{ kind: mlp }}\nloss: {{ class_weights: {text} }}");
        let spec = read(text.as_bytes());
        check_round_trip(&spec);
        assert_eq!(spec.loss.class_weights, expected, "{text}");
    }
}

#[test]
fn equal_specs_in_different_notations_have_equal_digests() {
    let yaml =
        format!("{HEAD}{MLP}model: {{ kind: mlp, dropout: 0.25 }}\noptimizer: {{ lr: 1e-3 }}");
    let json = r#"{ "version": 1, "kind": "sweep", "optimizer": { "kind": "adamw", "lr": 0.001 }, "name": "t",
        "model": { "dropout": 2.5e-1, "kind": "mlp" }, "data": { "label": "y", "dataset": "d" }, "task": "classification" }"#;
    let a = read(yaml.as_bytes());
    let b = read(json.as_bytes());
    assert_eq!(a.digest(), b.digest());
    let set = [("optimizer.lr".to_owned(), "0.002".to_owned())];
    assert_ne!(check(yaml.as_bytes(), &set).unwrap().digest(), a.digest());
}

const SEARCH: &str = "search:
  limit: { trials: 10 }
  parameters:
    optimizer.lr: { min: 1e-4, max: 1e-1, log: true }
    model.hidden[1]: { values: [16, 32] }
    model.activation: { values: [relu, tanh] }
    optimizer.kind: { values: [adamw, sgd] }
    optimizer.momentum: { min: 0.0, max: 0.9, when: { optimizer.kind: sgd } }
    data.batch: { min: 8, max: 64 }
    optimizer.clip_norm: { values: [none, 1.0] }
";

fn assignment(values: &[(&str, Value)]) -> Assignment {
    values
        .iter()
        .map(|(name, value)| ((*name).to_owned(), value.clone()))
        .collect()
}

/// `Err`: the first problem.
#[track_caller]
fn check_trial(values: &[(&str, Value)], expected: Result<(), &str>) -> Option<Spec> {
    let sweep = read(format!("{HEAD}{MLP}model: {{ kind: mlp }}\n{SEARCH}").as_bytes());
    let found = sweep.with_parameters(&assignment(values));
    let result = found
        .as_ref()
        .map(|_| ())
        .map_err(|problems| problems[0].to_string());
    assert_eq!(result, expected.map_err(str::to_owned), "{values:?}");
    found.ok()
}

#[test]
fn the_spec_of_a_trial_contains_its_parameters() {
    use Value::{Int, Real, Text};
    let text = |word: &str| Text(word.to_owned());
    let trial = check_trial(
        &[
            ("optimizer.lr", Real(0.01)),
            ("model.hidden[1]", Int(16)),
            ("model.activation", text("tanh")),
            ("optimizer.kind", text("sgd")),
            ("optimizer.momentum", Real(0.5)),
            ("data.batch", Int(8)),
            ("optimizer.clip_norm", text("none")),
        ],
        Ok(()),
    )
    .unwrap();
    assert!(trial.search.is_none());

    assert!(matches!(&trial.model, ModelSpec::Mlp { hidden, .. } if *hidden == [128, 16]));
    assert_eq!((trial.optimizer.lr, trial.optimizer.momentum), (0.01, 0.5));
    assert_eq!(
        (
            trial.optimizer.clip_norm,
            trial.data.as_ref().unwrap().batch
        ),
        (None, 8)
    );
    check_round_trip(&trial);

    // The same trial as a separate file.
    let file = format!(
        "{HEAD}{MLP}model: {{ kind: mlp, hidden: [128, 16], activation: tanh }}
optimizer: {{ kind: sgd, lr: 0.01, momentum: 0.5, clip_norm: none }}"
    );
    let file = check(file.as_bytes(), &[("data.batch".into(), "8".into())]).unwrap();
    assert_eq!(file.digest(), trial.digest());
}

#[test]
fn invalid_parameters_of_trials_are_refused() {
    use Value::{Int, Real, Text};
    check_trial(
        &[("optimizer.lr", Real(2.0))],
        Err("optimizer.lr: expected a number above 0 and at most 1, found 2.0"),
    );
    check_trial(
        &[("data.batch", Real(8.5))],
        Err("data.batch: expected a whole number from 1 to 1048576, found 8.5"),
    );
    check_trial(&[("data.batch", Real(8.0))], Ok(()));
    check_trial(&[("optimizer.lr", Int(1))], Ok(()));
    check_trial(
        &[("optimizer.rl", Int(1))],
        Err("optimizer.rl: unknown setting; did you mean optimizer.lr?"),
    );

    check_trial(
        &[("optimizer.momentum", Real(0.5))],
        Err("optimizer.momentum: adamw does not have this setting; it belongs to sgd"),
    );
    check_trial(
        &[("model.hidden[2]", Int(5))],
        Err("model.hidden[2]: model.hidden has only 2 entries; the last one is model.hidden[1]"),
    );
    check_trial(
        &[("train.epochs", Int(5))],
        Err("train.epochs: cannot be searched: it is the same for all trials of a sweep"),
    );

    let sgd = ("optimizer.kind", Text("sgd".into()));
    let no_momentum = ("optimizer.momentum", Real(0.0));
    check_trial(
        &[sgd, no_momentum, ("optimizer.nesterov", Value::Bool(true))],
        Err("optimizer.nesterov: needs a momentum above 0"),
    );
}

#[test]
fn a_momentum_is_allowed_if_only_some_trials_use_it() {
    let text =
        format!("{HEAD}{MLP}model: {{ kind: mlp }}\noptimizer: {{ momentum: 0.5 }}\n{SEARCH}");
    let sweep = read(text.as_bytes());
    check_round_trip(&sweep);
    let kind = |word: &str| assignment(&[("optimizer.kind", Value::Text(word.into()))]);
    assert_eq!(
        sweep
            .with_parameters(&kind("sgd"))
            .unwrap()
            .optimizer
            .momentum,
        0.5
    );
    let plain = read(format!("{HEAD}{MLP}model: {{ kind: mlp }}").as_bytes());
    assert_eq!(
        sweep.with_parameters(&kind("adamw")).unwrap().digest(),
        plain.digest()
    );
}

const EXTERNAL: &str = "kind: sweep
version: 1
name: t
trials: external
search:
  objective: { metric: loss, goal: minimize }
  limit: { trials: 10 }
  parameters:
    layers: { min: 1, max: 8 }
    rate: { min: 1, max: 8.0, log: true }
    width: { values: [32, 16] }
    share: { values: [0.5, 0, 1], ordered: false }
    kind: { values: [b, a] }
    any: { values: [auto, 3, 0.5, true] }
    cell: { values: [conv, conv5, pool], distance: [[0, 1, 4], [1, 0, 3.5], [4, 3.5, 0]] }
    depth: { min: 1, max: 2, when: { share: 1, width: [16, 32] } }
";

#[test]
fn types_of_external_parameters_follow_from_their_ranges() {
    use Value::{Bool, Int, Real, Text};
    let spec = read(EXTERNAL.as_bytes());
    check_round_trip(&spec);
    assert!(spec.is_external());
    assert_eq!(spec.limits.time.map(|t| t.0), Some(3_600_000));
    assert_eq!(spec.budget(), u64::from(u32::MAX));
    let search = spec.search.as_ref().unwrap();
    let text = |word: &str| Text(word.to_owned());
    let choice = |values: &[Value], ordered| Range::Choice {
        values: values.to_vec(),
        ordered,
    };

    let cell = Range::ChoiceWithDistances {
        values: ["conv", "conv5", "pool"].map(text).to_vec(),
        distance: vec![
            vec![0.0, 1.0, 4.0],
            vec![1.0, 0.0, 3.5],
            vec![4.0, 3.5, 0.0],
        ],
    };

    let integer = |max| Range::Integer {
        min: 1,
        max,
        log: false,
    };
    let rate = Range::Real {
        min: 1.0,
        max: 8.0,
        log: true,
    };
    for (name, expected) in [
        ("layers", integer(8)),
        ("rate", rate),
        ("width", choice(&[Int(16), Int(32)], true)),
        ("share", choice(&[Real(0.5), Real(0.0), Real(1.0)], false)),
        ("kind", choice(&[text("b"), text("a")], false)),
        (
            "any",
            choice(&[text("auto"), Int(3), Real(0.5), Bool(true)], false),
        ),
        ("depth", integer(2)),
        ("cell", cell),
    ] {
        let found = search.space.parameters().iter().find(|p| p.name == name);
        assert_eq!(found.unwrap().range, expected, "{name}");
    }

    // Parameters of external trials are not fields of the spec.
    let trial = spec
        .with_parameters(&assignment(&[("layers", Int(3))]))
        .unwrap();
    assert!(trial.is_external() && trial.search.is_none());
}

#[test]
fn the_last_rung_is_the_length_of_an_external_trial() {
    let text = EXTERNAL.replace(
        "search:\n",
        "limits: { time: none }\nretry: { lost: 2 }\nsearch:\n  scheduler: { kind: asha, min: 2, max: 18 }\n",
    );
    let spec = read(text.as_bytes());
    check_round_trip(&spec);
    assert_eq!((spec.budget(), spec.limits.time), (18, None));
    let known_metric = EXTERNAL.replace("{ metric: loss, goal: minimize }", "{ metric: accuracy }");
    assert_eq!(read(known_metric.as_bytes()).objective.goal, Goal::Maximize);
    let without_metric = EXTERNAL.replace("metric: loss, ", "");
    assert_eq!(read(without_metric.as_bytes()).objective.metric, "value");
}

#[test]
fn specs_without_external_trials_have_the_same_digest_as_before() {
    let spec = read(format!("{HEAD}model: {{ kind: noop }}").as_bytes());
    assert!(!spec.canonical().contains("trials"));
}
