//! The upstream and downstream steps of a sweep in a pipeline, and why a step waits.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::SweepStatus;
use crate::cluster::{Cluster, Sweep, SweepState, TrialState, list_names};
use crate::id::SweepId;
use crate::spec::SweepKind;

/// The place of a sweep in a pipeline.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StepDocument {
    pub predecessors: Vec<RelatedSweep>,
    /// The downstream steps.
    pub followers: Vec<RelatedSweep>,
    /// Whether the sweep has not started yet, because of its predecessors.
    pub waits: bool,
    /// Why the wait will not end unless a user acts, and what the user should do.
    pub blocked: Option<String>,
    /// Whether a predecessor has run again since this sweep took the predecessor's results.
    pub outdated: bool,
    /// The checkpoints of built-in models among the sweep's inputs, by input name.
    pub models: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RelatedSweep {
    pub sweep: String,
    pub state: SweepStatus,
    pub waiting: bool,
}

impl StepDocument {
    /// Why the step waits, such as `waits: prepare-k2f must succeed first`.
    pub fn reason(&self) -> Option<String> {
        let unfinished = self
            .predecessors
            .iter()
            .filter(|predecessor| predecessor.state != SweepStatus::Completed);
        let name = |predecessor: &RelatedSweep| match predecessor.state {
            SweepStatus::Paused => format!("{} (paused)", predecessor.sweep),
            _ => predecessor.sweep.clone(),
        };
        let names: Vec<String> = unfinished.map(name).collect();
        self.waits.then(|| match &self.blocked {
            Some(why) => format!("waits: {why}"),
            None => format!("waits: {} must succeed first", list_names(&names)),
        })
    }
}

/// The step documents of the sweeps that have upstream or downstream steps.
pub fn steps(cluster: &Cluster, sweeps: &[&Sweep]) -> BTreeMap<SweepId, StepDocument> {
    let waiting = sweeps
        .iter()
        .filter(|sweep| sweep.awaits_steps())
        .map(|sweep| sweep.id);

    // A step is blocked if one of its predecessors is. Predecessors are older than their downstream
    // steps, so this loop has already visited them.
    let mut blocked: BTreeMap<SweepId, String> = BTreeMap::new();
    for sweep in cluster
        .with_ancestors(waiting)
        .into_iter()
        .filter_map(|id| cluster.sweep(id))
    {
        let inherited = sweep.awaited().find_map(|id| {
            why_cannot_succeed(cluster.sweep(id)).or_else(|| blocked.get(&id).cloned())
        });
        if let Some(why) = inherited.or(sweep.obstacle().map(str::to_owned)) {
            blocked.insert(sweep.id, why);
        }
    }

    let related = |id| {
        cluster.sweep(id).map(|sweep| RelatedSweep {
            sweep: sweep.name.clone(),
            state: (&sweep.state).into(),
            waiting: sweep.waits_for_workers(),
        })
    };

    let document = |sweep: &Sweep| StepDocument {
        predecessors: sweep.predecessors().filter_map(related).collect(),
        followers: sweep.downstream_steps().filter_map(related).collect(),
        waits: sweep.awaits_steps(),
        blocked: if sweep.waits_for_workers() {
            blocked.get(&sweep.id).cloned()
        } else {
            None
        },
        outdated: sweep
            .predecessors()
            .filter_map(|id| cluster.sweep(id))
            .any(|predecessor| sweep.is_outdated_by(predecessor)),
        models: sweep
            .inputs()
            .iter()
            .filter(|(_, input)| input.is_exported)
            .map(|(name, input)| (name.clone(), input.origin.clone()))
            .collect(),
    };

    let steps = sweeps.iter().filter(|sweep| {
        sweep
            .predecessors()
            .chain(sweep.downstream_steps())
            .next()
            .is_some()
    });
    steps.map(|sweep| (sweep.id, document(sweep))).collect()
}

fn why_cannot_succeed(predecessor: Option<&Sweep>) -> Option<String> {
    let Some(sweep) = predecessor else {
        return Some("a predecessor was deleted".to_owned());
    };

    let name = &sweep.name;
    let end = match sweep.state {
        SweepState::Failed => "has failed",
        SweepState::Cancelled => "was cancelled",
        _ => return None,
    };

    let remedy = match sweep.next {
        _ if sweep.spec.kind() == SweepKind::HandOver => {
            format!("see bonfire trial logs {name}/0, correct the spec, and run it with --resume")
        }
        _ if sweep.count(TrialState::Failed) > 0 => {
            format!("mend it with bonfire sweep retry {name}")
        }
        1 => format!("continue it with bonfire trial resume {name}/0"),
        _ => "submit it and its followers again".to_owned(),
    };
    Some(format!("{name} {end}; {remedy}"))
}
