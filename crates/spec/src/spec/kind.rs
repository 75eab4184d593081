//! The kind of a sweep. Stored specs have no field for the kind, so only this file derives it.

use super::{DEPLOYMENT_TAG, Spec};

/// Tag of the sweeps that run the tasks of a retraining. Its value is the deployment's name.
pub const RETRAINING_TAG: &str = "bonfire.retraining";

/// What the trials of a sweep do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SweepKind {
    /// The trials report an objective, by which they are ranked.
    Training,
    /// One run of a program, without an objective.
    Job,
    /// A program runs once for each point of a search, without an objective.
    JobArray,
    /// The trials serve a deployed model, and never end by themselves.
    Server,
    /// The trial does a retraining's work on rows and weights.
    RetrainingTask,
    /// The trial imports the rows of a pipeline's step, or exports a built-in model for that step.
    HandOver,
}

impl SweepKind {
    /// Whether the coordinator creates sweeps of this kind, instead of a user.
    pub fn is_internal(self) -> bool {
        match self {
            SweepKind::Training | SweepKind::Job | SweepKind::JobArray => false,
            SweepKind::Server | SweepKind::RetrainingTask | SweepKind::HandOver => true,
        }
    }

    /// Whether sweeps of this kind belong to a deployment.
    pub fn is_of_deployment(self) -> bool {
        match self {
            SweepKind::Server | SweepKind::RetrainingTask => true,
            SweepKind::Training | SweepKind::Job | SweepKind::JobArray | SweepKind::HandOver => {
                false
            }
        }
    }
}

impl Spec {
    pub fn kind(&self) -> SweepKind {
        // The tags come first, so that no other setting hides them from the check of a submitter's
        // spec.
        let tags = &self.tracking.tags;
        if tags.contains_key(DEPLOYMENT_TAG) {
            SweepKind::Server
        } else if tags.contains_key(RETRAINING_TAG) {
            SweepKind::RetrainingTask
        } else if self.step.hands_over {
            SweepKind::HandOver
        } else if self.has_objective() {
            SweepKind::Training
        } else if self.search.is_some() {
            SweepKind::JobArray
        } else {
            SweepKind::Job
        }
    }

    pub fn is_server(&self) -> bool {
        self.kind() == SweepKind::Server
    }

    /// Whether the trials report a value. The sweeps that the coordinator creates report none.
    pub fn has_objective(&self) -> bool {
        !self.objective.metric.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::check;

    fn program(settings: &str) -> Spec {
        let text = format!("kind: sweep\nversion: 1\nname: a\ncommand: [echo]\n{settings}");
        check(text.as_bytes(), &[]).expect("the spec is valid")
    }

    #[test]
    fn each_kind_is_recognised() {
        for (settings, kind) in [
            ("", SweepKind::Job),
            (
                "search: { sampler: { kind: grid }, parameters: { n: { values: [1, 2] } } }",
                SweepKind::JobArray,
            ),
            (
                "search: { objective: { metric: loss, goal: minimize }, limit: { trials: 2 }, parameters: { n: { values: [1, 2] } } }",
                SweepKind::Training,
            ),
            (
                "tracking: { tags: { bonfire.deployment: a } }",
                SweepKind::Server,
            ),
            (
                "tracking: { tags: { bonfire.retraining: a } }",
                SweepKind::RetrainingTask,
            ),
        ] {
            assert_eq!(program(settings).kind(), kind, "{settings}");
        }
    }

    #[test]
    fn a_hand_over_hides_no_tag() {
        let mut spec = program("");
        spec.step.hands_over = true;
        assert_eq!(spec.kind(), SweepKind::HandOver);

        spec.tracking
            .tags
            .insert(RETRAINING_TAG.to_owned(), "a".to_owned());
        assert!(spec.kind().is_of_deployment());
    }
}
