//! Checks that all workers have the same weights, and lets `bonfire init` and the rehearsal check
//! that a restart changes no weight.

use bonfire_trial::Result;
use burn::tensor::Device;

use super::Stage;
use crate::gradients::is_cpu;

/// With a warning of this topic, the coordinator marks the trial as not exact.
pub const WEIGHTS_DIFFER: &str = "weights-differ";

/// The checksum of one variable of a training.
pub struct VariableChecksum {
    pub name: &'static str,
    /// Other values may differ between the workers. They only help to find why a module differs.
    pub is_module: bool,
    pub checksum: u64,
}

impl Stage {
    /// All workers must call this at the same step. `likely_cause` ends the warning.
    pub fn compare_weights(
        &mut self,
        likely_cause: &str,
        checksums: impl FnOnce() -> Vec<VariableChecksum>,
    ) -> Result<()> {
        if self.trial.workers() == 1 || self.have_weights_differed {
            return Ok(());
        }

        let variables = checksums();
        // The workers exchange f64, which keeps an integer of 52 bits.
        let own: Vec<_> = variables
            .iter()
            .map(|variable| (variable.checksum >> 12) as f64)
            .collect();
        let all = self.group.gather(&own)?;
        let differing: Vec<_> = (0..own.len())
            .filter(|index| all.iter().any(|other| other.get(*index) != own.get(*index)))
            .map(|index| &variables[index])
            .collect();

        let step = self.position_of(&self.state).step;
        let Some(text) = warning(&differing, step, likely_cause) else {
            return Ok(());
        };
        self.have_weights_differed = true;
        self.trial.warn(WEIGHTS_DIFFER, &text)
    }

    /// On a GPU, two undisturbed runs may differ too, so a checksum would prove nothing.
    pub fn note_weights(&mut self, device: &Device, checksum: impl FnOnce() -> u64) {
        let at = self.position_of(&self.state);
        if self.noted_step.replace(at.step) != Some(at.step) && is_cpu(device) {
            self.trial.note_weights(at, checksum);
        }
    }
}

/// `None` if no module differs.
fn warning(differing: &[&VariableChecksum], step: u64, likely_cause: &str) -> Option<String> {
    let names = |is_module: bool| {
        let variables = differing.iter().filter(|one| one.is_module == is_module);
        variables.map(|one| one.name).collect::<Vec<_>>().join(", ")
    };
    let modules = names(true);
    if modules.is_empty() {
        return None;
    }

    let values = names(false);
    let others = if values.is_empty() {
        String::new()
    } else {
        format!(" and different values in {values}")
    };
    Some(format!(
        "after step {step}, the workers have different weights in {modules}{others}, so the trial is not exact. {likely_cause}"
    ))
}
