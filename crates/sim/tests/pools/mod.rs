//! Pools in a simulated cluster. Most tests are ways in which the scaling of other tools has gone
//! wrong.
#![allow(clippy::unwrap_used)]

mod refusals;
mod workers;
mod world;

use bonfire_domain::cluster::{SweepState, TrialState};
use bonfire_domain::leader::pool::{ClusterError, JobState, Offer, PoolSettings};
use bonfire_domain::messages::command::{Command, SweepAction};
use bonfire_domain::model::allocation::POOL_LABEL;
use bonfire_domain::model::version::VERSION;
use bonfire_domain::{SweepId, WallMs};
use world::{Behaviour, MINUTE, SECOND, World};

const HOUR: u64 = 60 * MINUTE;

fn settings(max: usize, slots: u16) -> PoolSettings {
    PoolSettings {
        name: "p".to_owned(),
        kind: "slurm",
        can_list: true,
        offer: Offer {
            slots,
            gpus: 0,
            memory: None,
            labels: [(POOL_LABEL.to_owned(), "p".to_owned())].into(),
        },
        max,
        idle_ms: 5 * MINUTE,
    }
}

fn behaviour() -> Behaviour {
    Behaviour {
        nodes: usize::MAX,
        boot_ms: 20 * SECOND,
        limit_ms: None,
        early_end: None,
        version: VERSION.to_owned(),
        lists_nothing: false,
        jobs_max: usize::MAX,
        refusal: ClusterError::Full,
        is_silent: false,
        trial_ms: |_| 10 * MINUTE,
        saves: true,
    }
}

fn control(world: &mut World, sweep: SweepId, action: SweepAction) {
    let at = WallMs(world.now);
    world.apply(None, vec![Command::ControlSweep { sweep, action, at }]);
}

fn explanation(world: &mut World, id: SweepId) -> String {
    let document = world.document();
    let sweep = world.sweep(id);
    document.explain(&sweep.name, &sweep.spec).unwrap()
}

/// Checks that all trials complete without a counted failure, and that no job is left.
#[track_caller]
fn check_completes(world: &mut World, id: SweepId) {
    world.finish(24 * HOUR);
    let sweep = world.sweep(id);
    assert_eq!(sweep.state, SweepState::Completed);
    assert_eq!(sweep.count(TrialState::Completed), sweep.next);
    assert!(
        sweep
            .trials()
            .iter()
            .all(|trial| trial.lost + trial.faults == 0)
    );
}

/// `scripts/soak.sh pools` sets 1,000 workers.
#[test]
fn workers_are_hardly_idle() {
    let workers: u32 =
        std::env::var("BONFIRE_SIM_WORKERS").map_or(30, |text| text.parse().unwrap());
    let behaviour = Behaviour {
        limit_ms: Some(30 * MINUTE),
        trial_ms: |number| (5 + u64::from(number * 7 % 16)) * MINUTE,
        ..behaviour()
    };
    let mut world = World::new(settings(workers as usize, 1), behaviour);
    let submitted = world.now;
    let sweep = world.submit(3 * workers, "");
    check_completes(&mut world, sweep);
    let totals = &world.totals;
    assert_eq!(totals.workers_max, workers as usize);
    assert!(totals.starts[0] - submitted < 2 * SECOND);
    let idle_ms = totals.paid_ms - totals.busy_ms - totals.idle_ends * 5 * MINUTE;
    let percent = 100.0 * idle_ms as f64 / totals.paid_ms as f64;
    eprintln!(
        "{} jobs; {percent:.1} % of the paid time is idle, apart from the configured time",
        totals.starts.len()
    );
    assert!(percent < 5.0);
}

#[test]
fn nothing_is_asked_for_trials_that_cannot_fit() {
    let mut world = World::new(settings(3, 1), behaviour());
    let gpu = world.submit(5, "resources: { gpu: 1 }");
    let group = world.submit(5, "resources: { workers: 4 }");
    world.pass(HOUR);
    assert!(world.totals.starts.is_empty());
    assert_eq!(
        explanation(&mut world, gpu),
        "pool p cannot run it: no worker has a GPU"
    );
    assert!(explanation(&mut world, group).ends_with("leaves room for 3"));
}

#[test]
fn asking_ends_if_the_workers_lack_what_the_pool_offers() {
    let mut settings = settings(8, 1);
    settings.offer.gpus = 1;
    let mut world = World::new(settings, behaviour());
    let gpu = world.submit(1, "resources: { gpu: 1 }");
    world.pass(50 * MINUTE);
    assert_eq!((world.totals.starts.len(), world.live_jobs()), (3, 0));
    assert!(explanation(&mut world, gpu).contains("no worker has a GPU"));
    let other = world.submit(1, "");
    world.pass(MINUTE);
    assert_eq!(world.sweep(other).running().len(), 1);
}

#[test]
fn only_trials_that_can_start_count() {
    let mut world = World::new(settings(16, 1), behaviour());
    let sweep = world.submit(9, "");
    control(&mut world, sweep, SweepAction::Pause);
    world.pass(HOUR);
    assert!(world.totals.starts.is_empty());
    control(&mut world, sweep, SweepAction::Resume);
    check_completes(&mut world, sweep);
    assert_eq!(world.totals.starts.len(), 9);
    let limited = world.submit_with_limit("trials: 9, parallel: 2", "");
    check_completes(&mut world, limited);
    assert_eq!(world.totals.starts.len(), 9 + 2);
}

#[test]
fn a_job_that_has_vanished_is_replaced() {
    let mut world = World::new(
        settings(1, 1),
        Behaviour {
            nodes: 0,
            ..behaviour()
        },
    );
    let sweep = world.submit(1, "");
    world.pass(MINUTE);
    world.jobs.clear();
    world.behaviour.nodes = 1;
    world.pass(2 * MINUTE);
    assert_eq!(world.sweep(sweep).running().len(), 1);
    check_completes(&mut world, sweep);
}

#[test]
fn preemption_is_no_failure() {
    let early_end = Some(JobState::Ended);
    let mut world = World::new(
        settings(1, 1),
        Behaviour {
            early_end,
            ..behaviour()
        },
    );
    let sweep = world.submit(1, "");
    world.pass(5 * MINUTE);
    assert!(world.totals.starts.len() > 5);
    world.behaviour.early_end = None;
    for _ in 0..5 {
        world.pass(2 * MINUTE);
        let job = world.with_workers().pop().unwrap();
        world.end_job(&job, JobState::Ended);
        assert_eq!(world.document().reason, None);
    }
    check_completes(&mut world, sweep);
}

#[test]
fn a_trial_that_kills_each_job_fails_in_the_end() {
    let mut world = World::new(settings(1, 1), behaviour());
    let sweep = world.submit(1, "");
    while !world.sweep(sweep).state.is_terminal() {
        assert!(world.totals.starts.len() <= 10);
        world.pass(MINUTE);
        for job in world.with_workers() {
            world.end_job(&job, JobState::Failed("OUT_OF_MEMORY".to_owned()));
        }
    }
    let reason = world.sweep(sweep).trial(0).unwrap().reason.clone().unwrap();
    assert!(reason.starts_with("10 jobs in a row"), "{reason}");
}

#[test]
fn a_pool_that_brings_workers_of_the_previous_release_pauses() {
    let minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
    let version = format!("{}.{}.0", env!("CARGO_PKG_VERSION_MAJOR"), minor - 1);
    let reason = format!("its worker has bonfire {version}, and needs an upgrade");
    let mut world = World::new(
        settings(4, 1),
        Behaviour {
            version,
            ..behaviour()
        },
    );
    let sweep = world.submit(20, "");
    world.pass(4 * MINUTE);
    assert_eq!(world.document().state, "paused");
    assert_eq!((world.totals.starts.len(), world.totals.busy_ms), (4, 0));
    assert!(world.with_workers().is_empty());
    let why = explanation(&mut world, sweep);
    assert!(why.contains(&reason), "{why}");

    VERSION.clone_into(&mut world.behaviour.version);
    world.pools().resume("p");
    check_completes(&mut world, sweep);
}

#[test]
fn failures_pause_a_pool_until_it_works_again() {
    let early_end = Some(JobState::Failed("exit code 127".to_owned()));
    let mut world = World::new(
        settings(4, 1),
        Behaviour {
            early_end,
            ..behaviour()
        },
    );
    let sweep = world.submit(20, "");
    world.pass(4 * MINUTE);
    assert_eq!(
        (world.totals.starts.len(), world.document().state.as_str()),
        (4, "paused")
    );
    assert!(
        explanation(&mut world, sweep)
            .ends_with("exit code 127, its last line was: bonfire: not found")
    );
    // One job after 5 minutes, and one after 10 more.
    world.pass(20 * MINUTE);
    assert_eq!(world.totals.starts.len(), 6);
    world.behaviour.early_end = None;
    world.pools().resume("p");
    world.pass(MINUTE);
    assert_eq!(world.with_workers().len(), 4);
    check_completes(&mut world, sweep);
}

#[test]
fn jobs_that_wait_count_with_all_their_slots() {
    let mut world = World::new(
        settings(16, 4),
        Behaviour {
            nodes: 0,
            ..behaviour()
        },
    );
    let sweep = world.submit(9, "");
    world.pass(HOUR);
    assert_eq!((world.totals.starts.len(), world.totals.cancels), (3, 0));
    control(&mut world, sweep, SweepAction::Cancel { save: false });
    world.finish(2 * MINUTE);
    assert_eq!(world.totals.cancels, 3);
}

#[test]
fn the_time_limit_of_jobs_fails_no_trial() {
    let limit_ms = Some(10 * MINUTE);
    let trial_ms = |_| 3 * HOUR;
    let mut world = World::new(
        settings(2, 1),
        Behaviour {
            limit_ms,
            trial_ms,
            ..behaviour()
        },
    );
    let sweep = world.submit(2, "");
    check_completes(&mut world, sweep);
    assert_eq!(world.totals.busy_ms, 6 * HOUR);
}

#[test]
fn a_trial_that_cannot_save_only_starts_with_enough_time() {
    let limit_ms = Some(30 * MINUTE);
    let mut world = World::new(
        settings(1, 1),
        Behaviour {
            limit_ms,
            saves: false,
            ..behaviour()
        },
    );
    let sweep = world.submit(9, "");
    check_completes(&mut world, sweep);
    assert_eq!(world.totals.busy_ms, 90 * MINUTE);
}

#[test]
fn a_trial_that_can_neither_save_nor_finish_gets_no_endless_jobs() {
    let limit_ms = Some(8 * MINUTE);
    let mut world = World::new(
        settings(4, 1),
        Behaviour {
            limit_ms,
            saves: false,
            ..behaviour()
        },
    );
    let long = world.submit(1, "");
    world.pass(50 * MINUTE);
    assert_eq!((world.totals.starts.len(), world.live_jobs()), (3, 0));
    assert!(explanation(&mut world, long).contains("give the jobs more time, or save checkpoints"));
    // It is first in the queue, but does not hold up others.
    world.behaviour.trial_ms = |_| MINUTE;
    let short = world.submit(1, "");
    world.pass(3 * MINUTE);
    assert_eq!(world.sweep(short).state, SweepState::Completed);
}

#[test]
fn jobs_do_not_outlive_their_coordinator() {
    let mut world = World::new(
        settings(8, 1),
        Behaviour {
            nodes: 4,
            ..behaviour()
        },
    );
    let sweep = world.submit(8, "");
    world.pass(MINUTE);
    world.kill_leader();
    // Busy workers wait ten minutes. Then the queued jobs start, and wait five.
    world.pass(17 * MINUTE);
    assert_eq!(world.live_jobs(), 0);
    world.start_leader();
    check_completes(&mut world, sweep);
}

#[test]
fn an_empty_list_or_a_new_leader_loses_no_job_and_doubles_none() {
    for can_list in [true, false] {
        let settings = PoolSettings {
            can_list,
            ..settings(16, 1)
        };
        let mut world = World::new(
            settings,
            Behaviour {
                nodes: 2,
                ..behaviour()
            },
        );
        let sweep = world.submit(4, "");
        world.pass(MINUTE);
        world.behaviour.lists_nothing = true;
        world.pass(20 * SECOND);
        world.behaviour.lists_nothing = false;
        world.kill_leader();
        world.pass(10 * SECOND);
        world.start_leader();
        check_completes(&mut world, sweep);
        assert_eq!(world.totals.starts.len(), 4);
    }
}

#[test]
fn few_jobs_wait_and_their_reason_is_shown() {
    let mut world = World::new(
        settings(1_000, 1),
        Behaviour {
            nodes: 0,
            ..behaviour()
        },
    );
    let sweep = world.submit(100_000, "");
    world.pass(10 * MINUTE);
    assert_eq!(world.totals.queued_max, 32);
    assert_eq!(
        explanation(&mut world, sweep),
        "pool p: 32 jobs waiting (Resources)"
    );
}

#[test]
fn only_idle_workers_end_when_there_is_less_work() {
    let trial_ms = |number| if number % 4 == 0 { HOUR } else { MINUTE };
    let mut world = World::new(
        settings(8, 1),
        Behaviour {
            trial_ms,
            ..behaviour()
        },
    );
    let sweep = world.submit(8, "");
    world.pass(10 * MINUTE);
    assert_eq!(world.live_jobs(), 2);
    check_completes(&mut world, sweep);
    assert_eq!(world.totals.busy_ms, 2 * HOUR + 6 * MINUTE);
}

#[test]
fn the_first_members_of_a_group_wait_for_the_others() {
    let mut world = World::new(
        settings(6, 1),
        Behaviour {
            nodes: 0,
            ..behaviour()
        },
    );
    let sweep = world.submit(2, "resources: { workers: 4 }");
    for nodes in 1..=4 {
        world.pass(20 * MINUTE);
        world.behaviour.nodes = nodes;
    }
    check_completes(&mut world, sweep);
    assert_eq!(world.totals.starts.len(), 4);
}

#[test]
fn a_group_that_can_grow_keeps_its_requests() {
    let trial_ms = |_| HOUR;
    let mut world = World::new(
        settings(6, 1),
        Behaviour {
            nodes: 2,
            trial_ms,
            ..behaviour()
        },
    );
    let sweep = world.submit(1, "resources: { workers: { min: 2, max: 4 } }");
    world.pass(10 * MINUTE);
    assert_eq!(
        (world.sweep(sweep).running().len(), world.live_jobs()),
        (1, 4)
    );
}
