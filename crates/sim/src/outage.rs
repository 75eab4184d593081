//! Scenarios with a single incident, whose cost can therefore be bounded.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::scenario::{Faults, Scenario};

/// The name of the specs whose sweeps are deleted some time after their end.
pub(crate) const DELETED: &str = "deleted";
const WORKERS: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub kind: IncidentKind,
    pub at_ms: u64,
    /// How long the workers are away.
    pub ms: u64,
    /// Their indices.
    pub workers: Vec<usize>,
    /// Whether the leader crashes meanwhile.
    pub crashes_leader: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncidentKind {
    /// The links fall silent, and the workers train on.
    Cut,
    /// The process dies, and so closes its connection.
    Crash,
    /// The machine dies without a word.
    PowerLoss,
    /// SIGTERM.
    Stop,
    /// A tunnel closes the connections and refuses new ones. The workers train on.
    TunnelAway,
    /// The machine stands still, while its clock goes on.
    Sleep,
}

impl Scenario {
    /// Built-in models, scripts and jobs in place, one of them on two workers. The seed chooses the
    /// incident and the speed of uploads.
    pub fn outage(seed: u64) -> Scenario {
        let mut rng = ChaCha8Rng::seed_from_u64(!seed);
        let mut draw = |below: u64| rng.next_u64() % below;
        let kind = match draw(10) {
            0 | 1 => IncidentKind::Crash,
            2 => IncidentKind::PowerLoss,
            3 => IncidentKind::Stop,
            _ => IncidentKind::Cut,
        };
        let is_cut = kind == IncidentKind::Cut;
        let ms = match draw(if is_cut { 20 } else { 16 }) {
            0..7 => 1_000 + draw(20_000),
            7..11 => 20_000 + draw(90_000),
            11..16 => 110_000 + draw(60_000),
            16..19 => 540_000 + draw(120_000),
            _ => 3_600_000,
        };

        // The trials outlast the incident.
        let epoch_ms = (ms / 5).max(4_000);
        let count = if is_cut {
            [1, 1, 2, 3, WORKERS][draw(5) as usize]
        } else {
            1
        };
        let first = draw(WORKERS as u64) as usize;

        let incident = Incident {
            kind,
            at_ms: 20_000 + draw(3 * epoch_ms),
            ms,
            workers: (first..first + count)
                .map(|index| index % WORKERS)
                .collect(),
            crashes_leader: is_cut && draw(4) == 0,
        };

        // Each trial has another pace, so that one drops a shared blob while another uploads it.
        let mut pace = || epoch_ms + draw(epoch_ms / 2);
        let mut specs = vec![
            model_spec("model", pace(), 9),
            script_spec("saves", pace()),
            script_spec("saves", pace()) + "workdir: here\n",
            script_spec("unsaved", pace()) + "workdir: here\n",
            script_spec("lags", pace()),
        ];
        // Each group is too large for one worker.
        let group = match draw(4) as usize {
            0 => specs[0].clone() + "resources: { workers: 5 }\n",
            index => specs[index].clone() + "resources: { workers: 2, slots: 3 }\n",
        };
        specs.insert(0, group);

        specs.push(model_spec(DELETED, 1, 1));
        let nodes = if ms < 200_000 && draw(4) == 0 { 3 } else { 1 };
        Scenario {
            nodes,
            workers: WORKERS as u32,
            slots: 4,
            specs,
            faults: Faults {
                delay_ms_max: 0,
                upload_ms_max: [100, 1_000, 4_000][draw(3) as usize],
                until_ms: incident.at_ms + ms,
                ..Faults::NONE
            },
            incident: Some(incident),
            pause: false,
            // Ticks take most of the time of a run, and only elections need many.
            tick_ms: if nodes > 1 { 250 } else { 1_000 },
            heartbeat_ms: 2_000,
            resend_ms: 2_000,
            snapshot_log_bytes: 16_384,
            horizon_ms: 1_200_000 + 30 * epoch_ms,
            ..Scenario::rough(seed)
        }
    }

    /// Like [`Scenario::outage`], but one living worker is away for so long that it is lost, and
    /// then returns with its trials. Some of their replacements have saved or ended by then.
    pub fn returning_worker(seed: u64) -> Scenario {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut draw = |below: u64| rng.next_u64() % below;
        let (kind, ms) = match draw(4) {
            0 => (IncidentKind::Sleep, 125_000 + draw(90_000)),
            1 => (IncidentKind::Cut, 125_000 + draw(90_000)),
            _ => (IncidentKind::TunnelAway, 6_000 + draw(60_000)),
        };
        let incident = Incident {
            kind,
            at_ms: 20_000 + draw(40_000),
            ms,
            workers: vec![draw(WORKERS as u64) as usize],
            crashes_leader: false,
        };

        let mut pace = || 7_000 + draw(25_000);
        let mut specs = vec![
            script_spec("unsaved", pace()) + "resources: { workers: 2 }\n",
            script_spec("saves", pace()) + "workdir: here\n",
        ];
        for _ in 0..2 {
            specs.push(model_spec("model", pace(), 9));
            specs.push(script_spec("saves", pace()));
            specs.push(script_spec("unsaved", pace()));
            specs.push(script_spec("unsaved", pace()));
        }

        let outage = Scenario::outage(seed);
        Scenario {
            nodes: 1,
            specs,
            faults: Faults {
                until_ms: incident.at_ms + ms,
                ..outage.faults
            },
            incident: Some(incident),
            tick_ms: 1_000,
            horizon_ms: 2_400_000,
            ..outage
        }
    }
}

fn model_spec(name: &str, epoch_ms: u64, epochs: u32) -> String {
    format!(
        "kind: sweep\nversion: 1\nname: {name}\nmodel: {{ kind: noop, sleep: {epoch_ms}ms }}\ntrain: {{ epochs: {epochs} }}\n\
         checkpoint: {{ every: 1 epoch, keep: {{ last: 1, best: 1 }} }}\n"
    )
}

/// A job of nine epochs. `habit`: `saves`, `lags` or `unsaved`.
pub fn script_spec(habit: &str, epoch_ms: u64) -> String {
    format!(
        "kind: sweep\nversion: 1\nname: {habit}\ncommand: [train, {habit}, '{epoch_ms}']\ntrain: {{ epochs: 9 }}\n\
         checkpoint: {{ keep: {{ last: 1, best: 1 }} }}\n"
    )
}
