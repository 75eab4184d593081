//! Limits on what a token with the role `submitter` may request in a spec.

use serde::{Deserialize, Serialize};

use crate::spec::{Problem, Spec};

/// The limits of one user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UserLimits {
    pub priority_max: i16,
    /// How many GPUs the user's trials may hold together at any time. The leader makes further
    /// trials wait.
    pub gpus_max: Option<u32>,
}

impl UserLimits {
    /// Why `user` may not run this spec.
    pub fn problems(self, user: &str, spec: &Spec) -> Vec<Problem> {
        let resources = &spec.resources;
        let mut problems = Vec::new();

        let priority = resources.priority;
        let max = self.priority_max;
        if priority > max {
            let text =
                format!("is {priority}, but the token {user} allows at most {max}: lower it");
            problems.push(Problem::at_path("resources.priority", text));
        }

        let gpus = resources.gpu * f64::from(resources.min_workers());
        if let Some(max) = self.gpus_max.filter(|max| gpus > f64::from(*max)) {
            let text = format!(
                "a trial needs {gpus} in all, but the token {user} allows at most {max} at a time: ask for fewer GPUs or workers"
            );
            problems.push(Problem::at_path("resources.gpu", text));
        }

        // The leader would mistake the sweep's trials for the servers or jobs of a deployment.
        if spec.kind().is_of_deployment() {
            let text = "the role submitter does not allow the tags of deployments: remove them";
            problems.push(Problem::at_path("tracking.tags", text));
        }

        problems
    }
}
