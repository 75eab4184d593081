//! Describes a simulated run.

use crate::outage::Incident;

/// Bugs that the simulation must find. They are planted in the code around the state machines, only
/// to test the tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// The log reports data as synced before it is.
    AcknowledgesUnsynced,
    /// Events of workers are acknowledged when they arrive instead of when they are applied.
    AcknowledgesEventsEarly,
    /// Blobs are deleted as soon as they are unreferenced, without `MarkForDeletion`.
    DeletesWithoutMarking,
    /// A checkpoint is accepted without checking that its blobs exist.
    AcceptsMissingBlobs,
    /// The sampler gets a new seed at each restart.
    ReseedsSampler,
    /// After a restart a node has an empty log, without its snapshot.
    ForgetsLog,
    /// A client is answered when its command is proposed, before most nodes have it.
    AnswersEarly,
    /// A node answers reads without asking a majority whether it is still the leader.
    ReadsWithoutQuorum,
    /// A restarted node knows no other voters, so it is a majority by itself.
    VotesAlone,
    /// A new leader does not wait for the workers of the previous one.
    TakesOverTooEarly,
    /// A node that replays its log deletes blobs that were uploaded again later.
    ReplaysDeletions,
    /// A server of a deployment counts as ready once it has a slot.
    TakesStartedForReady,
    /// A retraining registers its version even if its record has changed since it was read.
    RegistersWithoutRevision,
    /// A worker that has sent blobs again also reports its earlier checkpoints again.
    ReportsOldCheckpoints,
    /// The workers of a shared checkpoint do not claim their blobs.
    ClaimsNoBlobs,
    /// Every worker is lost after ten seconds.
    TakesSilenceForDeath,
    /// Every worker gets two minutes.
    WaitsForDeadWorkers,
    /// A new worker leaves the programs of its predecessor running.
    KillsNoLeftovers,
    /// A worker does not say how long its attempts have run.
    HidesRunTimes,
    /// The time in which a machine sleeps counts as time in which its attempts have run.
    CountsSleep,
    /// The steps of a pipeline are submitted without their predecessors.
    ForgetsPredecessors,
    /// A repeated submission of a pipeline counts as a new one.
    SubmitsStepsAgain,
}

impl PlantedBug {
    /// Bugs that show with a single node.
    pub const OF_ONE_NODE: [PlantedBug; 6] = [
        PlantedBug::AcknowledgesUnsynced,
        PlantedBug::AcknowledgesEventsEarly,
        PlantedBug::DeletesWithoutMarking,
        PlantedBug::AcceptsMissingBlobs,
        PlantedBug::ReseedsSampler,
        PlantedBug::ForgetsLog,
    ];
    /// Bugs that are looked for with several nodes.
    pub const OF_SEVERAL_NODES: [PlantedBug; 6] = [
        PlantedBug::AcknowledgesUnsynced,
        PlantedBug::AnswersEarly,
        PlantedBug::ReadsWithoutQuorum,
        PlantedBug::VotesAlone,
        PlantedBug::TakesOverTooEarly,
        PlantedBug::ReplaysDeletions,
    ];
}

/// How often faults happen.
///
/// The rates of lost and doubled messages are per thousand messages, all other rates per thousand
/// seconds of virtual time. Crashes and kills have this rate for each node or worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Faults {
    pub lost_permille: u32,
    pub doubled_permille: u32,
    pub delay_ms_max: u64,
    pub node_crash_permille: u32,
    pub worker_crash_permille: u32,
    pub executor_kill_permille: u32,
    /// Broken connections between workers and nodes.
    pub break_permille: u32,
    /// Links of workers that fall silent for up to 15 s.
    pub cut_permille: u32,
    /// Tunnels that close the connection of a living worker, and are away for up to 15 s.
    pub tunnel_permille: u32,
    /// The longest upload of one blob.
    pub upload_ms_max: u64,
    /// Messages between nodes that are lost. Equally many are doubled.
    pub peer_lost_permille: u32,
    /// How often a node is cut off from the others for a while.
    pub partition_permille: u32,
    /// Faults end at this time in virtual milliseconds. After that everything must finish.
    pub until_ms: u64,
}

impl Faults {
    pub const NONE: Faults = Faults {
        lost_permille: 0,
        doubled_permille: 0,
        delay_ms_max: 2,
        node_crash_permille: 0,
        worker_crash_permille: 0,
        executor_kill_permille: 0,
        break_permille: 0,
        cut_permille: 0,
        tunnel_permille: 0,
        upload_ms_max: 0,
        peer_lost_permille: 0,
        partition_permille: 0,
        until_ms: 0,
    };

    pub const ROUGH: Faults = Faults {
        lost_permille: 30,
        doubled_permille: 30,
        delay_ms_max: 40,
        node_crash_permille: 120,
        worker_crash_permille: 100,
        executor_kill_permille: 150,
        break_permille: 100,
        cut_permille: 10,
        tunnel_permille: 0,
        upload_ms_max: 60,
        peer_lost_permille: 30,
        partition_permille: 100,
        until_ms: 30_000,
    };

    /// Only nodes and the messages between them have faults, not workers or their connections.
    pub const OF_NODES: Faults = Faults {
        lost_permille: 0,
        doubled_permille: 0,
        worker_crash_permille: 0,
        executor_kill_permille: 0,
        break_permille: 0,
        cut_permille: 0,
        ..Faults::ROUGH
    };
}

/// A simulated fleet with its sweeps and faults.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub seed: u64,
    /// Number of coordinators that replicate the log.
    pub nodes: usize,
    pub workers: u32,
    pub slots: u16,
    /// Specs that are submitted, as users write them.
    pub specs: Vec<String>,
    /// Time between two submissions.
    pub submit_every_ms: u64,
    /// The files of a deployment, each with the time at which it is applied; null deletes it. The
    /// models `hangs` and `fails` never become ready. When the faults are over and the last file is
    /// reached, the deployment is deleted.
    pub deployment: Vec<(u64, serde_json::Value)>,
    /// From when alerts ask for each retraining. They search with the first of `specs`.
    pub retrainings: Vec<u64>,
    pub faults: Faults,
    /// A fault whose cost is checked. The other faults must be off.
    pub incident: Option<Incident>,
    pub tick_ms: u64,
    pub heartbeat_ms: u64,
    /// Whether a user pauses and resumes the first sweep.
    pub pause: bool,
    pub bug: Option<PlantedBug>,
    /// Size of the log in bytes after which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// When a worker sends an event again. Even without faults that is frequent, because
    /// checkpoints share blobs that are being deleted.
    pub resend_ms: u64,
    /// The run fails if it has not ended by this time.
    pub horizon_ms: u64,
}

impl Scenario {
    /// Three workers with two slots each, an ASHA sweep and one without a scheduler, and frequent
    /// faults.
    pub fn rough(seed: u64) -> Scenario {
        Scenario {
            seed,
            nodes: 1,
            workers: 3,
            slots: 2,
            specs: vec![asha_spec(18), plain_spec(12)],
            submit_every_ms: 0,
            deployment: Vec::new(),
            retrainings: Vec::new(),
            faults: Faults::ROUGH,
            incident: None,
            tick_ms: 100,
            heartbeat_ms: 500,
            pause: seed.is_multiple_of(3),
            bug: None,
            snapshot_log_bytes: 4_096,
            resend_ms: 1_500,
            horizon_ms: 1_200_000,
        }
    }

    /// The same with three coordinators.
    pub fn replicated(seed: u64) -> Scenario {
        Scenario {
            nodes: 3,
            ..Scenario::rough(seed)
        }
    }

    /// Three coordinators with frequent faults, and workers without any. No trial may need a second
    /// attempt.
    pub fn takeovers(seed: u64) -> Scenario {
        Scenario {
            specs: vec![plain_spec(12)],
            pause: false,
            faults: Faults::OF_NODES,
            ..Scenario::replicated(seed)
        }
    }

    /// Whether a second attempt of a trial is an error.
    pub(crate) fn forbids_retries(&self) -> bool {
        let has_no_scheduler = self.specs.iter().all(|spec| !spec.contains("scheduler"));
        let faults = Faults {
            until_ms: self.faults.until_ms,
            ..Faults::OF_NODES
        };
        has_no_scheduler && !self.pause && self.faults == faults
    }
}

/// An ASHA sweep of no-op trials with a checkpoint per epoch.
pub fn asha_spec(trials: u32) -> String {
    format!(
        "kind: sweep\nversion: 1\nname: asha\nmodel: {{ kind: noop, x: 0.5, sleep: 120ms }}\ntrain: {{ epochs: 9 }}\n\
         checkpoint: {{ every: 1 epoch, keep: {{ last: 1, best: 1 }} }}\nretry: {{ attempts: 3, lost: 10000 }}\n\
         search:\n  sampler: {{ kind: sobol, seed: 3 }}\n  scheduler: {{ kind: asha, min: 1, max: 9, eta: 3 }}\n  \
         limit: {{ trials: {trials} }}\n  parameters:\n    model.x: {{ min: 0.0, max: 1.0 }}\n"
    )
}

/// No-op trials with another scheduler, such as `hyperband, min: 1, max: 9`. BOHB brings its own
/// sampler.
///
/// - `trials`: the limit, which with population based training includes the forks.
pub fn scheduled_spec(scheduler: &str, trials: u32) -> String {
    let spec = asha_spec(trials).replace("asha, min: 1, max: 9, eta: 3", scheduler);
    if scheduler.starts_with("bohb") {
        spec.replace("kind: sobol", "kind: auto")
    } else {
        spec
    }
}

/// A sweep without a scheduler, so trials are queued on workers in advance.
pub fn plain_spec(trials: u32) -> String {
    format!(
        "kind: sweep\nversion: 1\nname: plain\nmodel: {{ kind: noop, x: 0.5, sleep: 40ms }}\ntrain: {{ epochs: 3 }}\n\
         checkpoint: {{ every: 1 epoch }}\nretry: {{ attempts: 3, lost: 10000 }}\n\
         search:\n  sampler: {{ kind: random, seed: 5 }}\n  limit: {{ trials: {trials} }}\n  parameters:\n    \
         model.x: {{ min: 0.0, max: 1.0 }}\n"
    )
}
