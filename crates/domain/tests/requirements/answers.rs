//! The answers that external clients get to their reports.

use bonfire_domain::messages::effect::Effect;
use bonfire_domain::{Cluster, view};
use serde_json::json;

use super::{Report, SEARCH, TestSweep, id};

/// A search without requirements for metrics.
const PLAIN: &str = "  objective: { metric: loss, goal: minimize }
  limit: { trials: 9 }
  sampler: { kind: tpe }
  parameters: { x: { min: 0.0, max: 1.0 } }
";

/// Reports values of one trial to a sweep with this scheduler, and checks each answer or refusal.
#[track_caller]
fn check_answers(scheduler: &str, reports: &[(Report<'_>, &str)]) {
    let mut sweep = TestSweep::new(&format!("{SEARCH}  scheduler: {scheduler}\n"), 1);
    for (report, expected) in reports {
        let mut answers = Vec::new();
        for effect in sweep.apply_report(*report) {
            match effect {
                Effect::Refused(refusal) => answers.push(refusal.to_string()),
                Effect::TrialReported {
                    repeated,
                    proceed,
                    kept,
                    ..
                } => {
                    let flags = [("repeated", repeated), ("go on", proceed), ("kept", kept)];
                    let set = flags.into_iter().filter(|(_, is_set)| *is_set);
                    answers.push(set.map(|(name, _)| name).collect::<Vec<_>>().join(", "));
                }
                _ => {}
            }
        }
        assert_eq!(answers.join("; "), *expected, "{scheduler}: {report:?}");
    }
}

#[test]
fn repeated_and_late_reports_get_the_right_answers() {
    const GOOD: &[(&str, f64)] = &[("ms", 10.0), ("mb", 4.0)];
    const BAD: &[(&str, f64)] = &[("ms", 30.0), ("mb", 4.0)];
    let completed = "cannot record a report for this trial: it is completed";
    check_answers(
        "{ kind: none }",
        &[
            ((0, Some(1), 3.0, GOOD), "go on, kept"),
            ((0, Some(1), 3.0, GOOD), "repeated, go on, kept"),
            // The first value counts, whatever a later attempt reports.
            ((0, Some(1), 4.0, GOOD), "repeated, go on"),
            ((0, None, 2.0, GOOD), "kept"),
            ((0, None, 2.0, GOOD), "repeated, kept"),
            ((0, None, 2.0, &[]), "repeated, kept"),
            ((0, None, 2.0, BAD), completed),
            ((0, None, 2.0, &[("kb", 1.0)]), completed),
            ((0, None, 1.0, GOOD), completed),
            ((0, Some(1), 3.0, GOOD), "repeated, kept"),
            ((0, Some(1), 4.0, GOOD), completed),
            ((0, Some(9), 1.0, GOOD), completed),
        ],
    );

    // The trial waits at a rung: no report is accepted before it is assigned again.
    check_answers(
        "{ kind: asha, max: 9 }",
        &[
            ((0, Some(1), 3.0, GOOD), "kept"),
            ((0, Some(9), 2.0, GOOD), ""),
            ((0, None, 3.5, GOOD), ""),
            ((0, Some(1), 3.0, GOOD), "repeated, kept"),
        ],
    );

    // At the last rung the trial is complete.
    check_answers(
        "{ kind: asha, min: 9, max: 9 }",
        &[
            ((0, Some(8), 3.0, &[]), "go on, kept"),
            (
                (0, Some(9), 2.0, &[]),
                "missing metrics: mb, ms; this sweep needs them with the value (--metric mb=NUMBER --metric ms=NUMBER, or \"metrics\" over HTTP)",
            ),
            ((0, Some(9), 2.0, GOOD), "kept"),
            ((0, None, 2.0, GOOD), "repeated, kept"),
            ((0, None, 1.0, GOOD), "repeated"),
            ((0, Some(10), 1.0, GOOD), completed),
        ],
    );
}

#[test]
fn reported_values_have_a_time() {
    let mut sweep = TestSweep::new(PLAIN, 2);
    for report in [(0, Some(3), 0.5, &[][..]), (1, None, 0.25, &[])] {
        sweep.tell(report).unwrap();
    }
    let point = |epoch: u64, value: f64, time: &str| json!([{ "key": "loss", "step": epoch, "epoch": epoch, "value": value, "time": time }]);
    let time = view::time_text(super::AT);
    let expected = [point(3, 0.5, &time), point(1, 0.25, &time)];
    let restored = Cluster::decode(&sweep.cluster.encode()).unwrap();
    assert_eq!(restored, sweep.cluster);
    for cluster in [&sweep.cluster, &restored] {
        let found = [0, 1]
            .map(|number| serde_json::Value::from(view::reported_values(cluster, id(number))));
        assert_eq!(found, expected);
    }
}

#[test]
fn a_final_value_is_not_another_epoch() {
    let mut sweep = TestSweep::new(PLAIN, 2);
    for (at, value) in [(Some(1), 0.5), (Some(5), 0.4), (None, 0.3)] {
        sweep.tell((0, at, value, &[])).unwrap();
    }
    sweep.tell((1, None, 0.2, &[])).unwrap();
    let epochs: Vec<u64> = sweep.rows().iter().map(|row| row.epochs).collect();
    assert_eq!(epochs, [5, 1]);
}
