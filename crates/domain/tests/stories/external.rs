//! External trials: clients ask for them and report results.

use bonfire_domain::leader::Input;
use bonfire_domain::messages::command::{ClientReport, Command, SweepAction, TrialAction};
use bonfire_domain::view;
use bonfire_domain::{Leader, LeaderConfig, SweepId, WallMs};

use super::story::Story;

const HEAD: &str = "kind: sweep\nversion: 1\nname: story\ntrials: external\n";

fn spec(rest: &str) -> String {
    format!("{HEAD}{rest}")
}

fn value(value: f64) -> ClientReport {
    ClientReport::Value { value }
}

fn at(at: u64, value: f64) -> ClientReport {
    ClientReport::Intermediate { at, value }
}

fn failed() -> ClientReport {
    ClientReport::Failed {
        reason: "out of luck".to_owned(),
    }
}

const PLAIN: &str = "search:
  objective: { metric: loss, goal: minimize }
  sampler: { kind: sobol, seed: 1 }
  limit: { trials: 3 }
  parameters: { x: { min: 0.0, max: 1.0 } }
";

#[test]
fn clients_get_trials_and_report_results() {
    let mut story = Story::new();
    story.submit(&spec(PLAIN));
    story.join(1, 1); // workers do not get external trials
    for request in [71, 72, 71] {
        story.ask(request);
    }
    story.tell(0, 1, value(0.5));
    story.tell(0, 1, value(0.5));
    story.tell(0, 1, value(0.4));
    story.tell(0, 2, value(0.4));
    story.tell(1, 1, value(f64::NAN));
    story.tell(1, 1, failed());
    story.tell(1, 1, failed());
    story.tell(1, 1, at(3, 0.1));
    for request in [73, 74] {
        story.ask(request);
    }
    story.tell(2, 1, at(1, 0.3));
    story.tell(2, 1, at(1, 0.2));
    story.tell(2, 1, at(5, 0.2));
    story.tell(2, 1, value(0.2));
    story.ask(75);
    story.check_golden("ask_and_tell.txt");
}

#[test]
fn overdue_trial_goes_to_the_next_client_until_no_retry_is_left() {
    let mut story = Story::new();
    let limits = "limits: { time: 10s }\nretry: { lost: 1 }\n";
    story.submit(&spec(&format!(
        "{limits}{}",
        PLAIN.replace("trials: 3", "trials: 1")
    )));
    story.ask(71);
    story.pass(9_999);
    story.ask(72);
    story.pass(1);
    story.ask(73);
    story.tell(0, 1, value(0.5));
    story.pass(20_000);
    story.ask(71); // its first trial now belongs to another client
    story.ask(74);
    story.check_golden("untold.txt");
}

#[test]
fn late_value_counts_while_no_other_client_has_the_trial() {
    let mut story = Story::new();
    story.submit(&spec(&format!("limits: {{ time: 10s }}\n{PLAIN}")));
    story.ask(71);
    story.pass(60_000);
    story.tell(0, 1, value(0.5));
    story.check_golden("late_value.txt");
}

#[test]
fn time_without_a_coordinator_moves_the_deadline_but_not_the_start() {
    let times = |story: &Story| {
        let sweep = story.cluster.sweep(SweepId(0)).unwrap();
        let trial = sweep.live_trial(0).unwrap();
        let started = trial.history.last().unwrap().started;
        (started, story.leader.deadline(sweep, trial).unwrap())
    };
    let mut story = Story::new();
    story.submit(&spec(&format!("limits: {{ time: 10s }}\n{PLAIN}")));
    story.ask(71);
    let started = story.time().wall;
    assert_eq!(times(&story), (started, WallMs(started.0 + 10_000)));
    story.apply(None, vec![Command::ShiftTimes { by_ms: 8_000 }]);
    assert_eq!(times(&story), (started, WallMs(started.0 + 18_000)));
    story.pass(18_000);
    story.ask(72); // gets the same trial
    let started = story.time().wall;
    assert_eq!(times(&story), (started, WallMs(started.0 + 10_000)));
}

/// Commands can open the data directory themselves, so clients can report at any time.
#[test]
fn deadlines_pass_between_commands_that_need_no_coordinator() {
    let mut story = Story::new();
    let text = PLAIN.replace("trials: 3", "trials: 1");
    story.submit(&spec(&format!("limits: {{ time: 10s }}\n{text}")));
    story.ask(71);
    let given = story.time().wall;
    story.now += 10_000;
    story.apply(None, vec![Command::ShiftTimes { by_ms: 10_000 }]);
    story.ask(72); // gets nothing, because the deadline was postponed
    assert_eq!(story.current(0).attempt.0, 1);
    let config = LeaderConfig {
        outages_move_deadlines: false,
        ..LeaderConfig::default()
    };
    (story.leader, _) = Leader::new(story.time(), config, &story.cluster);
    let sweep = story.cluster.sweep(SweepId(0)).unwrap();
    let deadline = story.leader.deadline(sweep, sweep.live_trial(0).unwrap());
    assert_eq!(deadline, Some(WallMs(given.0 + 10_000)));
    story.ask(73);
    assert_eq!(story.current(0).attempt.0, 2);
}

#[test]
fn asha_continues_the_best_trial_and_reassigns_promoted_ones() {
    let mut story = Story::new();
    let scheduler = "scheduler: { kind: asha, min: 1, max: 9, eta: 2 }\n  limit: { trials: 4 }";
    story.submit(&spec(&PLAIN.replace("limit: { trials: 3 }", scheduler)));
    story.ask(71);
    story.tell(0, 1, at(1, 0.9));
    story.ask(72);
    story.tell(1, 1, at(1, 0.5));
    story.tell(1, 1, at(2, 0.4));
    story.ask(73);
    story.tell(2, 1, at(1, 0.95));
    story.ask(74);
    story.tell(3, 1, at(1, 0.97));
    story.ask(75);
    story.tell(0, 2, at(1, 0.9));
    story.tell(0, 2, at(2, 0.3));
    story.tell(0, 2, at(9, 0.2));
    story.tell(0, 2, value(0.2));
    story.check_golden("ask_asha.txt");
}

#[test]
fn trial_that_a_user_resumes_at_a_rung_trains_to_the_end() {
    let mut story = Story::new();
    let scheduler = "scheduler: { kind: asha, min: 1, max: 4, eta: 2 }\n  limit: { trials: 4 }";
    story.submit(&spec(&PLAIN.replace("limit: { trials: 3 }", scheduler)));
    story.ask(71);
    story.tell(0, 1, at(1, 0.9));
    story.write("a user resumes it");
    let trial = story.current(0).trial;
    let action = TrialAction::Resume;
    story.apply(
        None,
        vec![Command::ControlTrial {
            trial,
            action,
            at: WallMs(0),
        }],
    );
    story.ask(72);
    for (unit, loss) in [(1, 0.9), (2, 0.8), (4, 0.7)] {
        story.tell(0, 2, at(unit, loss));
    }
    story.tell(0, 2, value(0.7));
    story.check_golden("ask_resumed.txt");
}

#[test]
fn paused_sweep_assigns_no_trials_but_accepts_reports() {
    let mut story = Story::new();
    story.submit(&spec(PLAIN));
    story.ask(71);
    story.ask(72);
    let control = |action| {
        vec![Command::ControlSweep {
            sweep: SweepId(0),
            action,
            at: WallMs(0),
        }]
    };

    story.write("a user pauses");
    story.apply(None, control(SweepAction::Pause));
    story.ask(73);
    story.tell(0, 1, value(0.5));
    story.write("a user resumes");
    story.apply(None, control(SweepAction::Resume));
    story.ask(74);
    story.write("a user stops trial 1");
    let trial = story.current(1).trial;
    let action = TrialAction::Stop;
    story.apply(
        None,
        vec![Command::ControlTrial {
            trial,
            action,
            at: WallMs(0),
        }],
    );

    story.tell(1, 1, at(1, 0.1));
    story.tell(1, 1, value(0.1));
    story.write("a user cancels");
    story.apply(None, control(SweepAction::Cancel { save: false }));
    story.tell(2, 1, at(1, 0.1));
    story.ask(75);
    story.check_golden("ask_control.txt");
}

#[test]
fn stop_at_and_the_limit_of_failures_end_the_sweep() {
    for (name, limit, report) in [
        ("ask_stop_at.txt", "stop_at: 0.1", at(1, 0.05)),
        ("ask_failed.txt", "stop_at: 0.0", failed()),
    ] {
        let mut story = Story::new();
        let text = PLAIN
            .replace("goal: minimize", &format!("goal: minimize, {limit}"))
            .replace("trials: 3", "trials: 9, failed_trials: 1");
        story.submit(&spec(&text));
        story.ask(71);
        story.ask(72);
        story.tell(0, 1, report);
        story.tell(1, 1, value(1.0));
        story.ask(73);
        story.check_golden(name);
    }
}

/// A running trial has a value, so it is pruned when the sweep ends. Later reports are still
/// answered.
#[test]
fn client_learns_that_the_sweep_has_ended() {
    let mut story = Story::new();
    let text = PLAIN.replace("goal: minimize", "goal: minimize, stop_at: 0.1");
    story.submit(&spec(&text));
    story.ask(71);
    story.ask(72);
    story.tell(1, 1, at(1, 0.9));
    story.tell(0, 1, value(0.05));
    story.tell(1, 1, value(0.8));
    story.tell(1, 1, failed());
    story.check_golden("ask_stop_told.txt");
}

#[test]
fn sweep_ends_when_all_points_of_a_grid_are_used() {
    let mut story = Story::new();
    let text = PLAIN
        .replace("sobol", "grid")
        .replace("{ trials: 3 }", "{ failed_trials: 3 }")
        .replace("{ min: 0.0, max: 1.0 }", "{ values: [1, 2] }");
    story.submit(&spec(&text));
    story.ask(71);
    story.tell(0, 1, value(0.5));
    story.ask(72);
    story.tell(1, 1, value(0.4));
    story.check_golden("ask_grid.txt");
}

#[test]
fn waiting_clients_share_one_request_to_the_sampler() {
    let mut story = Story::new();
    story.submit(&spec(PLAIN));
    story.write("six ask before the sampler has answered");
    let sweep = SweepId(0);
    let mut actions = Vec::new();
    for request in 71..77 {
        let input = Input::Asked { sweep, request };
        actions.extend(story.leader.step(story.time(), &story.cluster, input));
    }
    assert_eq!(actions.len(), 1, "one request to the sampler: {actions:?}");
    story.event(
        "asker 72 leaves",
        Input::AskWithdrawn { sweep, request: 72 },
    );
    story.act(actions);
    story.write_state();
    story.check_golden("ask_many.txt");
}

#[test]
fn only_trials_with_a_planned_length_have_rungs() {
    #[track_caller]
    fn check(head: &str, scheduler: &str, expected: &[u64]) {
        let mut story = Story::new();
        let search = PLAIN.replace("limit:", &format!("scheduler: {scheduler}\n  limit:"));
        story.submit(&format!(
            "kind: sweep\nversion: 1\nname: story\n{head}{search}"
        ));
        let document = view::sweep(&story.cluster, SweepId(0), story.time().wall).unwrap();
        let rungs: Vec<u64> = document.rungs.iter().map(|rung| rung.at).collect();
        assert_eq!(rungs, expected, "{head}{scheduler}");
    }
    for head in ["trials: external\n", "command: [a]\n"] {
        check(head, "{ kind: none }", &[]);
        check(head, "{ kind: median }", &[]);
        check(head, "{ kind: asha, max: 9 }", &[1, 3, 9]);
    }
    check(
        "command: [a]\ntrain: { epochs: 4 }\n",
        "{ kind: median }",
        &[4],
    );
}
