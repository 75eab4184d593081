//! Plays a month on a machine with four GPUs, and compares the report with a count that is kept
//! beside the state.

use std::collections::BTreeMap;

use crate::cluster::Cluster;
use crate::id::{
    Attempt, AttemptId, Digest, LogIndex, Now, Slot, SlotId, TrialId, WallMs, WorkerId,
};
use crate::leader::{Action, Leader, LeaderConfig, Time};
use crate::messages::command::{Command, SweepAction, SweepEnding};
use crate::messages::effect::Effect;
use crate::messages::order::{GpuLoad, WorkerEvent};
use crate::model::fault::AttemptEnd;
use crate::model::place::MemberSlots;
use crate::model::worker::{SlotInfo, WorkerInfo};
use crate::view::{hours, parse_period, time_of, time_text};

const WORKER: WorkerId = WorkerId(1);
/// Jobs begin and end at multiples of this time, and the worker sends a heartbeat each time.
const STEP_MS: u64 = 600_000;

struct Job {
    id: AttemptId,
    user: &'static str,
    gpus: f64,
    steps_left: u8,
}

fn apply(cluster: &mut Cluster, command: Command) {
    let effects = cluster.apply(LogIndex(cluster.applied().0 + 1), command);
    assert!(
        !effects
            .iter()
            .any(|effect| matches!(effect, Effect::Refused(_))),
        "{effects:?}"
    );
}

fn start(cluster: &mut Cluster, gpu: u16, dice: [u8; 32], at: WallMs) -> Job {
    let user = ["ann", "bob", "eve"][usize::from(dice[0] % 3)];
    let gpus = [0.5, 1.0][usize::from(dice[1] % 2)];
    let text = format!(
        "{{ kind: sweep, version: 1, name: job, command: [train], resources: {{ gpu: {gpus} }} }}"
    );
    let spec = crate::spec::check(text.as_bytes(), &[])
        .unwrap()
        .canonical();
    let seen = cluster.applied();
    let command = Box::new(Command::SubmitSweep {
        request: seen.0,
        name: seen.0.to_string(),
        spec,
        dataset: None,
        origin: Default::default(),
        at,
    });

    apply(
        cluster,
        Command::By {
            who: user.to_owned(),
            command,
        },
    );
    let sweep = cluster.sweep_requested(seen.0).unwrap().id;
    apply(
        cluster,
        Command::CreateTrials {
            sweep,
            first: 0,
            seen,
            parameters: vec![Default::default()],
            exhausted: None,
            at,
        },
    );

    let id = AttemptId {
        trial: TrialId { sweep, number: 0 },
        attempt: Attempt(1),
    };
    apply(
        cluster,
        Command::StartAttempt {
            id,
            members: vec![MemberSlots::From(SlotId {
                worker: WORKER,
                slot: Slot(4 * gpu),
            })],
            at,
        },
    );

    Job {
        id,
        user,
        gpus,
        steps_left: dice[2],
    }
}

fn end_and_delete(cluster: &mut Cluster, id: AttemptId, at: WallMs) {
    let sweep = id.trial.sweep;
    let sequence = cluster.worker(WORKER).unwrap().next_event;
    apply(
        cluster,
        Command::Report {
            worker: WORKER,
            sequence,
            event: WorkerEvent::Ended {
                id,
                end: AttemptEnd::Reached,
            },
            at,
        },
    );

    apply(
        cluster,
        Command::Finish {
            sweep,
            ending: SweepEnding::Completed,
            reason: String::new(),
            at,
        },
    );
    apply(
        cluster,
        Command::ControlSweep {
            sweep,
            action: SweepAction::Delete,
            at,
        },
    );
}

#[test]
fn the_hours_of_a_month_are_those_of_its_deleted_jobs() {
    let mut time = Time {
        now: Now(0),
        wall: time_of("2026-11-28T00:00:00Z").unwrap(),
    };
    let mut cluster = Cluster::new();
    let slots = (0..16)
        .map(|slot| SlotInfo {
            device: format!("cuda:{}", slot / 4),
        })
        .collect();

    let info = WorkerInfo {
        worker: WORKER,
        name: "node".to_owned(),
        slots,
        labels: BTreeMap::new(),
        memory: 0,
        version: String::new(),
        numerics: String::new(),
    };

    apply(
        &mut cluster,
        Command::Join {
            info,
            first_unacknowledged: 0,
            at: time.wall,
        },
    );
    let (mut leader, _) = Leader::new(time, LeaderConfig::default(), &cluster);
    let mut jobs: [Option<Job>; 4] = Default::default();
    let mut held = BTreeMap::<&str, f64>::new();
    let mut busy = BTreeMap::<&str, f64>::new();

    while time.wall < time_of("2027-01-03T00:00:00Z").unwrap() {
        let mut loads = Vec::new();
        for (gpu, job) in (0..).zip(&mut jobs) {
            let dice = Digest::of(format!("{gpu} {}", time.now.0).as_bytes()).0;
            if let Some(ended) = job.take_if(|job| job.steps_left == 0) {
                end_and_delete(&mut cluster, ended.id, time.wall);
            }
            if job.is_none() && dice[3] < 20 {
                *job = Some(start(&mut cluster, gpu, dice, time.wall));
            }
            let load_percent = u32::from(dice[4] % 25) * u32::from(gpu + 1);
            loads.push(GpuLoad {
                device: format!("cuda:{gpu}"),
                load_percent: Some(load_percent),
                memory_used_bytes: 0,
                memory_bytes: 0,
                has_foreign_process: false,
            });
            let Some(job) = job else {
                continue;
            };
            job.steps_left = job.steps_left.saturating_sub(1);
            if time_text(time.wall).starts_with("2026-12") {
                *held.entry(job.user).or_default() += job.gpus / 6.0;
                *busy.entry(job.user).or_default() += job.gpus / 6.0 * f64::from(load_percent);
            }
        }

        leader
            .measurements
            .add_loads(time, &cluster, WORKER, &loads);
        // Rarely, so that the spans of the meter cross midnight.
        if time.now.0.is_multiple_of(97 * STEP_MS)
            && let Some(Action::Propose { commands, .. }) =
                leader.write_measurements(time, &cluster)
        {
            for command in commands {
                apply(&mut cluster, command);
            }
            cluster = Cluster::decode(&cluster.encode()).unwrap();
        }

        time.now.0 += STEP_MS;
        time.wall.0 += STEP_MS;
    }

    let report = hours(
        &cluster,
        &leader,
        parse_period("last-month", time.wall).unwrap(),
        time.wall,
    );
    assert_eq!((report.users.len(), report.undated_hours), (3, 0.0));

    for row in &report.users {
        let user = row.user.as_deref().unwrap();
        assert!(
            (row.gpu_hours - held[user]).abs() < 1e-6,
            "{row:?} {held:?}"
        );
        assert!(
            (row.load_percent.unwrap() - busy[user] / held[user]).abs() < 1e-6,
            "{row:?}"
        );
    }
}
