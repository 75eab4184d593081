//! The plan of `--resume`: which steps of a pipeline stay, which continue, and which run again. A
//! single spec counts as a pipeline of one step.
//!
//! The plan does no I/O. Its caller has compared each earlier sweep of a step with the step's own
//! spec, code and data. The plan adds what follows from the predecessors.
//!
//! A result is reused only if it is known to be current. In doubt, a step runs again. If that could
//! overwrite finished work, the user must decide.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::cluster::list_names;

/// A step of the file.
#[derive(Clone, Debug, Default)]
pub struct Step {
    pub name: String,
    pub predecessors: Vec<Edge>,
    /// Whether this is a spec by itself. Its sweep, if it has work left, never starts over unasked.
    pub is_single: bool,
    /// Whether `--rerun` names the step.
    pub is_forced: bool,
    /// Whether `--keep` names the step.
    pub is_kept: bool,
    pub runs_in_place: bool,
    /// The files of earlier runs that a new run in place could take for its own.
    pub leftovers: Leftovers,
    /// Whether the step is a program in a copy, so that what it hands over is all that it makes.
    pub runs_in_copy: bool,
    /// The earlier sweeps of the step, newest first.
    pub runs: Vec<Run>,
}

#[derive(Clone, Debug, Default)]
pub struct Leftovers {
    /// A new run would load these, and train nothing.
    pub checkpoints: Vec<String>,
    /// Whether the user may have put the checkpoints there, or may want a new run to load them.
    pub may_be_wanted: bool,
    /// Whether there are such checkpoints, and `--keep` says so. `checkpoints` is then empty.
    pub is_wanted: bool,
    /// The files of a set such as shards, of which a new run may write fewer.
    pub shards: Vec<String>,
    /// A sweep that may still write checkpoints.
    pub writer: Option<String>,
}

impl Step {
    /// Adds the next older sweep. A doubt counts as a difference, unless the sweep has results that
    /// a new run would overwrite.
    pub fn add_run(&mut self, mut run: Run) {
        if self.is_kept {
            run.doubt = None;
        } else if !self.runs_in_place || !run.has_progress {
            run.difference = run.difference.or(run.doubt.take());
        }
        self.runs.push(run);
    }

    /// Why the user must decide about this step, and how.
    pub fn refusal(&self, decision: &Decision) -> Option<String> {
        let name = &self.name;
        let mut kept = self
            .runs
            .iter()
            .filter(|run| decision.sweeps().contains(&run.sweep));
        if let Some(doubt) = kept.find_map(|run| run.doubt.as_ref()) {
            return Some(format!(
                "it is not known whether {name} is up to date: {doubt}. To run it again over its results, add --rerun {name}. To keep them, add --keep {name}"
            ));
        }

        let why = match decision {
            Decision::Stays(_) | Decision::Continues(_) => return None,
            Decision::RunsIfInputsDiffer { why, .. } | Decision::Runs { why } => why,
        };
        let has_work = |run: &&Run| !run.is_completed || run.gets_work;
        if self.is_single
            && let Some(Run { sweep, .. }) = self.runs.iter().find(has_work)
        {
            return Some(format!(
                "{sweep} has work left, but {why}. To continue it with what is stored, add --keep {name} or use bonfire sweep resume {sweep}. To start a new sweep, add --rerun {name}"
            ));
        }

        if let Some(writer) = &self.leftovers.writer {
            return Some(format!(
                "{name} would run anew ({why}), but {writer} may still write checkpoints that it would load. Use bonfire sweep cancel {writer}, and then add --rerun {name}"
            ));
        }
        let mut files = self.leftovers.checkpoints.clone();
        // The files of a step that may stay cannot be moved.
        if !decision.sweeps().is_empty() {
            files.extend(self.leftovers.shards.clone());
        }
        if files.is_empty() || self.is_forced {
            return None;
        }
        let mut text = format!(
            "{name} would run anew ({why}) beside files of an earlier run, which it may load: {}. To move them aside and run it, add --rerun {name}",
            list_names(&files)
        );
        if self.leftovers.may_be_wanted {
            text += &format!(". To go on with them, add --keep {name}");
        }
        Some(text)
    }
}

/// An entry of `after` or `inputs`.
#[derive(Clone, Debug, Default)]
pub struct Edge {
    /// `after`, or `inputs.NAME`.
    pub key: String,
    /// A step of the file, or else a sweep.
    pub from: String,
    /// For an input, its name.
    pub input: Option<String>,
    /// Whether the step gets nothing from the predecessor but the bytes of this input.
    pub is_only_bytes: bool,
}

/// An earlier sweep of a step.
#[derive(Clone, Debug, Default)]
pub struct Run {
    pub sweep: String,
    /// Why the sweep cannot be the step, whatever its predecessors are.
    pub difference: Option<String>,
    /// Why it is not known whether the sweep differs.
    pub doubt: Option<String>,
    pub is_completed: bool,
    /// Whether a trial has completed or has a checkpoint.
    pub has_progress: bool,
    /// Whether the file asks for more trials or epochs or for other ranges, or a task runs again.
    pub gets_work: bool,
    /// Whether a program of the sweep has ever started.
    pub has_started: bool,
    /// Whether the sweep has taken the results of its predecessors.
    pub has_inputs: bool,
    /// Pairs of a key and a sweep whose present results this sweep has taken, or waits for.
    pub predecessors: BTreeSet<(String, String)>,
}

impl Run {
    fn goes_on(&self) -> Decision {
        if self.is_completed && !self.gets_work {
            Decision::Stays(self.sweep.clone())
        } else {
            Decision::Continues(self.sweep.clone())
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// This sweep has completed, and gets no further work.
    Stays(String),
    Continues(String),
    /// The step gets a new sweep, which does not run if one of the `candidates` had the same
    /// inputs. That is only known when the predecessors have completed.
    RunsIfInputsDiffer {
        candidates: Vec<String>,
        why: String,
    },
    Runs {
        why: String,
    },
}

impl Decision {
    /// The earlier sweeps that the step has, or may turn out to have.
    pub fn sweeps(&self) -> &[String] {
        match self {
            Decision::Stays(sweep) | Decision::Continues(sweep) => std::slice::from_ref(sweep),
            Decision::RunsIfInputsDiffer { candidates, .. } => candidates,
            Decision::Runs { .. } => &[],
        }
    }

    pub fn needs_new_sweep(&self) -> bool {
        !matches!(self, Decision::Stays(_) | Decision::Continues(_))
    }
}

/// The decisions by the names of their steps.
pub type Plan = BTreeMap<String, Decision>;

/// - `steps`: each after its predecessors.
pub fn plan(steps: &[Step]) -> Plan {
    let mut planner = Planner {
        steps,
        plan: Plan::new(),
    };
    for step in steps {
        let decision = planner.decide(step);
        planner.plan.insert(step.name.clone(), decision);
    }
    planner.plan
}

/// Results of an earlier sweep that a step will or may have to take.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    pub sweep: String,
    pub follower: String,
    pub input: String,
}

/// If such results are gone, the caller gives their sweep a [`Run::difference`], and plans again.
pub fn needs(steps: &[Step], plan: &Plan) -> Vec<Need> {
    let planner = Planner {
        steps,
        plan: plan.clone(),
    };
    let mut needs = Vec::new();
    for step in steps {
        for edge in &step.predecessors {
            let Some((input, source)) = edge.input.as_ref().zip(plan.get(&edge.from)) else {
                continue;
            };
            let sweeps = source.sweeps().iter();
            let needed = sweeps
                .filter(|sweep| planner.is_finished(sweep) && planner.may_take(step, edge, sweep));
            needs.extend(needed.map(|sweep| Need {
                sweep: sweep.clone(),
                follower: step.name.clone(),
                input: input.clone(),
            }));
        }
    }
    needs
}

struct Planner<'a> {
    steps: &'a [Step],
    plan: Plan,
}

impl Planner<'_> {
    fn decide(&self, step: &Step) -> Decision {
        if step.is_forced {
            let why = "--rerun names it".to_owned();
            return Decision::Runs { why };
        }

        // No other step depends on a single sweep, so its user may also accept a known change.
        if step.is_single
            && step.is_kept
            && let Some(run) = step.runs.first()
        {
            return run.goes_on();
        }

        let equal = || step.runs.iter().filter(|run| run.difference.is_none());
        let is_current = |run: &&Run| step.predecessors.iter().all(|edge| self.has(run, edge));
        if let Some(run) = equal().filter(is_current).min_by_key(|run| run.gets_work) {
            return run.goes_on();
        }

        let may_be_current = |run: &&Run| {
            let mut edges = step.predecessors.iter();
            run.has_started && !run.gets_work && edges.all(|edge| self.may_have(run, edge))
        };
        let candidates: Vec<&Run> = equal().filter(may_be_current).collect();
        if let Some(newest) = candidates.first() {
            return Decision::RunsIfInputsDiffer {
                why: self.why_outdated(step, newest, |edge| !self.has(newest, edge)),
                candidates: candidates.iter().map(|run| run.sweep.clone()).collect(),
            };
        }

        let why = match (equal().next(), step.runs.first()) {
            (Some(run), _) if run.has_started && !run.gets_work => {
                self.why_outdated(step, run, |edge| !self.may_have(run, edge))
            }
            (Some(run), _) => self.why_outdated(step, run, |edge| !self.has(run, edge)),
            (None, Some(newest)) => newest.difference.clone().unwrap_or_default(),
            (None, None) => "it has not run before".to_owned(),
        };
        Decision::Runs { why }
    }

    /// Whether a run has, or will get, the results that the predecessor of `edge` ends up with.
    fn has(&self, run: &Run, edge: &Edge) -> bool {
        match self.plan.get(&edge.from) {
            None => follows(run, edge, &edge.from),
            Some(Decision::Stays(sweep)) => follows(run, edge, sweep),
            Some(Decision::Continues(sweep)) => !run.has_inputs && follows(run, edge, sweep),
            Some(Decision::RunsIfInputsDiffer { .. } | Decision::Runs { .. }) => false,
        }
    }

    /// Like [`Planner::has`], if that may still turn out when the predecessor has completed.
    fn may_have(&self, run: &Run, edge: &Edge) -> bool {
        let predecessor = self.steps.iter().find(|step| step.name == edge.from);
        let may_be_equal = edge.is_only_bytes && predecessor.is_none_or(|step| step.runs_in_copy);
        let may_be_kept = match self.plan.get(&edge.from) {
            Some(Decision::RunsIfInputsDiffer { candidates, .. }) => {
                candidates.iter().any(|sweep| follows(run, edge, sweep))
            }
            _ => false,
        };
        self.has(run, edge) || may_be_equal || may_be_kept
    }

    /// Names the first predecessor that `is_cause`.
    fn why_outdated(&self, step: &Step, run: &Run, is_cause: impl Fn(&Edge) -> bool) -> String {
        let Some(edge) = step.predecessors.iter().find(|edge| is_cause(edge)) else {
            return String::new();
        };
        let Edge { key, from, .. } = edge;
        match self.plan.get(from) {
            Some(Decision::Runs { .. }) => format!("{from} in {key} runs anew"),
            Some(Decision::RunsIfInputsDiffer { .. }) => format!("{from} in {key} may run anew"),
            Some(Decision::Continues(_)) => format!("{from} in {key} continues"),
            Some(Decision::Stays(_)) | None => {
                format!("{} came after another run of {from} in {key}", run.sweep)
            }
        }
    }

    fn run(&self, sweep: &str) -> Option<&Run> {
        let mut runs = self.steps.iter().flat_map(|step| &step.runs);
        runs.find(|run| run.sweep == sweep)
    }

    fn is_finished(&self, sweep: &str) -> bool {
        self.run(sweep)
            .is_some_and(|run| run.is_completed && !run.gets_work)
    }

    /// Whether `step` may have to take the input `edge` from `sweep`.
    fn may_take(&self, step: &Step, edge: &Edge, sweep: &str) -> bool {
        match &self.plan[&step.name] {
            Decision::Stays(_) => false,
            Decision::Continues(own) => self.run(own).is_some_and(|run| !run.has_inputs),
            Decision::Runs { .. } => true,
            // A candidate that has had these results stays, unless another predecessor differs.
            Decision::RunsIfInputsDiffer { candidates, .. } => {
                let stays = |run: &Run| {
                    step.predecessors.iter().all(|other| {
                        if other.from == edge.from {
                            follows(run, other, sweep)
                        } else {
                            self.has(run, other)
                        }
                    })
                };
                !candidates.iter().filter_map(|own| self.run(own)).any(stays)
            }
        }
    }
}

fn follows(run: &Run, edge: &Edge, sweep: &str) -> bool {
    run.predecessors
        .contains(&(edge.key.clone(), sweep.to_owned()))
}

#[cfg(test)]
mod tests;
