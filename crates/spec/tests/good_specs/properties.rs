//! Property tests with random and damaged specs.

use bonfire_spec::spec::{check, render_problems};
use proptest::prelude::*;

use super::HEAD;
use super::check_round_trip;

/// One of several parts of a random spec.
fn one_of(lines: &'static [&'static str]) -> impl Strategy<Value = &'static str> {
    prop::sample::select(lines)
}

prop_compose! {
    fn random_spec()(
        head in one_of(&[
            "task: classification\ndata: { dataset: 'a b: c', label: '1', batch: 8, types: { no: categorical }, drop: ['*', '#x'] }\nmodel: { kind: mlp, hidden: [7], norm: batch }\n",
            "task: classification\ndata: { dataset: d, label: y, image: { column: 'null', shape: [3, 8, 8] }, missing: drop }\nmodel: { kind: cnn, channels: [4, 8], kernel: 5 }\n",
            "task: regression\ndata: { dataset: 'x*', label: y, split: { valid: 0.3, seed: 0 }, shuffle: 3, features: [a] }\nmodel: { kind: linear }\n",
            "task: language_model\ndata: { dataset: d, text: { context: 9 } }\nmodel: { kind: transformer, heads: 1 }\n",
            "model: { kind: noop, x: -1.5e-7, sleep: 1.5s }\n",
            "trials: external\n",
        ]),
        optimizer in one_of(&["", "optimizer: { kind: sgd, nesterov: true, lr: 0.123456789012345678 }\n", "optimizer: { clip_norm: none, betas: [0, 0.5], eps: 1e-10 }\n"]),
        schedule in one_of(&["", "schedule: { kind: step, every: 2, factor: 0.3 }\n", "schedule: { kind: constant, warmup: 0 }\n"]),
        train in one_of(&["", "train: { epochs: 30, device: cpu, evaluate: 20 steps, seed: 9223372036854775807 }\n", "train: { epochs: 9, evaluate: never, virtual_shards: 4, log_every: 1 }\n"]),
        search in one_of(&[
            "",
            "search: { limit: { time: 90m }, objective: { metric: valid.loss, stop_at: -1e300 }, parameters: { optimizer.lr: { min: 1e-300, max: 1 } } }\n",
            "search: { sampler: { kind: grid, seed: 5 }, parameters: { train.seed: { values: [3, 1, 2] }, schedule.kind: { values: [step, cosine] }, schedule.factor: { values: [0.5], when: { schedule.kind: step } } } }\n",
            "search: { sampler: { kind: cmaes }, limit: { trials: 7 }, scheduler: { kind: median, startup: 2 }, parameters: { optimizer.weight_decay: { values: [0, 0.5], ordered: false } } }\n",
            "search: { objective: { goal: maximize }, limit: { trials: 7 }, scheduler: { kind: hyperband, max: 9, eta: 2 }, parameters: { a: { min: 0.0, max: 1 } } }\n",
            "search: { sampler: { kind: tpe }, limit: { trials: 7 }, scheduler: { kind: bohb, min: 2, max: 9, eta: 4 }, parameters: { a: { min: 0.0, max: 1 } } }\n",
            "search: { objective: { goal: maximize }, limit: { trials: 7 }, scheduler: { kind: pasha, min: 2, max: 9 }, parameters: { a: { min: 0.0, max: 1 } } }\n",
            "search: { objective: { goal: maximize }, limit: { trials: 7 }, scheduler: { kind: wilcoxon, threshold: 0.05, startup: 4 }, parameters: { a: { min: 0.0, max: 1 } } }\n",
            "search: { limit: { trials: 40 }, scheduler: { kind: pbt, population: 8, interval: 3, quantile: 0.5, resample: 0, perturb: 0.1 }, parameters: { optimizer.lr: { min: 0.001, max: 0.1, log: true }, train.seed: { values: [1, 2] } } }\n",
            "search: { limit: { trials: 7 }, scheduler: { kind: plateau, patience: 3, delta: 1e-3 }, parameters: { optimizer.weight_decay: { values: [0, 0.5] } } }\n",
            "search: { objective: { goal: maximize }, limit: { trials: 7 }, scheduler: { kind: asha, max: 9 }, parameters: { 'a b: #': { values: [no, '1', 1.0, ~x] }, b: { min: -3.0, max: 1, when: { 'a b: #': ['no', 1] } } } }\n",
        ]),
        rest in one_of(&["", "resources: { gpu: 0, priority: -5, memory: 1.5GiB, labels: { zone: 'yes', n: 007 } }\nlimits: { time: 1d, no_progress: none }\n", "tracking: { experiment: '- x', tags: { a: 'true', 'b c': '~', d: '' , e: '1e3' } }\nretry: { lost: 0 }\ncheckpoint: { every: never, keep: { best: 0 } }\n"]),
    ) -> String {
        format!("{HEAD}{head}{optimizer}{schedule}{train}{search}{rest}")
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_resolved_spec_can_be_read_again(text in random_spec()) {
        match check(text.as_bytes(), &[]) {
            Ok(spec) => check_round_trip(&spec),
            // A few combinations are invalid. All problems must have a position.
            Err(problems) => prop_assert!(problems.iter().all(|problem| problem.line > 0)),
        }
    }

    #[test]
    fn damaged_text_never_panics(
        text in random_spec(),
        cuts in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        let mut bytes = text.into_bytes();
        for (at, byte) in cuts {
            let at = at.index(bytes.len());
            if byte < 128 { bytes[at] = byte; } else { bytes.remove(at); }
        }
        match check(&bytes, &[]) {
            Ok(spec) => check_round_trip(&spec),
            Err(problems) => {
                prop_assert!(!problems.is_empty());
                let _ = render_problems(&problems, "x", &bytes);
            }
        }
    }
}
