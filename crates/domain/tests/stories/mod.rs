//! Longer examples with cluster, leader and session, as readable text:
//! `tests/golden/stories/*.txt`.
//! `UPDATE_GOLDEN=1` writes them again. Read the difference before you commit it.
// Golden files are read and written here, which the crate itself may not do.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod confirm;
mod early;
mod edit;
mod extend;
mod external;
mod fresh_start;
mod gpus;
mod groups;
mod outages;
mod outranked;
mod places;
mod population;
mod postponed;
mod preempt;
mod programs;
mod story;
mod time_limit;
mod upgrade;
mod values;
mod waiting;
mod workers;

use bonfire_domain::leader::{Action, Input};
use bonfire_domain::messages::command::{Command, SweepAction, TrialAction};
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::messages::order::{Activity, Loading, WorkerEvent, WorkerStatus};
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause};
use bonfire_domain::view::selector;
use bonfire_domain::view::{self, SweepDocument};
use bonfire_domain::{Digest, LogIndex, Suggester, SweepId, TrialId, WallMs, WorkerId, spec};

use story::{Story, worker_info};

fn noop(search: &str) -> String {
    format!(
        "kind: sweep\nversion: 1\nname: story\nmodel: {{ kind: noop, x: 0.5 }}\ntrain: {{ epochs: 9 }}\n{search}"
    )
}

const SOBOL: &str = "search:\n  sampler: { kind: sobol, seed: 1 }\n  scheduler: { kind: SCHEDULER }\n  limit: { trials: 3 }\n  \
    parameters:\n    model.x: { min: 0.0, max: 1.0 }\n";

#[test]
fn an_attempt_never_ends_before_its_start() {
    let mut story = Story::new();
    story.pass(5_000);
    story.join(1, 1);
    story.submit(&noop(""));
    story.now -= 3_000; // the clock is set back
    let end = AttemptEnd::Lost(LostCause::Killed);
    story.end(1, 0, end.clone());
    let trial = story.cluster.trial(story.current(0).trial).unwrap();
    let attempt = &trial.history[0];
    assert_eq!(attempt.ended, Some((attempt.started, end)));
}

/// Three trials with rungs at 1, 3 and 9, and one worker with this many slots.
fn on_rungs(slots: usize) -> Story {
    let mut story = Story::new();
    story.join(1, slots);
    let search = SOBOL.replace("SCHEDULER", "asha, min: 1, max: 9, eta: 3");
    story.submit(&noop(&search));
    story
}

#[test]
fn asha_pauses_promotes_and_prunes() {
    let mut story = on_rungs(1);
    for (number, value) in [(0, 1.3), (1, 1.1), (2, 1.2)] {
        story.observe(1, number, 1, value);
        story.end(1, number, AttemptEnd::Reached);
    }
    story.observe(1, 1, 3, 0.4);
    story.end(1, 1, AttemptEnd::Reached);
    story.check_golden("asha.txt");
}

/// Trial 1 continues before the third value is known. Then it is promoted, as the only one.
#[test]
fn an_idle_slot_trains_a_trial_ahead_of_its_promotion() {
    let mut story = on_rungs(2);
    for (number, value) in [(0, 1.3), (1, 1.1), (2, 1.2)] {
        story.observe(1, number, 1, value);
        story.end(1, number, AttemptEnd::Reached);
    }
    story.observe(1, 1, 3, 0.4);
    story.end(1, 1, AttemptEnd::Reached);
    story.check_golden("idle.txt");
}

#[test]
fn programs_that_cannot_pause_have_values_at_rungs() {
    let mut story = Story::new();
    let mut worker = worker_info(1, 1);
    worker.labels = [("programs".to_owned(), "yes".to_owned())].into();
    story.join_as(worker, None);
    let search = SOBOL.replace("SCHEDULER", "asha, max: 9");
    let search = search.replace("model.x", "x");
    story.submit(&format!(
        "kind: sweep\nversion: 1\nname: story\ncommand: [a]\n{search}  objective: {{ metric: loss, goal: minimize }}\n"
    ));
    story.observe(1, 0, 1, 0.5);
    story.observe(1, 0, 3, 0.7);
    let document = view::sweep(&story.cluster, SweepId(0), story.time().wall).unwrap();
    assert_eq!(document.trials[0].at_rungs, [0.5, 0.5]);
    let rungs = document.rungs.iter().map(|rung| (rung.at, rung.trials));
    assert_eq!(rungs.collect::<Vec<_>>(), [(1, 1), (3, 1), (9, 0)]);
}

#[test]
fn a_fork_is_not_compared_at_rungs() {
    let mut story = on_rungs(1);
    let id = |number| TrialId {
        sweep: SweepId(0),
        number,
    };
    let reach = |story: &mut Story, number, value| {
        story.observe(1, number, 1, value);
        story.save(1, number, 1, value);
        story.end(1, number, AttemptEnd::Reached);
    };
    reach(&mut story, 0, 1.3);
    let parent = story.cluster.trial(id(0)).unwrap().into_owned();

    story.apply(
        None,
        vec![Command::Fork {
            request: 99,
            parent: id(0),
            step: 1,
            parameters: parent.parameters,
            epochs: None,
            at: WallMs(0),
        }],
    );
    reach(&mut story, 1, 1.2);

    // It is better than all others and has trained for longer.
    story.observe(1, 2, 2, 0.1);
    let scheduler = |story: &Story| story.cluster.sweep(SweepId(0)).unwrap().scheduler().clone();
    assert_eq!(scheduler(&story).promotable(), None);
    story.observe(1, 2, 9, 0.05);
    story.end(1, 2, AttemptEnd::Reached);
    reach(&mut story, 3, 1.1);

    // The best of the three trials of the sampler continues.
    let running = story.cluster.sweep(SweepId(0)).unwrap().running();
    assert_eq!(running.first(), Some(&3));
    assert_eq!(story.cluster.trial(id(3)).unwrap().target_epoch, 3);
}

#[test]
fn faults_are_retried_with_backoff_and_counted() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop("retry: { attempts: 2 }\n"));
    story.end(1, 0, AttemptEnd::Lost(LostCause::Killed));
    story.pass(50);
    let panicked = || AttemptEnd::Failed {
        failure: Failure::Panicked,
        detail: "boom".to_owned(),
    };
    story.end(1, 0, panicked());
    story.pass(50);
    story.pass(50);
    story.end(1, 0, panicked());
    story.check_golden("retries.txt");
}

#[test]
fn a_waiting_trial_keeps_the_checkpoint_from_which_it_continues() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(""));
    story.save(1, 0, 1, 0.5);
    story.end(1, 0, AttemptEnd::Lost(LostCause::Killed));
    let trial = story.current(0).trial;
    let state = story.cluster.trial(trial).unwrap().state;
    assert_eq!(state.name(), "pending");
    let step = 1;
    let at = WallMs(0);
    let delete = Command::DeleteCheckpoint { trial, step, at };
    let refused = story.cluster.apply(LogIndex(999), delete);
    assert_eq!(refused, [Effect::Refused(Refusal::StillReferenced)]);
}

#[test]
fn nan_is_never_retried() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(""));
    let failure = Failure::NonFinite { step: 3 };
    let detail = String::new();
    story.end(1, 0, AttemptEnd::Failed { failure, detail });
    story.check_golden("not_finite.txt");
}

#[test]
fn a_sweep_is_paused_resumed_and_cancelled() {
    let mut story = Story::new();
    story.join(1, 2);
    story.submit(&noop(&SOBOL.replace("SCHEDULER", "none")));
    let control = |action| {
        vec![Command::ControlSweep {
            sweep: SweepId(0),
            action,
            at: WallMs(0),
        }]
    };
    story.write("a user pauses");
    story.apply(None, control(SweepAction::Pause));
    story.write_state();
    for number in 0..3 {
        story.end(1, number, AttemptEnd::Yielded);
    }
    story.write("a user resumes");
    story.apply(None, control(SweepAction::Resume));
    story.write_state();
    story.write("a user cancels");
    story.apply(None, control(SweepAction::Cancel { save: false }));
    story.write_state();
    for number in 0..3 {
        story.end(1, number, AttemptEnd::Stopped);
    }
    story.check_golden("pause_resume_cancel.txt");
}

#[test]
fn a_trial_of_a_paused_sweep_does_not_start_soon() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(&SOBOL.replace("SCHEDULER", "none")));
    let sweep = SweepId(0);
    let action = SweepAction::Pause;
    let at = WallMs(0);
    story.apply(None, vec![Command::ControlSweep { sweep, action, at }]);
    for number in 0..2 {
        story.end(1, number, AttemptEnd::Yielded);
    }
    let trial = story.current(2).trial;
    let why = story.leader.why_trial(story.time(), &story.cluster, trial);
    assert_eq!(why, ["its sweep is paused"]);
}

#[test]
fn a_stopped_trial_stays_stopped() {
    let mut story = Story::new();
    story.join(1, 2);
    story.submit(&noop(&SOBOL.replace("SCHEDULER", "none")));
    let stop = |number| Command::ControlTrial {
        trial: TrialId {
            sweep: SweepId(0),
            number,
        },
        action: TrialAction::Stop,
        at: WallMs(0),
    };

    let control = |action| Command::ControlSweep {
        sweep: SweepId(0),
        action,
        at: WallMs(0),
    };
    story.write("a user stops trial 0");
    story.apply(None, vec![stop(0)]);
    story.write_state();
    let status = WorkerStatus {
        attempts: vec![story.current(0), story.current(1), story.current(2)],
        first_unacknowledged: 1,
        ..WorkerStatus::default()
    };

    let worker = WorkerId(1);
    // A lost order is repeated unchanged, and still asks for a checkpoint.
    story.event("w1 says what it runs", Input::Heartbeat { worker, status });
    story.end(1, 0, AttemptEnd::Yielded);
    story.write("a user stops trial 1, and pauses the sweep before it has ended");
    story.apply(None, vec![stop(1)]);
    story.apply(None, vec![control(SweepAction::Pause)]);
    story.write_state();
    story.end(1, 1, AttemptEnd::Yielded);
    story.write("a user resumes, then cancels the sweep with a last checkpoint");
    story.apply(None, vec![control(SweepAction::Resume)]);
    story.apply(None, vec![control(SweepAction::Cancel { save: true })]);

    story.end(1, 2, AttemptEnd::Yielded);
    story.check_golden("stopped_trial.txt");
}

#[test]
fn progress_of_preparing_data_is_shown() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(""));
    let id = story.current(0);
    let worker = WorkerId(1);

    let heartbeat = |loading: Vec<Loading>| {
        let status = WorkerStatus {
            attempts: vec![id],
            first_unacknowledged: 1,
            loading,
            ..WorkerStatus::default()
        };
        Input::Heartbeat { worker, status }
    };

    let check = |story: &Story, expected: Option<&str>| {
        let sweep = story.cluster.sweep(id.trial.sweep).unwrap();
        let why = story.leader.why_sweep(&story.cluster, sweep);
        assert_eq!(why.as_deref(), expected);
        let mut of_trial = vec!["attempt 1 runs on w1"];
        of_trial.extend(expected);
        let why = story
            .leader
            .why_trial(story.time(), &story.cluster, id.trial);
        assert_eq!(why, of_trial);
    };
    check(&story, None);

    story.lead(heartbeat(vec![Loading {
        id,
        activity: Activity::PreparingRows,
        done: 300,
        total: 2_000,
    }]));

    check(&story, Some("prepares its data: 300 of 2000 rows (15 %)"));
    story.lead(heartbeat(vec![]));
    check(&story, None);
}

const LANGUAGE_MODEL: &str = "kind: sweep\nversion: 1\nname: story\ndata: { dataset: d }\ntask: language_model\n\
    model: { kind: transformer }\nsearch:\n  limit: { trials: 2 }\n  require: [ metrics.valid.perplexity <= 30 ]\n  \
    parameters: { optimizer.lr: { min: 1e-4, max: 1e-1, log: true } }\n";

/// Reports an evaluation of trial 0.
fn measure(story: &mut Story, epoch: u64, value: f64, perplexity: f64) {
    let event = WorkerEvent::Measured {
        id: story.current(0),
        step: epoch,
        epoch,
        value,
        metrics: [("valid.perplexity".to_owned(), perplexity)].into(),
    };
    story.report(1, "trial 0 is evaluated", event);
}

#[test]
fn the_best_checkpoint_meets_the_requirements() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(LANGUAGE_MODEL);
    for (epoch, value, perplexity) in [(1, 0.1, 90.0), (2, 0.5, 9.0), (3, 0.4, 80.0)] {
        measure(&mut story, epoch, value, perplexity);
        story.save(1, 0, epoch, value);
    }
    let trial = story.current(0).trial;
    let best = selector::checkpoint(&story.cluster, "story/0", true);
    assert_eq!(best, Ok((trial, 2)));
}

/// Programs may save before they report the value.
#[test]
fn a_checkpoint_can_get_its_value_later() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(""));
    let trial = story.current(0).trial;
    for (epoch, value) in [(1, 0.5), (2, 0.1), (3, 0.2)] {
        story.save_with(1, 0, epoch, None);
        story.save(1, 0, epoch, value);
    }
    let best = selector::checkpoint(&story.cluster, "story/0", true);
    assert_eq!(best, Ok((trial, 2)));
}

/// The perplexity of a diverging language model is infinite, which JSON cannot represent.
#[test]
fn documents_with_infinite_metrics_are_readable() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(LANGUAGE_MODEL);
    measure(&mut story, 1, 800.0, f64::INFINITY);
    let document = view::sweep(&story.cluster, SweepId(0), story.time().wall).unwrap();
    let json = serde_json::to_string(&document).unwrap();
    let read: SweepDocument = serde_json::from_str(&json).unwrap();
    assert_eq!(read.trials[0].feasible, Some(false));
    assert!(read.trials[0].metrics.is_empty());
}

/// The idle slot has another numerics class than the busy one. Even so, the trial must not return
/// to the queue of the busy slot.
#[test]
fn a_queued_trial_moves_to_an_idle_slot() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(&SOBOL.replace("SCHEDULER", "none")));
    let queued = story.current(1).trial;
    let why = story.leader.why_trial(story.time(), &story.cluster, queued);
    assert_eq!(why, ["attempt 1 waits on w1 until story/0 has ended"]);
    story.end(1, 0, AttemptEnd::Reached);
    let mut other = worker_info(2, 1);
    other.numerics = "other".to_owned();
    story.join_as(other, None);
    story.pass(100);
    story.pass(500);
    story.pass(100);
    story.end(1, 2, AttemptEnd::Yielded);
    let trial = view::trial(&story.cluster, story.current(2).trial).unwrap();
    let end = trial.attempt_history[0].end.as_deref();
    assert_eq!(end, Some("yielded its slot and saved nothing new"));
    story.check_golden("taken_back.txt");
}

#[test]
fn deleted_blobs_are_reported_again_if_the_log_was_full() {
    let mut story = Story::new();
    let chunks = vec![Digest::of(b"a")];
    let mut input = Input::BlobsDeleted {
        chunks: chunks.clone(),
    };
    for _ in 0..2 {
        let actions = story.leader.step(story.time(), &story.cluster, input);
        let [Action::Propose { tag, commands }] = &actions[..] else {
            panic!("{actions:?}");
        };
        let chunks = chunks.clone();
        assert_eq!(*commands, [Command::Deleted { chunks }]);
        let dropped = Input::Dropped { tag: *tag };
        story.leader.step(story.time(), &story.cluster, dropped);
        input = Input::Tick;
    }
}

#[test]
fn an_empty_answer_of_the_sampler_does_not_end_the_sweep() {
    let mut story = Story::new();
    story.join(1, 1);
    let spec = spec::check(noop(&SOBOL.replace("SCHEDULER", "none")).as_bytes(), &[]).unwrap();
    let command = Command::SubmitSweep {
        request: 1,
        name: spec.name.clone(),
        spec: spec.canonical(),
        dataset: None,
        origin: Default::default(),
        at: WallMs(0),
    };
    let effects = story.cluster.apply(LogIndex(1), command);
    let applied = Input::Applied { tag: None, effects };
    let request = story
        .leader
        .step(story.time(), &story.cluster, applied)
        .into_iter()
        .find_map(|action| match action {
            Action::Suggest {
                sweep, first, seen, ..
            } => Some((sweep, first, seen)),
            _ => None,
        });
    let (sweep, first, seen) = request.unwrap();

    let (parameters, exhausted) = Suggester::new().suggest(sweep, first, 1);
    let empty = Input::Suggested {
        sweep,
        first,
        seen,
        parameters,
        exhausted,
    };
    let actions = story.leader.step(story.time(), &story.cluster, empty);
    assert_eq!(
        actions,
        [],
        "it neither ends the sweep nor asks again at once"
    );

    let again = story.leader.step(story.time(), &story.cluster, Input::Tick);
    assert!(
        matches!(again[..], [Action::Suggest { first: 0, .. }]),
        "asked again with the next input: {again:?}"
    );
}
