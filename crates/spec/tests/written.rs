//! `extends` and `variants` give the spec that one would have written as a whole.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use bonfire_spec::spec::{Spec, SpecSource, Written, check};

const HEAD: &str = "kind: sweep\nversion: 1\nname: a\n";
const TABLE: &str = "task: classification\ndata: { dataset: rows, label: y }\n";

/// The first of the files is the spec.
fn read(files: &[(&str, &str)]) -> Written {
    let open = |path: &Path| {
        let found = files.iter().find(|(name, _)| Path::new(name) == path);
        let (_, text) = found.ok_or("no such file")?;
        Ok(SpecSource {
            path: path.to_owned(),
            identity: path.to_owned(),
            text: text.as_bytes().to_vec(),
        })
    };
    Written::read(open(Path::new(files[0].0)).unwrap(), &open)
}

fn whole(text: &str) -> Spec {
    check(format!("{HEAD}{text}").as_bytes(), &[]).unwrap()
}

fn problems(written: &Written) -> Vec<String> {
    let found = written.check(&[]).unwrap_err();
    let rendered = found.iter().map(|problem| written.render(problem, false));
    rendered.map(|text| text.trim_end().to_owned()).collect()
}

/// Both as a file that extends the base, and as a variant.
#[track_caller]
fn merges(base: &str, changes: &str, expected: &str) {
    let base = format!("{HEAD}{base}");
    let own = format!("{{ extends: base.yaml, {changes} }}");
    let extended = read(&[("a.yaml", &own), ("base.yaml", &base)]).check(&[]);
    assert_eq!(extended, Ok(whole(expected)));

    let text = format!("{base}\nvariants: {{ b: {{ {changes} }} }}");
    let variant = read(&[("a.yaml", &text)]).into_variants()[0].check(&[]);
    let names = [("name", "a-b"), ("tracking.experiment", "a")];
    let names = names.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let expected = check(format!("{HEAD}{expected}").as_bytes(), &names);
    assert_eq!(variant, expected);
}

#[track_caller]
fn merges_for_table(base: &str, changes: &str, expected: &str) {
    merges(
        &format!("{TABLE}{base}"),
        changes,
        &format!("{TABLE}{expected}"),
    );
}

#[test]
fn maps_merge_lists_are_replaced_and_null_removes() {
    merges_for_table(
        "model: { kind: mlp, hidden: [8, 8, 8], dropout: 0.3 }\noptimizer: { lr: 0.1 }",
        "model.hidden: [4], optimizer: { lr: null, weight_decay: 0.5 }",
        "model: { kind: mlp, hidden: [4], dropout: 0.3 }\noptimizer: { weight_decay: 0.5 }",
    );
    merges(
        "command: [python, a.py, --fast]\nenv: { A: one, B: two }",
        "command: [python, b.py], env.A: three, env.B: null",
        "command: [python, b.py]\nenv: { A: three }",
    );
}

#[test]
fn a_range_is_replaced_whole_and_a_fixed_key_is_not_searched() {
    let base = "model: { kind: mlp }\nsearch:\n  limit: { trials: 5 }\n  parameters:
    optimizer.lr: { min: 0.001, max: 0.1, log: true }
    model.hidden[0]: { values: [8, 16] }";
    merges_for_table(
        base,
        "search: { parameters: { optimizer.lr: { values: [0.5, 0.2] } } }, model.hidden: [3]",
        "model: { kind: mlp, hidden: [3] }
search: { limit: { trials: 5 }, parameters: { optimizer.lr: { values: [0.5, 0.2] } } }",
    );
    merges_for_table(
        base,
        "optimizer.lr: 0.5, model.hidden: [3]",
        "model: { kind: mlp, hidden: [3] }\noptimizer: { lr: 0.5 }",
    );
}

#[test]
fn another_kind_of_model_drops_what_does_not_apply() {
    let base = "model: { kind: mlp, hidden: [8] }\noptimizer: { weight_decay: 0.5 }
schedule: { kind: constant }\ntrain: { seed: 7 }\nsearch:\n  limit: { trials: 5 }\n  parameters:
    optimizer.lr: { min: 0.001, max: 0.1 }
    model.dropout: { min: 0.0, max: 0.5 }";
    merges_for_table(
        base,
        "model: { kind: trees }",
        "model: { kind: trees }\ntrain: { seed: 7 }",
    );
    merges_for_table(
        base,
        "model.kind: linear",
        "model: { kind: linear }\noptimizer: { weight_decay: 0.5 }
schedule: { kind: constant }\ntrain: { seed: 7 }
search: { limit: { trials: 5 }, parameters: { optimizer.lr: { min: 0.001, max: 0.1 } } }",
    );
}

#[test]
fn another_metric_does_not_inherit_the_goal() {
    merges_for_table(
        "model: { kind: mlp }\nsearch: { objective: { metric: valid.loss, goal: minimize } }",
        "search.objective.metric: valid.accuracy",
        "model: { kind: mlp }\nsearch: { objective: { metric: valid.accuracy, goal: maximize } }",
    );
}

#[test]
fn inherited_variants_are_changed_and_removed() {
    let base = format!(
        "{HEAD}{TABLE}model: {{ kind: mlp }}\nvariants: {{ b: {{ train.epochs: 9 }}, c: {{}} }}"
    );
    let own = "extends: base.yaml\nvariants: { b: { train: { seed: 2 } }, c: null, d: {} }";
    let variants = read(&[("a.yaml", own), ("base.yaml", &base)]).into_variants();
    let names: Vec<_> = variants.iter().filter_map(Written::variant).collect();
    assert_eq!(names, ["b", "d"]);
    let train = variants[0].check(&[]).unwrap().train;
    assert_eq!((train.epochs, train.seed), (9, 2));
}

#[test]
fn later_bases_win_and_a_shared_base_undoes_nothing() {
    let base = format!("{HEAD}{TABLE}model: {{ kind: mlp }}\ntrain: {{ epochs: 1, seed: 1 }}");
    let written = read(&[
        ("a.yaml", "extends: [long.yaml, other.yaml]"),
        (
            "long.yaml",
            "extends: base.yaml\ntrain: { epochs: 9, seed: 2 }",
        ),
        ("other.yaml", "extends: base.yaml\ntrain.seed: 3"),
        ("base.yaml", &base),
    ]);
    let expected = format!("{TABLE}model: {{ kind: mlp }}\ntrain: {{ epochs: 9, seed: 3 }}");
    assert_eq!(written.check(&[]), Ok(whole(&expected)));
}

#[test]
fn the_merge_key_of_yaml_works() {
    let text = format!(
        "{HEAD}{TABLE}model: {{ kind: mlp }}\nvariants:
  b: &b {{ train.epochs: 9, train.seed: 2 }}
  c: {{ train.seed: 3, <<: *b }}"
    );
    let variants = read(&[("a.yaml", &text)]).into_variants();
    let train = variants[1].check(&[]).unwrap().train;
    assert_eq!((train.epochs, train.seed), (9, 3));
}

#[test]
fn problems_name_their_file_and_line() {
    let base = format!("{HEAD}{TABLE}model: {{ kind: mlp }}\ntrain: {{ epoch: 3 }}");
    let written = read(&[
        (
            "specs/a.yaml",
            "extends: common/base.yaml\n\noptimizer.lr: fast",
        ),
        ("specs/common/base.yaml", &base),
    ]);
    let found = problems(&written);
    assert!(found[0].starts_with("specs/a.yaml:3:"), "{found:?}");
    assert!(
        found[1].starts_with("specs/common/base.yaml:7:"),
        "{found:?}"
    );

    let missing = problems(&read(&[("a.yaml", "\nextends: gone.yaml")]));
    assert_eq!(missing, ["a.yaml:2:10: extends: no such file"]);
}

#[test]
fn cycles_and_long_chains_are_refused() {
    let cycle = read(&[("a.yaml", "extends: b.yaml"), ("b.yaml", "extends: a.yaml")]);
    assert_eq!(
        problems(&cycle),
        ["b.yaml:1:10: extends: a.yaml leads back to this file; remove one extends"]
    );

    let endless = |path: &Path| {
        Ok(SpecSource {
            path: path.to_owned(),
            identity: path.to_owned(),
            text: format!("extends: x{}", path.display()).into_bytes(),
        })
    };
    let chain = Written::read(endless(Path::new("x")).unwrap(), &endless);
    assert!(problems(&chain)[0].ends_with("a spec can extend at most 32 files"));
}
