//! The states of schedulers in the snapshot formats 6 to 9.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

type Series = Vec<(u64, Option<f64>)>;

#[derive(Serialize, Deserialize)]
pub(super) struct Scheduler {
    kind: SchedulerKind,
    goal: Goal,
    budget: u64,
    state: State,
}

#[derive(Serialize, Deserialize)]
enum State {
    None,
    Median(Median),
    Asha(Asha),
    Hyperband(Hyperband),
    Pasha(Pasha),
    Wilcoxon(Wilcoxon),
    Plateau(Plateau),
    Pbt(Pbt),
    Stopping(Stopping),
    Auto(Auto),
    AutoStopping(AutoStopping),
}

#[derive(Serialize, Deserialize)]
enum SchedulerKind {
    None,
    Median {
        min: u64,
        startup: u32,
    },
    Asha {
        min: u64,
        max: u64,
        eta: u32,
    },
    Hyperband {
        min: u64,
        max: u64,
        eta: u32,
    },
    Pasha {
        min: u64,
        max: u64,
        eta: u32,
    },
    Wilcoxon {
        threshold: f64,
        startup: u32,
    },
    Plateau {
        min: u64,
        patience: u64,
        delta: f64,
    },
    Bohb {
        min: u64,
        max: u64,
        eta: u32,
    },
    Pbt {
        population: u32,
        interval: u64,
        quantile: f64,
        resample: f64,
        perturb: f64,
    },
    Stopping {
        min: u64,
        max: u64,
        eta: u32,
    },
    Auto {
        min: u64,
        max: u64,
    },
    AutoStopping {
        min: u64,
        max: u64,
    },
}

#[derive(Serialize, Deserialize)]
enum Goal {
    Minimize,
    Maximize,
}

#[derive(Serialize, Deserialize)]
enum StopReason {
    WorseThanMedian {
        at: u64,
        best: Option<f64>,
        median: f64,
        trials: u32,
    },
    WorseThanBest {
        best: u32,
        instances: u32,
        p: f64,
    },
    Plateau {
        at: u64,
        best: Option<f64>,
        since: u64,
    },
    BelowRung {
        at: u64,
        best: Option<f64>,
        kept: u32,
        trials: u32,
    },
    Unpromising {
        at: u64,
        kept: u32,
        trials: u32,
    },
}

#[derive(Serialize, Deserialize)]
struct Asha {
    goal: Goal,
    eta: u32,
    targets: Vec<u64>,
    rungs: Vec<Rung>,
    trials: BTreeMap<u32, AshaTrack>,
}

#[derive(Serialize, Deserialize)]
struct AshaTrack {
    rung: usize,
    last: Option<u64>,
    best: u64,
    waits: Option<Entry>,
    ended: bool,
}

#[derive(Serialize, Deserialize)]
struct Rung {
    top: Vec<Entry>,
    rest: Vec<Entry>,
    candidates: Vec<Entry>,
    closed: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    rank: u64,
    number: u32,
}

#[derive(Serialize, Deserialize)]
struct Auto {
    asha: Asha,
    curves: Curves,
    training: Vec<u32>,
    expects_trials: bool,
    chosen: Vec<(usize, u32)>,
}

#[derive(Serialize, Deserialize)]
struct AutoStopping {
    curves: Curves,
    live: BTreeMap<u32, Option<StopReason>>,
    ended: Vec<u32>,
}

#[derive(Serialize, Deserialize)]
struct Curves {
    goal: Goal,
    targets: Vec<u64>,
    recent: Vec<Vec<u32>>,
    trials: BTreeMap<u32, Curve>,
}

#[derive(Serialize, Deserialize)]
struct Curve {
    last: u64,
    best: u64,
    halfway: Vec<u64>,
    at_rungs: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
struct Hyperband {
    eta: u32,
    brackets: Vec<Asha>,
    sizes: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
struct Median {
    goal: Goal,
    min: u64,
    startup: u32,
    live: BTreeMap<u32, MedianTrack>,
    ended: BTreeMap<u32, Series>,
    completed: u32,
}

#[derive(Serialize, Deserialize)]
struct MedianTrack {
    series: Series,
    best: Option<f64>,
    stopped: Option<StopReason>,
}

#[derive(Serialize, Deserialize)]
struct Pasha {
    goal: Goal,
    asha: Asha,
    top: usize,
    epsilon: f64,
    distances: Vec<f64>,
    trials: BTreeMap<u32, PashaTrack>,
    on_top: Vec<u32>,
}

#[derive(Serialize, Deserialize)]
struct PashaTrack {
    curve: Vec<(u64, f64)>,
    last: Option<u64>,
    scores: Vec<f64>,
}

#[derive(Serialize, Deserialize)]
struct Pbt {
    goal: Goal,
    population: u32,
    interval: u64,
    quantile: f64,
    budget: u64,
    members: BTreeMap<u32, PopulationMember>,
}

#[derive(Serialize, Deserialize)]
struct PopulationMember {
    target: u64,
    last: Option<Score>,
    finished: Option<Score>,
    inherited: Option<Score>,
    phase: Phase,
}

#[derive(Serialize, Deserialize)]
struct Score {
    at: u64,
    rank: u64,
}

#[derive(Serialize, Deserialize)]
enum Phase {
    Training,
    Waiting,
    Done,
    Failed,
}

#[derive(Serialize, Deserialize)]
struct Plateau {
    goal: Goal,
    min: u64,
    patience: u64,
    delta: f64,
    trials: BTreeMap<u32, PlateauTrack>,
}

#[derive(Serialize, Deserialize)]
struct PlateauTrack {
    last: Option<u64>,
    best: Option<f64>,
    since: u64,
    stopped: Option<(u64, StopReason)>,
    ended: bool,
}

#[derive(Serialize, Deserialize)]
struct Stopping {
    goal: Goal,
    eta: u32,
    rungs: Vec<StoppingRung>,
    live: BTreeMap<u32, StoppingTrack>,
    ended: Vec<u32>,
}

#[derive(Serialize, Deserialize)]
struct StoppingTrack {
    last: Option<u64>,
    best: Option<u64>,
    passed: usize,
    stopped: Option<StopReason>,
}

#[derive(Serialize, Deserialize)]
struct StoppingRung {
    at: u64,
    ranks: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
struct Wilcoxon {
    goal: Goal,
    threshold: f64,
    startup: u32,
    live: BTreeMap<u32, WilcoxonTrack>,
    ended: Vec<u32>,
    best: Option<Best>,
}

#[derive(Serialize, Deserialize)]
struct WilcoxonTrack {
    values: BTreeMap<u64, Option<f64>>,
    stopped: Option<StopReason>,
}

#[derive(Serialize, Deserialize)]
struct Best {
    number: u32,
    mean: f64,
    values: BTreeMap<u64, Option<f64>>,
}
