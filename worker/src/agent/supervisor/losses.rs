//! Warns about the programs that lose work when the worker stops.

use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::spec::Spec;

use super::SlotSupervisors;

pub(super) struct ProgramAtRisk {
    label: String,
    /// Whether the attempt has started from a checkpoint.
    has_continued: bool,
    may_start_over: bool,
}

impl ProgramAtRisk {
    /// `None` for servers, and for built-in models, which save when they are told to.
    pub(super) fn of(spec: &Spec, order: &StartOrder) -> Option<ProgramAtRisk> {
        (spec.program.is_some() && !spec.is_server()).then(|| ProgramAtRisk {
            label: order.label.clone(),
            has_continued: order.from.is_some(),
            may_start_over: spec.may_start_over(),
        })
    }
}

impl SlotSupervisors {
    pub(in crate::agent) fn warn_of_losses(&self) {
        let running = self
            .attempts()
            .filter(|one| one.has_begun && one.end.is_none() && !one.progress.is_ordered_to_end);
        for attempt in running {
            let Some(program) = &attempt.program else {
                continue;
            };

            let label = &program.label;
            let has_saved = !attempt.uploads.is_done() || !attempt.uploads.published().is_empty();
            // Only the first member knows the checkpoints.
            if program.has_continued || has_saved || attempt.id.attempt.member() > 0 {
                tracing::warn!(
                    "{label} loses its work since its last checkpoint, unless it saves now"
                );
            } else if program.may_start_over {
                tracing::warn!(
                    "{label} has no checkpoint, and loses all its work unless it saves now"
                );
            } else {
                tracing::warn!(
                    "{label} has no checkpoint, and loses the work that is not in its folder; \
                     it stays paused until its owner runs: bonfire trial resume {label}"
                );
            }
        }
    }
}
