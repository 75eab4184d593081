use bonfire_domain::search::Goal;
use bonfire_runtime::executor::trial::Position;
use proptest::prelude::*;

use super::super::candidates::{CandidatePlace, CheckpointCandidates};
use super::*;
use crate::report::hook::{HookEvent, HookRecord, RecordAuthor};

/// The candidates for the best weights: where they were saved, and the weights.
type KeptCandidates = Option<Vec<(CandidatePlace, u64)>>;

/// Plays a story, and asks for each pair as early as it can. A number is milliseconds, `train`
/// changes the weights unseen, and `step` seen. The weights count their changes, and lines have
/// that number as their epoch. Returns the weights and the pair of each save, and the candidates.
fn play(
    story: &str,
    has_objective: bool,
    best: u64,
) -> (Vec<(u64, CheckpointPairing)>, KeptCandidates) {
    let mut timeline = TrainingTimeline::default();
    let mut candidates = CheckpointCandidates::new(Goal::Minimize);
    timeline.has_objective = has_objective;
    timeline.read_until = Duration::MAX;
    let mut time = Duration::ZERO;
    let mut weights = 0;
    let mut saves = Vec::<(u64, SaveTiming)>::new();
    let mut pairs = Vec::new();

    for word in story.split_whitespace().chain(["end"]) {
        time += Duration::from_millis(word.parse().unwrap_or(1));
        weights += u64::from(["train", "step"].contains(&word));
        match word {
            "step" => timeline.add_record(&HookRecord {
                author: RecordAuthor {
                    steps: weights,
                    ..RecordAuthor::default()
                },
                time,
                fact: HookEvent::Step,
            }),
            "save" => saves.push((
                weights,
                SaveTiming {
                    start: time,
                    end: time,
                    steps_and_site: Some((timeline.step_count(), 0)),
                },
            )),
            "loss" | "head" => {
                let line = ReportedEvaluation {
                    time,
                    may_be_late: false,
                    position: Position {
                        step: weights + 1,
                        epoch: weights,
                        epoch_ends: true,
                        last: false,
                    },
                    value: (word == "loss").then_some(weights.abs_diff(best) as f64),
                    is_repeat: timeline
                        .values
                        .back()
                        .is_some_and(|last| last.position.epoch == weights),
                    is_at_rung: false,
                    is_after_rung: false,
                };
                timeline.add_evaluation(line);
                candidates.add_evaluation(line);
            }
            "end" => time = Duration::MAX,
            _ => {}
        }

        while let Some(&(weights, save)) = saves.get(pairs.len())
            && let Some(found) = pair(
                &timeline,
                save,
                saves.get(pairs.len() + 1).map(|next| next.1),
                time,
            )
        {
            timeline.add_pair(save, &found);
            candidates.add_save(save.start, &found, 0, || Some(weights));
            pairs.push((weights, found));
        }
    }

    assert_eq!(pairs.len(), saves.len(), "{story}");
    (pairs, candidates.finish(true))
}

fn epoch_of(pair: &CheckpointPairing) -> Option<u64> {
    match pair.position {
        PairedPosition::At(evaluation) => Some(evaluation.position.epoch),
        _ => None,
    }
}

proptest! {
    #[test]
    fn with_steps_no_time_changes_a_pair(rests in prop::collection::vec((0..6_usize, 0..100_000, 0..100_000), 1..20)) {
        let habits = ["", "loss", "save", "loss _ save", "save _ loss", "loss save _ loss"];
        let rest = |(habit, before, between): &(usize, i32, i32)| format!("step {before} {} ", habits[*habit].replace('_', &between.to_string()));
        for (weights, pair) in play(&rests.iter().map(rest).collect::<String>(), true, 0).0 {
            prop_assert_eq!(epoch_of(&pair), (rests[weights as usize - 1].0 > 2).then_some(weights));
        }
    }

    #[test]
    fn without_steps_the_best_weights_are_listed_or_kept(
        start in prop::sample::select(vec!["", "save", "loss"]),
        (training, between, best, saves_first) in (300..9_000, 0..9_000, 1..=4_u64, any::<bool>()),
    ) {
        let [first, second] = if saves_first { ["save", "loss"] } else { ["loss", "save"] };
        let story = format!("500 {start} {}", format!("{training} train {first} {between} {second} ").repeat(4));
        let (pairs, candidates) = play(&story, true, best);
        let is_listed = pairs.iter().any(|(weights, pair)| *weights == best && epoch_of(pair) == Some(best));
        prop_assert!(is_listed || candidates.iter().flatten().any(|candidate| candidate.1 == best), "{}", story);
    }
}

#[test]
fn without_an_objective_a_checkpoint_has_the_epoch_in_which_it_was_saved() {
    for story in [
        "1500 loss save",
        "1500 loss 100 save",
        "1500 save 400 loss",
        "700 loss 1500 save",
        "700 save 1500 loss",
        "1500 head save",
        "1500 save 5 head",
        "head 1500 save",
        "head 1500 loss save",
        "head 900 loss 1900 save",
        "head 1500 save 3000 loss",
        "5 loss 700 loss 700 loss 500 save",
    ] {
        let (pairs, _) = play(&format!("train {story} ").repeat(3), false, 0);
        assert!(
            pairs
                .iter()
                .all(|(weights, pair)| epoch_of(pair) == Some(*weights)),
            "{story}"
        );
    }
}
