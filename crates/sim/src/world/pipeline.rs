//! If a spec of a scenario has `after` or `inputs`, all its specs are the steps of one pipeline.
//! Step `i` is named `NAME-i`.

use bonfire_domain::Cluster;
use bonfire_domain::cluster::{Sweep, SweepState};
use bonfire_domain::messages::command::{Command, NewStep};

use super::World;
use crate::PlantedBug;

impl World<'_> {
    fn is_pipeline(&self) -> bool {
        self.specs
            .iter()
            .any(|spec| !spec.step.predecessors().is_empty())
    }

    /// The client of each step sends the whole pipeline, so the log gets the command several times.
    pub(super) fn submission_of_steps(&self) -> Option<Command> {
        if !self.is_pipeline() {
            return None;
        }
        let first = if self.has_bug(PlantedBug::SubmitsStepsAgain) {
            self.cluster()
                .map_or(0, |cluster| cluster.sweeps().count() as u64)
        } else {
            0
        };
        let mut steps = Vec::new();
        for (index, mut spec) in (first..).zip(self.specs.clone()) {
            if self.has_bug(PlantedBug::ForgetsPredecessors) {
                *spec.step = Default::default();
            }
            steps.push(NewStep {
                request: index + 1,
                name: format!("{}-{index}", spec.name),
                spec: spec.canonical(),
                dataset: None,
                origin: Default::default(),
                hand_over: None,
            });
        }
        Some(Command::SubmitSteps {
            steps: steps
                .into_iter()
                .map(|step| (step, Default::default()))
                .collect(),
            cancelled: Vec::new(),
            at: self.time().wall,
        })
    }

    /// I28. The checks at the end of a run count the trials of each step.
    pub fn check_steps(&self, cluster: &Cluster) -> Result<(), String> {
        let count = cluster.sweeps().count();
        if self.is_pipeline() && count != 0 && count != self.specs.len() {
            return Err(format!(
                "I28: {} steps have become {count} sweeps",
                self.specs.len()
            ));
        }
        for (spec, step) in self.specs.iter().zip(cluster.sweeps()) {
            for (_, name) in spec.step.predecessors() {
                let Some(first) = step.trial(0) else {
                    continue;
                };
                let was_done = |before: &Sweep| {
                    before.state == SweepState::Completed && before.last_event() < first.created
                };
                if !cluster
                    .sweep_named(name)
                    .and_then(|id| cluster.sweep(id))
                    .is_some_and(was_done)
                {
                    return Err(format!(
                        "I28: {} has started before {name} had succeeded",
                        step.name
                    ));
                }
            }
        }
        Ok(())
    }
}
