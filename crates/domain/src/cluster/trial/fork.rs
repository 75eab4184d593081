//! Checks which parameters a fork may change. A change is allowed if training can still resume from
//! the parent's checkpoint.

use bonfire_search::{Assignment, Range, Value};
use itertools::Itertools;

use crate::spec::{Difference, Spec, nearest};

/// Checks the changes of a fork within a population, or in an older log. Returns the total number
/// of epochs of the fork's training, or a message that says what is wrong and what to do.
///
/// A checkpoint contains weights, the optimizer's state and a position in the data. So the data and
/// its order, the shape of the model and the kind of optimizer must stay the same.
///
/// # Errors
/// The fork cannot continue from a checkpoint of this epoch.
pub fn check(
    spec: &Spec,
    parent: &Assignment,
    fork: &Assignment,
    epoch: u64,
) -> Result<u64, String> {
    let old = trial_spec(spec, parent)?;
    let new = trial_spec(spec, fork)?;

    let unchanged = [
        ("data", old.data == new.data && old.task == new.task),
        (
            "model",
            old.model.with_changeable_fields_reset() == new.model.with_changeable_fields_reset(),
        ),
        ("optimizer.kind", old.optimizer.kind == new.optimizer.kind),
        ("train.seed", old.train.seed == new.train.seed),
        (
            "train.rows_version",
            old.indexes_categories() == new.indexes_categories(),
        ),
        ("train.strategy", old.train.strategy == new.train.strategy),
        (
            "train.virtual_shards",
            old.virtual_shards() == new.virtual_shards(),
        ),
    ];
    if let Some((path, _)) = unchanged.iter().find(|(_, is_equal)| !is_equal) {
        return Err(format!(
            "a fork continues from its parent's checkpoint, so {path} cannot change: submit a new sweep to change it"
        ));
    }

    let epochs = u64::from(new.train.epochs);
    if epoch >= epochs {
        return Err(format!(
            "its checkpoint is at epoch {epoch} of {epochs}, so there is nothing left to train: fork an earlier one (TRIAL@STEP, \
             see bonfire checkpoint list)"
        ));
    }

    Ok(epochs)
}

/// Checks the changes of a user's fork.
///
/// # Errors
/// The first setting with which the parent's checkpoint cannot continue, and what to do.
pub fn check_changes(spec: &Spec, parent: &Assignment, fork: &Assignment) -> Result<(), String> {
    let old = trial_spec(spec, parent)?;
    let new = trial_spec(spec, fork)?;
    let Some(Difference { path, .. }) = old.breaking_differences(&new).into_iter().next() else {
        return Ok(());
    };

    let keeps_weights =
        old.trains_network() && old.model.tokenizer_name().is_none() && !path.starts_with("model.");
    let remedy = if keeps_weights {
        "a new sweep can start from the same weights, with model.from"
    } else {
        "submit a new sweep to change it"
    };
    Err(format!(
        "a fork continues from its parent's checkpoint, so {path} cannot change: {remedy}"
    ))
}

fn trial_spec(spec: &Spec, parameters: &Assignment) -> Result<Spec, String> {
    spec.with_parameters(parameters)
        .map_err(|problems| problems.iter().join("; "))
}

/// Checks the changes of a fork whose trials run a program. The spec of such a trial has no fields
/// for its parameters, so names and types are compared with those in `search.parameters`. Without a
/// search, any parameter is allowed.
///
/// # Errors
/// What is wrong with the first invalid parameter.
pub fn check_program_parameters(
    spec: &Spec,
    parent: &Assignment,
    fork: &Assignment,
) -> Result<(), String> {
    let Some(search) = &spec.search else {
        return Ok(());
    };
    if !spec.allows_any_names() {
        return Ok(());
    }

    let searched = search.space.parameters();
    for (name, value) in fork {
        if parent.get(name).is_some_and(|old| old.is_same(value)) {
            continue;
        }
        let Some(parameter) = searched.iter().find(|parameter| parameter.name == *name) else {
            let names = searched.iter().map(|parameter| parameter.name.as_str());
            let hint = match nearest(name, names.clone()) {
                Some(suggestion) => format!("; did you mean {suggestion}?"),
                None => format!(": choose from {}", names.collect::<Vec<_>>().join(", ")),
            };
            return Err(format!("{name} is not a parameter{hint}"));
        };
        if let Some(expected) = expected_type(&parameter.range, value) {
            return Err(format!("{name} cannot be {value}: it must be {expected}"));
        }
    }

    Ok(())
}

/// Describes the type that `value` should have, or returns `None` if the type is right. A number
/// may lie outside the searched range.
fn expected_type(range: &Range, value: &Value) -> Option<String> {
    let all_values =
        |predicate: fn(&Value) -> bool| range.values().map(|values| values.iter().all(predicate));
    let is_integer = matches!(range, Range::Integer { .. });
    let takes_integers = all_values(|value| matches!(value, Value::Int(_))).unwrap_or(is_integer);
    let takes_numbers = all_values(|value| value.as_f64().is_some()).unwrap_or(true);
    let number = value.as_f64();

    if takes_integers {
        let is_whole = number.is_some_and(|number| number.fract() == 0.0);
        return (!is_whole).then(|| "a whole number".to_owned());
    }
    if takes_numbers {
        return number.is_none().then(|| "a number".to_owned());
    }

    let values = range.values().unwrap_or_default();
    (!range.contains(value)).then(|| format!("one of {}", values.iter().join(", ")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::spec::is_kept_by_forks;

    #[track_caller]
    fn check_fork(path: &str, value: Value, epoch: u64, expected: Result<u64, &str>) {
        let text = "kind: sweep\nversion: 1\nname: a\ntask: classification\n\
                    data: { dataset: ./d.csv, label: y, batch: 32 }\ntrain: { epochs: 9 }\n\
                    model: { kind: mlp, hidden: [8], dropout: 0.1 }\n";
        let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
        let fork: Assignment = [(path.to_owned(), value)].into_iter().collect();
        let found = check(&spec, &Assignment::default(), &fork, epoch);
        match expected {
            Ok(epochs) => assert_eq!(found, Ok(epochs), "{path}"),
            Err(words) => assert!(
                found.as_ref().is_err_and(|e| e.contains(words)),
                "{path}: {found:?}"
            ),
        }
    }

    /// Tries pairs of values of each field that may be a parameter, in specs of several models.
    /// `is_kept_by_forks`, which only knows names, must agree with [`check`].
    #[test]
    fn is_kept_by_forks_agrees_with_check() {
        let head = "kind: sweep\nversion: 1\nname: a\ntrain: { epochs: 9 }\n";
        let bases = [
            "task: classification\ndata: { dataset: ./d.csv, label: y, batch: 32 }\nmodel: { kind: mlp, hidden: [8] }\n",
            "task: classification\ndata: { dataset: ./d.csv, label: y, image: { column: i, shape: [1, 8, 8] } }\n\
             model: { kind: cnn }\noptimizer: { kind: sgd }\nschedule: { kind: step }\n",
            "task: language_model\ndata: { dataset: ./d.txt }\nmodel: { kind: transformer }\n",
            "model: { kind: noop }\n",
        ];
        let words = [
            "sgd", "adam", "relu", "gelu", "none", "batch", "layer", "constant", "cosine",
            "balanced", "1s", "2s",
        ];
        let mut values: Vec<Value> = words.map(|word| Value::Text(word.to_owned())).to_vec();
        values.extend([3, 4, 5, 8, 16, 128].map(Value::Int));

        values.extend([0.1, 0.25].map(Value::Real));
        values.extend([false, true].map(Value::Bool));
        let schema = crate::spec::json_schema(crate::spec::FileKind::Sweep);
        let search = &schema["else"]["else"]["else"]["properties"]["search"];
        let names = &search["properties"]["parameters"]["propertyNames"];
        let names = names["pattern"].as_str().unwrap();
        let names = names
            .trim_start_matches("^(")
            .split(')')
            .next()
            .unwrap()
            .replace('\\', "");
        let mut tried = 0;

        for name in names
            .split('|')
            .flat_map(|name| [name.to_owned(), format!("{name}[0]")])
        {
            let mut refused = Vec::new();
            for base in bases {
                let spec = crate::spec::check(format!("{head}{base}").as_bytes(), &[]).unwrap();
                let trial =
                    |value: &Value| -> Assignment { [(name.clone(), value.clone())].into() };
                let valid: Vec<&Value> = values
                    .iter()
                    .filter(|v| spec.with_parameters(&trial(v)).is_ok())
                    .collect();
                let pairs = valid.iter().flat_map(|a| valid.iter().map(move |b| (a, b)));
                let is_refused =
                    |(a, b): (&&Value, &&Value)| check(&spec, &trial(a), &trial(b), 0).is_err();
                refused.extend(pairs.filter(|(a, b)| !a.is_same(b)).map(is_refused));
            }
            if !refused.is_empty() {
                tried += 1;
                assert_eq!(refused.contains(&true), is_kept_by_forks(&name), "{name}");
            }
        }

        assert!(tried > 20, "{tried}");
    }

    #[test]
    fn a_fork_may_only_change_what_its_checkpoint_can_continue_with() {
        check_fork("optimizer.lr", Value::Real(1e-4), 3, Ok(9));
        check_fork("model.dropout", Value::Real(0.3), 3, Ok(9));
        check_fork("train.epochs", Value::Int(12), 3, Err("train.epochs"));
        check_fork("optimizer.lr", Value::Real(1e-4), 9, Err("epoch 9 of 9"));
        check_fork("data.batch", Value::Int(64), 3, Err("data cannot change"));
        check_fork(
            "model.hidden[0]",
            Value::Int(16),
            3,
            Err("model cannot change"),
        );
        check_fork(
            "train.seed",
            Value::Int(2),
            3,
            Err("train.seed cannot change"),
        );
        let sgd = Value::Text("sgd".into());
        check_fork(
            "optimizer.kind",
            sgd,
            3,
            Err("optimizer.kind cannot change"),
        );
    }

    #[test]
    fn forks_of_programs_only_change_known_parameters() {
        let text = "kind: sweep\nversion: 1\nname: a\ncommand: [a]\nsearch:\n  limit: { trials: 2 }\n  \
                    objective: { metric: loss, goal: minimize }\n  \
                    parameters: { lr: { min: 0.1, max: 1.0 }, width: { values: [8, 16] }, act: { values: [relu, gelu] } }\n";
        let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
        let parent = Assignment::from([("old".to_owned(), Value::Int(1))]);
        let check = |name: &str, value: Value, expected: Result<(), &str>| {
            let fork = Assignment::from([(name.to_owned(), value)]);
            let found = check_program_parameters(&spec, &parent, &fork);
            assert_eq!(found, expected.map_err(str::to_owned), "{name}");
        };
        let text = |text: &str| Value::Text(text.to_owned());
        check("lr", Value::Real(2.0), Ok(()));
        check("lr", Value::Int(1), Ok(()));
        check("width", Value::Int(12), Ok(()));
        check("act", text("gelu"), Ok(()));
        check("old", Value::Int(1), Ok(()));
        let lrr = "lrr is not a parameter; did you mean lr?";
        check("lrr", Value::Real(0.1), Err(lrr));
        let depth = "depth is not a parameter: choose from act, lr, width";
        check("depth", Value::Int(1), Err(depth));
        let abc = "lr cannot be abc: it must be a number";
        check("lr", text("abc"), Err(abc));
        let width = "width cannot be 9.5: it must be a whole number";
        check("width", Value::Real(9.5), Err(width));
        let act = "act cannot be rely: it must be one of relu, gelu";
        check("act", text("rely"), Err(act));
    }
}
