//! Search spaces with steps, null, lists and a variable number of layers: all samplers suggest
//! trials that can be trained.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use bonfire_domain::spec::{ModelSpec, Spec, check};
use bonfire_domain::view::{parameters_json, value_from_json};
use bonfire_search::{Assignment, Ending, Event, Suggestion, Value};

fn spec(model: &str, search: &str) -> Result<Spec, String> {
    let text = format!(
        "kind: sweep\nversion: 1\nname: a\ntask: classification\ndata: {{ dataset: ./d.csv, label: y{} }}\nmodel: {model}\n\
         train: {{ epochs: 9 }}\nsearch:\n{search}",
        if model.contains("cnn") {
            ", image: { column: i, shape: [1, 8, 8] }"
        } else {
            ""
        }
    );
    let found = check(text.as_bytes(), &[]);
    found.map_err(|problems| {
        let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
        lines.join("\n")
    })
}

/// The parameters and specs of trials that all samplers suggest. Checks that encoding changes
/// neither.
#[track_caller]
fn trials(model: &str, parameters: &str) -> Vec<(Assignment, Spec)> {
    let mut found = Vec::new();
    for sampler in ["auto", "random", "sobol", "tpe", "gp", "cmaes"] {
        let search = format!(
            "  sampler: {{ kind: {sampler} }}\n  limit: {{ trials: 14 }}\n  parameters:\n{parameters}"
        );
        let spec = spec(model, &search).unwrap();
        let again = check(spec.resolved_yaml().as_bytes(), &[]).unwrap();
        assert_eq!(again.canonical(), spec.canonical());
        assert_eq!(Spec::from_canonical(&spec.canonical()).unwrap(), spec);
        let space = &spec.search.as_ref().unwrap().space;
        let mut sampler = spec.sampler().unwrap();
        for number in 0..14 {
            let Suggestion::Trial(parameters) = sampler.suggest(number) else {
                break;
            };
            for (name, json) in parameters_json(&parameters) {
                assert!(value_from_json(&json).unwrap().is_same(&parameters[&name]));
            }
            assert!(space.contains(&parameters));
            found.push((
                parameters.clone(),
                spec.with_parameters(&parameters).unwrap(),
            ));
            let at = 1;
            let value = f64::from(number * 7 % 5);
            let ending = Ending::Completed;
            sampler.observe(&Event::Created { number, parameters });
            sampler.observe(&Event::Observed { number, at, value });
            sampler.observe(&Event::Ended { number, ending });
        }
    }

    found
}

fn hidden(spec: &Spec) -> &[u32] {
    match &spec.model {
        ModelSpec::Mlp { hidden, .. } => hidden,
        ModelSpec::Cnn { channels, .. } => channels,
        other => panic!("{other:?}"),
    }
}

#[test]
fn suggested_values_are_multiples_of_the_step() {
    let parameters = "    model.hidden[0]: { min: 32, max: 512, step: 32 }\n    model.dropout: { min: 0, max: 0.5, step: 0.1 }\n";
    let trials = trials("{ kind: mlp, hidden: [16] }", parameters);
    let dropouts = [0.0, 0.1, 0.2, 0.3, 0.4, 0.5];
    for (parameters, trial) in &trials {
        let [width] = hidden(trial) else {
            panic!("{trial:?}");
        };
        assert!(width % 32 == 0 && (32..=512).contains(width), "{width}");
        assert!(dropouts.contains(&parameters["model.dropout"].as_f64().unwrap()));
    }
    assert!(trials.iter().any(|(_, trial)| hidden(trial) == [512]));
}

#[test]
fn null_is_a_value_of_optional_fields() {
    let parameters = "    optimizer.clip_norm: { values: [null, 1.0] }\n    optimizer.lr: { min: 1e-4, max: 1e-1, log: true }\n";
    let trials = trials("{ kind: linear }", parameters);
    let clips: Vec<Option<f64>> = trials.iter().map(|(_, t)| t.optimizer.clip_norm).collect();
    assert!(clips.contains(&None) && clips.contains(&Some(1.0)));
}

#[test]
fn lists_can_be_values() {
    let parameters = "    model.hidden: { values: [[64], [64, 32], [64, 32, 16]] }\n    optimizer.betas: { values: [[0.9, 0.999], [0.95, 0.98]] }\n";
    for (parameters, trial) in trials("{ kind: mlp, hidden: [16] }", parameters) {
        let widths = Value::List(
            hidden(&trial)
                .iter()
                .map(|w| Value::Int((*w).into()))
                .collect(),
        );
        assert_eq!(parameters["model.hidden"], widths);
        assert!([[0.9, 0.999], [0.95, 0.98]].contains(&trial.optimizer.betas));
    }
}

#[test]
fn a_trial_has_exactly_one_width_for_each_of_its_layers() {
    for (model, list) in [
        ("{ kind: mlp, hidden: [16] }", "hidden"),
        ("{ kind: cnn }", "channels"),
    ] {
        let widths = (0..3).map(|i| format!("    model.{list}[{i}]: {{ min: 8, max: 64 }}\n"));
        let parameters = format!(
            "    model.layers: {{ min: 1, max: 3 }}\n{}",
            widths.collect::<String>()
        );
        let mut seen = [0; 4];
        for (parameters, trial) in trials(model, &parameters) {
            let widths = hidden(&trial);
            seen[widths.len()] += 1;
            assert!(parameters["model.layers"].is_same(&Value::Int(widths.len() as i64)));
            assert_eq!(parameters.len(), 1 + widths.len());
            for (i, width) in widths.iter().enumerate() {
                let parameter = &parameters[&format!("model.{list}[{i}]")];
                assert!(parameter.is_same(&Value::Int((*width).into())));
            }
        }
        assert!(seen[1..].iter().all(|count| *count > 0), "{seen:?}");
    }
}

#[test]
fn layers_without_a_width_repeat_the_last_width() {
    let trials = trials(
        "{ kind: mlp, hidden: [64, 16] }",
        "    model.layers: { values: [1, 4] }\n",
    );
    for (_, trial) in &trials {
        assert!([&[64][..], &[64, 16, 16, 16]].contains(&hidden(trial)));
    }
    let fixed = spec(
        "{ kind: mlp, hidden: [32], layers: 3 }",
        "  limit: { trials: 1 }\n  parameters: { optimizer.lr: { min: 0.1, max: 0.2 } }\n",
    );
    assert_eq!(hidden(&fixed.unwrap()), [32, 32, 32]);
}

/// External trials may have parameters of any name and type.
#[test]
fn external_spaces_support_null_lists_and_steps() {
    let text = "kind: sweep\nversion: 1\nname: a\ntrials: external\nsearch:\n  objective: { metric: loss, goal: minimize }\n  \
                limit: { trials: 30 }\n  start: [ { max_depth: null, layers: [64, 32] } ]\n  parameters:\n    \
                max_depth: { values: [null, 3, 10] }\n    layers: { values: [[64], [64, 32]] }\n    \
                alpha: { min: 0, max: 1, step: 0.25 }\n    seed: { min: 0, max: 100, step: 50 }\n";
    let spec = check(text.as_bytes(), &[]).unwrap();
    let again = check(spec.resolved_yaml().as_bytes(), &[]).unwrap();
    assert_eq!(again, spec);
    let search = spec.search.as_ref().unwrap();
    assert_eq!(search.start[0]["max_depth"], Value::Null);
    assert_eq!(search.space.size(), Some(3 * 2 * 5 * 3));
    let json = parameters_json(&search.start[0]);
    assert_eq!(json["max_depth"], serde_json::Value::Null);
    assert_eq!(json["layers"], serde_json::json!([64, 32]));
}
