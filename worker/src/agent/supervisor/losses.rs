//! Warns about the programs that lose work when the worker stops.

use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::spec::Spec;

use super::SlotSupervisors;

/// A running program that loses its unsaved work if the worker stops.
pub(super) struct ProgramAtRisk {
    label: String,
    /// Whether the attempt has started from a checkpoint.
    has_resumed: bool,
    may_start_over: bool,
    never_resumes: bool,
}

impl ProgramAtRisk {
    /// `None` for servers, and for built-in models, which save when they are told to.
    pub(super) fn of(spec: &Spec, order: &StartOrder) -> Option<ProgramAtRisk> {
        (spec.program.is_some() && !spec.is_server()).then(|| ProgramAtRisk {
            label: order.label.clone(),
            has_resumed: order.from.is_some(),
            may_start_over: spec.may_start_over(),
            never_resumes: spec.never_resumes(),
        })
    }
}

impl SlotSupervisors {
    pub(in crate::agent) fn warn_of_losses(&self) {
        let running = self.attempts().filter(|attempt| {
            attempt.has_begun && attempt.end.is_none() && !attempt.progress.is_ordered_to_end
        });
        for attempt in running {
            let Some(program) = &attempt.program else {
                continue;
            };

            let label = &program.label;
            let has_saved = !attempt.uploads.is_done() || !attempt.uploads.published().is_empty();
            if program.never_resumes {
                tracing::warn!("{label} has checkpoint.resume: false, and loses all its work");
                continue;
            }

            // Only the first member knows whether there is a checkpoint, so the others assume one.
            if program.has_resumed || has_saved || attempt.id.attempt.member() > 0 {
                tracing::warn!(
                    trial = label,
                    "{label} loses its work since its last checkpoint, unless it saves now"
                );
            } else if program.may_start_over {
                tracing::warn!(
                    trial = label,
                    "{label} has no checkpoint, and loses all its work unless it saves now"
                );
            } else {
                tracing::warn!(
                    trial = label,
                    "{label} has no checkpoint, and loses the work that is not in its folder; \
                     it stays paused until its owner runs: bonfire trial resume {label}"
                );
            }
        }
    }
}
