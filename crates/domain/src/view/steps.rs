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
    /// Whether the sweep runs only if its inputs differ from those of an earlier sweep of the step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compares_inputs: bool,
    /// The earlier sweep that had the same inputs, and so has the results of this step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<String>,
    /// A sweep that this sweep replaces, and that must end first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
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
        self.waits.then(|| match (&self.blocked, &self.replaces) {
            (Some(why), _) => format!("waits: {why}"),
            (None, Some(replaced)) => format!("waits: {replaced} must end first"),
            (None, None) if names.is_empty() => "waits: its inputs are being checked".to_owned(),
            (None, None) => format!("waits: {} must succeed first", list_names(&names)),
        })
    }
}

/// Why a step cannot start unless a user acts.
#[derive(Clone)]
pub(super) struct Blockage {
    /// The step that needs the remedy.
    pub(super) step: SweepId,
    pub(super) why: String,
}

/// The blockages of those `sweeps` that wait for other steps, and of their ancestors.
pub(super) fn blockages(cluster: &Cluster, sweeps: &[&Sweep]) -> BTreeMap<SweepId, Blockage> {
    let waiting = sweeps
        .iter()
        .filter(|sweep| sweep.awaits_steps())
        .map(|sweep| sweep.id);

    // A step is blocked if one of its predecessors is. Predecessors are older than their downstream
    // steps, so this loop has already visited them.
    let mut blocked: BTreeMap<SweepId, Blockage> = BTreeMap::new();
    for sweep in cluster
        .with_ancestors(waiting)
        .into_iter()
        .filter_map(|id| cluster.sweep(id))
    {
        let inherited = sweep.awaited().find_map(|id| {
            let predecessor = cluster.sweep(id);
            // A deleted predecessor cannot be mended.
            let step = predecessor.unwrap_or(sweep).id;
            let direct = why_cannot_succeed(predecessor).map(|why| Blockage { step, why });
            direct.or_else(|| blocked.get(&id).cloned())
        });
        let own = || {
            let replaced = || why_replaced_cannot_end(cluster.unended_replaced(sweep.id)?);
            let why = sweep.obstacle().map(str::to_owned).or_else(replaced)?;
            Some(Blockage {
                step: sweep.id,
                why,
            })
        };
        if let Some(blockage) = inherited.or_else(own) {
            blocked.insert(sweep.id, blockage);
        }
    }
    blocked
}

/// The step documents of the sweeps that have upstream or downstream steps.
pub fn steps(cluster: &Cluster, sweeps: &[&Sweep]) -> BTreeMap<SweepId, StepDocument> {
    let blocked = blockages(cluster, sweeps);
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
        waits: sweep.awaits_steps() && sweep.kept_step().is_none(),
        compares_inputs: cluster.awaits_comparison(sweep.id) && !sweep.state.is_terminal(),
        kept: sweep
            .kept_step()
            .and_then(|id| Some(cluster.sweep(id)?.name.clone())),
        replaces: cluster
            .unended_replaced(sweep.id)
            .map(|replaced| replaced.name.clone()),
        blocked: if sweep.waits_for_workers() {
            blocked.get(&sweep.id).map(|blockage| blockage.why.clone())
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
        let mut related = sweep.predecessors().chain(sweep.downstream_steps());
        related.next().is_some() || cluster.is_held(sweep.id)
    });
    steps.map(|sweep| (sweep.id, document(sweep))).collect()
}

fn why_replaced_cannot_end(replaced: &Sweep) -> Option<String> {
    replaced.stranded_in_place().next()?;
    Some(format!(
        "{0} may still run on a lost worker, and would write to the same files. Wait until that worker is back; if you are sure that the job has ended there, use bonfire sweep delete {0}",
        replaced.name
    ))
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
        _ if sweep.spec.step.file.is_some() => {
            "run the pipeline with --resume for the unfinished trials".to_owned()
        }
        _ => "submit it and its followers again".to_owned(),
    };
    Some(format!("{name} {end}; {remedy}"))
}
