#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;
use crate::id::Digest;
use crate::placement::{GpuSupport, describe_gpu, smallest_gpu};
use crate::spec::check;

const SPEC: &str = "kind: sweep\nversion: 1\nname: a\ntask: classification\ndata: { dataset: d, label: y }\n\
                    model: { kind: mlp, hidden: [8, 8] }\n";
/// Its weights, gradients and optimiser state have 244.4 MiB.
const LARGE: &str = "model.hidden=[4000, 4000]";
const MIB: u64 = 1 << 20;

/// The warnings, or the problems, each by a part of its text.
type Expected<'a> = Result<&'a [&'a str], &'a [&'a str]>;

fn spec(settings: &[&str]) -> Spec {
    let split = |setting: &&str| setting.split_once('=').map(|(a, b)| (a.into(), b.into()));
    let settings: Vec<(String, String)> = settings.iter().filter_map(split).collect();
    check(SPEC.as_bytes(), &settings).unwrap()
}

/// 100 rows with a number, a text and a label with these classes.
fn manifest(classes: Value) -> DatasetManifest {
    let distinct = classes.as_array().unwrap().len();
    let columns = json!([
        { "name": "x", "kind": "numeric", "width": 1, "nulls": 0, "min": 0.5, "max": 3.5, "mean": 2.0, "std": 1.0, "distinct": 70, "top": [] },
        { "name": "remark", "kind": "text", "width": 1, "nulls": 0, "distinct": 100, "top": [] },
        { "name": "y", "kind": "categorical", "width": 1, "nulls": 0, "distinct": distinct, "top": classes },
    ]);
    DatasetManifest {
        version: Digest([1; 32]),
        rows: 100,
        files: Vec::new(),
        columns: serde_json::from_value(columns).unwrap(),
        source: "d.csv".to_owned(),
        source_digest: Digest([2; 32]),
        day_first: false,
        decimal: None,
        tree: None,
    }
}

fn training() -> DatasetManifest {
    manifest(json!([["no", 80], ["yes", 20]]))
}

fn workers(sizes: &[u64], has_pools: bool) -> Workers {
    Workers::new(sizes.iter().map(|mib| (mib * MIB, "cpu")), has_pools)
}

#[track_caller]
fn assert_parts(found: &[String], parts: &[&str]) {
    let has_all = found.iter().zip(parts).all(|(a, part)| a.contains(part));
    assert!(has_all && found.len() == parts.len(), "{found:#?}");
}

#[track_caller]
fn check_with(workers: &Workers, stage: &Stage, settings: &[&str], expected: Expected<'_>) {
    let spec = spec(settings);
    let training = training();
    let found = admit(
        &spec,
        stage,
        Some(KnownData::of(&training, Separate::default())),
        workers,
    );
    match (found, expected) {
        (Ok(admitted), Ok(parts)) => {
            assert_parts(&admitted.notices.warnings, parts);
            assert_eq!(admitted.spec != spec, matches!(stage, Stage::Written));
        }
        (Err(problems), Err(parts)) => {
            let lines: Vec<_> = problems.iter().map(ToString::to_string).collect();
            assert_parts(&lines, parts);
        }
        (found, _) => panic!("{settings:?}: {found:?}"),
    }
}

#[track_caller]
fn check_change(stored: &[&str], change: &str, expected: Expected<'_>) {
    let stage = Stage::Changed(Arc::new(spec(stored)));
    let settings = [stored, &[change]].concat();
    check_with(&workers(&[128], false), &stage, &settings, expected);
}

#[test]
fn a_written_spec_is_completed_and_gets_notes() {
    let training = training();
    let valid = manifest(json!([["no", 100]]));
    let data = Some(KnownData::of(
        &training,
        Separate {
            valid: Some(&valid),
            test: None,
        },
    ));
    let written = spec(&["data.valid=v", "train.precision=f16"]);
    let admitted = admit(&written, &Stage::Written, data, &Workers::default()).unwrap();
    assert_eq!(admitted.spec.positive(), Some("yes"));
    assert_eq!(admitted.spec.data.as_ref().unwrap().drop, ["remark"]);
    let notes = [
        "f16 gains nothing",
        "no row has the positive class \"yes\"",
        "\"remark\" is not used as a feature",
    ];
    assert_parts(&admitted.notices.notes, &notes);
    // The coordinator accepts what a client has admitted.
    let again = admit(&admitted.spec, &Stage::Completed, data, &Workers::default());
    assert_eq!(again.unwrap().spec, admitted.spec);
}

#[test]
fn all_problems_are_listed() {
    let settings = ["data.drop=[z]", "data.positive=maybe", LARGE];
    let problems = ["data.drop[0]: ", "data.positive: ", "model: "];
    let small = workers(&[128], false);
    check_with(&small, &Stage::Written, &settings, Err(&problems));
    check_with(&small, &Stage::Completed, &settings, Err(&problems[1..]));
    check_with(&small, &Stage::Completed, &settings[..1], Ok(&[]));

    let training = training();
    let valid = manifest(json!([["no", 60], ["never", 40]]));
    let data = Some(KnownData::of(
        &training,
        Separate {
            valid: Some(&valid),
            test: None,
        },
    ));
    let problems = admit(&spec(&["data.valid=v"]), &Stage::Completed, data, &small);
    assert_eq!(problems.unwrap_err()[0].path, "data.valid");
}

#[test]
fn a_model_must_fit_into_its_limit_and_into_the_largest_worker() {
    let check = |sizes, has_pools, setting, expected| {
        let workers = workers(sizes, has_pools);
        check_with(&workers, &Stage::Written, &[LARGE, setting], expected);
    };
    let too_large = "need 244.4 MiB on each worker, but the largest worker has 128.0 MiB";
    let too_large = [too_large];
    check(&[64, 128], false, "", Err(&too_large));
    check(&[64, 300], false, "", Ok(&["a trial may need up to"]));
    check(&[64, 4_096], false, "", Ok(&[]));
    // Unknown, or still to come.
    check(&[64, 0], false, "", Ok(&[]));
    check(&[64], true, "", Ok(&[]));
    check(&[], false, "", Ok(&[]));
    check(&[64], false, "resources.gpu=1", Ok(&[]));
    let limit = "resources.memory=128MiB";
    check(&[], true, limit, Err(&["resources.memory is 128.0 MiB"]));
}

#[test]
fn a_model_that_may_not_fit_into_a_gpu_only_gets_a_warning() {
    let check = |sizes: &[u64], setting, expected| {
        let mut labels = std::collections::BTreeMap::new();
        let mut devices = Vec::new();
        let support = GpuSupport {
            numerics: Some("a GPU".to_owned()),
            ..GpuSupport::default()
        };
        for (number, mib) in sizes.iter().enumerate() {
            let device = format!("cuda:{number}");
            labels.extend(support.labels(&device));
            labels.extend(describe_gpu(&device, None, Some(mib * MIB)));
            devices.push(device);
        }
        let settings = [LARGE, "resources.gpu=1", setting];
        let smallest = smallest_gpu(&spec(&settings), &labels, 0, &devices);
        let workers = Workers::default().with_gpus(smallest.into_iter());
        check_with(&workers, &Stage::Written, &settings, Ok(expected));
    };
    let small = ["it can get a GPU with 128.0 MiB"];
    let low = ["gpu_memory is 200.0 MiB"];
    check(&[4_096, 128], "", &small);
    check(&[4_096], "", &[]);
    check(&[], "", &[]);
    // The small one is ruled out.
    check(&[4_096, 128], "resources.gpu_memory=200MiB", &[]);
    check(&[4_096, 128], "train.device=cuda:0", &[]);
    check(&[128], "resources.labels={ rack: b }", &[]);
    check(&[], "resources.gpu_memory=200MiB", &low);
}

#[test]
fn a_change_is_only_refused_for_what_it_brings() {
    let priority = "resources.priority=1";
    check_change(&[], LARGE, Err(&["model: "]));
    check_change(&[LARGE], priority, Ok(&[]));
    check_change(&[LARGE], "model.hidden=[3900, 3900]", Ok(&["model: "]));
    check_change(&["data.drop=[z]"], priority, Ok(&[]));
    check_change(&["data.drop=[z]"], LARGE, Err(&["model: "]));
    let on_gpu = [LARGE, "resources.gpu=1"];
    check_change(&on_gpu, "resources.gpu=0", Err(&["model: "]));
}

#[test]
fn a_change_only_repeats_warnings_for_other_workers() {
    let tight = "model.hidden=[2500, 2500]";
    let warning = ["a trial may need up to"];
    check_change(&[], tight, Ok(&warning));
    check_change(&[tight], "resources.priority=1", Ok(&[]));
    check_change(&[tight], "train.device=cpu", Ok(&warning));
}

#[test]
fn columns_of_feature_views_are_not_missing_before_the_join() {
    let spec = spec(&["data.features=[x, spending]"]);
    let training = training();
    for (awaits_join, is_admitted) in [(true, true), (false, false)] {
        let data = KnownData {
            training: Table::Files(&training.columns, Rows::First(100)),
            separate: Separate::default(),
            awaits_join,
        };
        let found = admit(&spec, &Stage::Written, Some(data), &Workers::default());
        assert_eq!(found.is_ok(), is_admitted, "{found:?}");
    }
}
