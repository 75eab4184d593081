//! Sweeps of users' programs: kept files, images, retries, misspelt objectives and changing numbers
//! of workers.

use bonfire_domain::cluster::{Cluster, UNTRAINED_EPOCH};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::leader::Input;
use bonfire_domain::messages::command::{Command, SweepAction};
use bonfire_domain::messages::order::{FirstEpoch, GpuLoad, WorkerEvent, WorkerStatus};
use bonfire_domain::model::fault::LostCause;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::placement::PROGRAMS;
use bonfire_domain::{Digest, SweepId, WorkerId, spec, view};

use super::story::{Story, worker_info};

const SEARCH: &str = "search:\n  objective: { metric: loss, goal: minimize }\n  sampler: { kind: random }\n  \
    scheduler: { kind: median }\n  limit: { trials: 10 }\n  parameters: { x: { min: 0.0, max: 1.0 } }\n";
const ELASTIC: &str = "resources: { workers: { min: 1, max: 3 } }\n";

pub fn program(rest: &str) -> String {
    format!("kind: sweep\nversion: 1\nname: story\ncommand: [train]\n{rest}")
}

pub fn join(story: &mut Story, number: u64, slots: usize) {
    let mut info = worker_info(number, slots);
    info.labels.insert(PROGRAMS.to_owned(), "yes".to_owned());
    story.join_as(info, None);
}

/// A program that runs on the first worker.
fn start(slots: usize, rest: &str) -> Story {
    let mut story = Story::new();
    join(&mut story, 1, slots);
    story.submit(&program(rest));
    story
}

fn blob(text: &str) -> BlobRef {
    let digest = Digest::of(text.as_bytes());
    let bytes = text.len() as u64;
    BlobRef { digest, bytes }
}

fn document(story: &Story) -> view::SweepDocument {
    view::sweep(&story.cluster, SweepId(0), story.time().wall).unwrap()
}

/// Retries the failed trials with other files.
fn retry(story: &mut Story, files: &str) {
    let mut spec = spec::check(program(SEARCH).as_bytes(), &[]).unwrap();
    spec.program.as_mut().unwrap().archive = Some(blob(files));
    let action = SweepAction::Retry {
        spec: Some(spec.canonical()),
    };
    let sweep = SweepId(0);
    let at = story.time().wall;
    story.apply(None, vec![Command::ControlSweep { sweep, action, at }]);
}

/// Ends the running trials until the sweep has ended. Those for which `fails` is true fail.
fn run_out(story: &mut Story, fails: impl Fn(u32) -> bool) {
    while let Some(trial) = document(story)
        .trials
        .iter()
        .find(|t| t.state.name() == "running")
    {
        let number = trial.number;
        if fails(number) {
            story.end(1, number, failed(Failure::Command, "bug"));
        } else {
            story.observe(1, number, 1, 0.5);
            story.end(1, number, AttemptEnd::Reached);
        }
    }
}

#[track_caller]
fn check_attempts(story: &Story, state: &str, expected: &[u32]) {
    let document = document(story);
    let attempts: Vec<u32> = document.trials.iter().map(|t| t.attempts).collect();
    assert_eq!(
        (document.state.name(), &attempts[..]),
        (state, expected),
        "{}",
        story.text
    );
}

#[test]
fn a_retry_runs_only_failed_trials_and_replaces_the_files() {
    let mut story = start(1, SEARCH);
    run_out(&mut story, |number| number % 5 == 1);
    retry(&mut story, "first");
    run_out(&mut story, |number| number == 6);
    retry(&mut story, "second");
    run_out(&mut story, |_| false);
    let attempts = [1, 2, 1, 1, 1, 1, 3, 1, 1, 1];
    check_attempts(&story, "completed", &attempts);
    retry(&mut story, "refused, because no trial has failed");
    check_attempts(&story, "completed", &attempts);
    let referenced: Vec<Digest> = story
        .cluster
        .library()
        .blobs()
        .referenced()
        .map(|(digest, _)| *digest)
        .collect();
    assert_eq!(referenced, [blob("second").digest]);
}

#[test]
fn a_retry_continues_a_sweep_that_had_given_up() {
    let mut story = start(1, SEARCH);
    run_out(&mut story, |_| true);
    check_attempts(&story, "failed", &[1; 8]);
    retry(&mut story, "corrected");
    run_out(&mut story, |_| false);
    check_attempts(&story, "completed", &[2, 2, 2, 2, 2, 2, 2, 2, 1, 1]);
}

fn without_objective() -> AttemptEnd {
    failed(Failure::NoObjective, "loss; it reported val_loss")
}

#[test]
fn a_sweep_gives_up_after_three_trials_without_the_objective() {
    let mut story = start(1, SEARCH);
    (0..3).for_each(|number| story.end(1, number, without_objective()));
    check_attempts(&story, "failed", &[1; 3]);
    let reason = "3 trials ended without a value of the objective: loss; it reported val_loss";
    assert_eq!(document(&story).reason.unwrap(), reason);
}

#[test]
fn a_sweep_continues_if_an_older_trial_may_still_report_the_objective_or_has_done_so() {
    let mut story = start(2, SEARCH);
    (1..4).for_each(|number| story.end(1, number, without_objective()));
    story.observe(1, 0, 1, 0.5);
    story.end(1, 0, AttemptEnd::Reached);
    story.end(1, 4, without_objective());
    let document = document(&story);
    assert_eq!((document.state.name(), document.reason), ("running", None));
}

#[test]
fn files_and_the_image_of_outdated_attempts_are_ignored() {
    let mut story = start(1, "image: owner/train:1\n");
    let old = story.current(0);
    story.end(1, 0, AttemptEnd::Yielded);
    let new = story.current(0);
    for (id, name) in [(old, "old"), (new, "new"), (new, "newer")] {
        let digest = format!("sha256:{name}");
        story.report(1, "image", WorkerEvent::ImageResolved { id, digest });
        let files = vec![
            ("../outside".to_owned(), blob(name)),
            (name.to_owned(), blob(name)),
        ];
        story.report(1, "files", WorkerEvent::Kept { id, files });
    }
    let trial = view::trial(&story.cluster, new.trial).unwrap();
    let names: Vec<&str> = trial.artifacts.iter().map(|a| a.name.as_str()).collect();
    assert_eq!(names, ["new", "newer"]);
    assert_eq!(trial.image.as_deref(), Some("sha256:new"));
    // Orders for later attempts contain this text.
    assert!(
        story
            .cluster
            .sweep(SweepId(0))
            .unwrap()
            .spec_text
            .contains("sha256:new")
    );
}

#[track_caller]
fn check_members(story: &Story, attempt: u32, members: usize) {
    let id = story.current(0);
    let found = (id.attempt.0, story.cluster.fleet().members(id).len());
    assert_eq!(found, (attempt, members), "{}", story.text);
}

fn end_member(story: &mut Story, worker: u64, member: u16, end: AttemptEnd) {
    let id = story.current(0).of_member(member);
    story.report(worker, "a member ended", WorkerEvent::Ended { id, end });
}

#[test]
fn a_program_starts_again_with_more_workers_after_its_next_checkpoint() {
    let mut story = start(1, ELASTIC);
    join(&mut story, 2, 1);
    assert!(!story.text.contains("Stop"), "{}", story.text);
    story.save(1, 0, 1, 0.5);
    assert!(story.text.contains("Stop 0#1 save true"), "{}", story.text);
    check_members(&story, 1, 1);
    story.end(1, 0, AttemptEnd::Yielded);
    check_members(&story, 2, 2);
    assert!(
        story.text.contains("Start 0#2 from step 1"),
        "{}",
        story.text
    );
    join(&mut story, 3, 1);
    assert!(!story.text.contains("Stop 0#2"), "{}", story.text);
    let trial = story.cluster.trial(story.current(0).trial).unwrap();
    assert_eq!((trial.faults, trial.lost), (0, 0));
}

#[test]
fn a_program_starts_again_with_all_workers_that_are_left() {
    let mut story = Story::new();
    (1..=3).for_each(|number| join(&mut story, number, 1));
    story.submit(&program(ELASTIC));
    check_members(&story, 1, 3);
    let worker = WorkerId(3);
    let at = story.time().wall;
    story.apply(
        None,
        vec![Command::Lose {
            worker,
            cause: LostCause::WorkerGone,
            at,
        }],
    );
    end_member(&mut story, 1, 0, AttemptEnd::Stopped);
    story.pass(1_000);
    check_members(&story, 1, 1);
    end_member(&mut story, 2, 1, AttemptEnd::Stopped);
    check_members(&story, 2, 2);
}

#[test]
fn a_program_is_not_resized_after_a_member_has_finished() {
    for order in [[0, 1, 2], [2, 1, 0]] {
        let mut story = start(3, &format!("{ELASTIC}train: {{ epochs: 5 }}\n"));
        story.save(1, 0, 1, 0.5);
        for member in order {
            end_member(&mut story, 1, member, AttemptEnd::Reached);
            story.pass(1_000);
        }
        assert!(!story.text.contains("Stop"), "{}", story.text);
        check_attempts(&story, "completed", &[1]);
    }
}

#[test]
fn a_finished_member_that_answers_a_late_order_to_stop_restarts_nothing() {
    let mut story = start(2, "resources: { workers: 2 }\n");
    end_member(&mut story, 1, 1, AttemptEnd::Reached);
    end_member(&mut story, 1, 1, AttemptEnd::Stopped);
    end_member(&mut story, 1, 0, AttemptEnd::Reached);
    check_attempts(&story, "completed", &[1]);
}

#[test]
fn a_program_gives_a_worker_to_a_sweep_with_higher_priority() {
    let mut story = start(2, ELASTIC);
    story.save(1, 0, 1, 0.5);
    story.submit(&program("resources: { priority: 5 }\n").replace("story", "urgent"));
    end_member(&mut story, 1, 0, AttemptEnd::Yielded);
    end_member(&mut story, 1, 1, AttemptEnd::Yielded);
    check_members(&story, 2, 1);
    assert_eq!(story.cluster.sweep(SweepId(1)).unwrap().running().len(), 1);
}

#[test]
fn the_load_of_gpus_is_shown_while_their_worker_is_connected() {
    let mut story = start(1, "");
    let gpus = vec![GpuLoad {
        device: "cuda:0".to_owned(),
        load_percent: Some(93),
        memory_used_bytes: 1,
        memory_bytes: 2,
        has_foreign_process: false,
    }];
    let status = WorkerStatus {
        first_unacknowledged: 1,
        gpus: gpus.clone(),
        ..WorkerStatus::default()
    };
    let worker = WorkerId(1);
    let shown = |story: &Story| {
        view::workers(&story.cluster, Some(&story.leader))
            .remove(0)
            .gpus
    };
    story.event("a heartbeat", Input::Heartbeat { worker, status });
    assert_eq!(shown(&story), gpus);
    story.event("w1 disconnects", Input::Disconnected { worker });
    assert_eq!(shown(&story), []);
}

#[test]
fn a_program_is_not_complete_if_rank_0_exits_with_0_because_another_worker_leaves() {
    let leaves = (2, 1, AttemptEnd::Yielded);
    let exits = (1, 0, AttemptEnd::Reached);
    let check = |ends: [&(u64, u16, AttemptEnd); 2], state: &str, attempts: u32| {
        let mut story = Story::new();
        (1..=2).for_each(|number| join(&mut story, number, 1));
        story.submit(&program("resources: { workers: 2 }\n"));
        for (worker, member, end) in ends {
            end_member(&mut story, *worker, *member, end.clone());
        }
        check_attempts(&story, state, &[attempts]);
    };
    check([&leaves, &exits], "running", 2);
    check([&exits, &leaves], "running", 2);
    check([&exits, &(2, 1, AttemptEnd::Reached)], "completed", 1);
}

/// How the running trials would count if they started now.
fn first_epochs(story: &Story) -> Vec<FirstEpoch> {
    let running = document(story).trials.into_iter();
    let running = running.filter(|trial| trial.state.name() == "running");
    let sweep = story.cluster.sweep(SweepId(0)).unwrap();
    let first = |row: view::TrialRow| sweep.first_epoch(&sweep.trial(row.number).unwrap());
    running.map(first).collect()
}

fn warn(story: &mut Story, number: u32, topic: &str) {
    let id = story.current(number);
    let topic = topic.to_owned();
    let text = format!("of {number}");
    story.report(1, "warning", WorkerEvent::Warned { id, topic, text });
}

#[test]
fn trials_count_their_epochs_like_their_checkpoints_and_the_earlier_trials() {
    use FirstEpoch::{One, Unknown, Zero};
    // A worker of version 0.2.0 reports values, but not how the program counts.
    let mut story = start(2, SEARCH);
    assert_eq!(first_epochs(&story), [Unknown, Unknown]);
    story.observe(1, 0, 0, 0.5);
    story.save(1, 0, 0, 0.5);
    assert_eq!(first_epochs(&story), [One, One]);

    let mut story = start(2, SEARCH);
    let id = story.current(0);
    let from_zero = true;
    story.report(1, "from 0", WorkerEvent::CountsEpochs { id, from_zero });
    story.observe(1, 0, 1, 0.5);
    story.save(1, 0, 1, 0.5);
    assert_eq!(first_epochs(&story), [Zero, Unknown]);
    warn(&mut story, 0, UNTRAINED_EPOCH);
    assert_eq!(first_epochs(&story), [Zero, One]);
    let decoded = Cluster::decode(&story.cluster.encode()).unwrap();
    assert_eq!(decoded, story.cluster);
}

#[test]
fn a_sweep_has_one_warning_for_each_topic_until_its_trials_are_corrected() {
    let mut story = start(2, SEARCH);
    for (number, topic) in [(0, "a"), (1, "a"), (1, "a"), (1, "b")] {
        warn(&mut story, number, topic);
    }
    let lines = |story: &Story| {
        document(story)
            .warnings
            .iter()
            .map(|one| one.line())
            .collect::<Vec<_>>()
    };
    let name = document(&story).sweep;
    let both = [
        format!("{name}/0 and others: of 0"),
        format!("{name}/1: of 1"),
    ];
    assert_eq!(lines(&story), both);
    run_out(&mut story, |number| number == 1);
    retry(&mut story, "corrected");
    assert_eq!(lines(&story), [format!("{name}/0: of 0")]);
}
