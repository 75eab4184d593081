//! Runs the failed trials of a sweep again, possibly with a corrected program.

use super::SweepState;
use crate::cluster::sweep::edit::read_spec;
use crate::cluster::trial::TrialState;
use crate::cluster::{Cluster, Outcome};
use crate::id::{SweepId, TrialId, WallMs};
use crate::messages::command::TrialAction;
use crate::messages::effect::{Effect, Refusal};
use crate::spec::Spec;

impl Cluster {
    /// Resumes all failed trials. A sweep that had given up because of these failures also runs its
    /// remaining trials.
    ///
    /// - `corrected`: a canonical spec with the program for all attempts that start from now on.
    pub(in crate::cluster) fn retry(
        &mut self,
        id: SweepId,
        corrected: Option<&str>,
        at: WallMs,
    ) -> Outcome {
        let sweep = self.sweep(id).ok_or(Refusal::NoSuchSweep)?;
        let failed: Vec<TrialId> = sweep
            .trials()
            .into_iter()
            .filter(|trial| trial.state == TrialState::Failed)
            .map(|trial| sweep.id_of(trial.number))
            .collect();

        if matches!(sweep.state, SweepState::Stopping { .. }) {
            return Err(refused("it is ending: try again when it has ended"));
        }
        if failed.is_empty() {
            return Err(refused("none of its trials has failed"));
        }

        let old_blobs = sweep.spec.blobs();
        let mut spec = Spec::clone(&sweep.spec);
        if let Some(corrected) = corrected {
            replace_program(&mut spec, corrected)?;
        }
        if let Some(search) = &mut spec.search {
            // The limit ignores this many earlier failures. After the retry, none is left to
            // ignore.
            search.limit.forgiven = 0;
        }

        self.library.blobs.try_add_references(&spec.blobs())?;
        self.library.blobs.release(&old_blobs);

        let sweep = self.sweep_mut(id)?;
        let command = |spec: &Spec| {
            spec.program
                .as_ref()
                .map(|program| (program.command.clone(), program.groups.clone()))
        };
        let old_command = command(&sweep.spec);
        if old_command != command(&spec)
            && let Some((arguments, groups)) = old_command
        {
            sweep.earlier_commands.push((at, arguments, groups));
        }

        if sweep.spec.program != spec.program {
            sweep.program_replaced = Some(at);
        }

        sweep.set_spec(spec);
        if corrected.is_some() {
            let is_retried = |number| failed.iter().any(|trial| trial.number == number);
            sweep.diagnostics.forget_warnings(is_retried);
        }

        let mut effects = Vec::new();
        if sweep.state == SweepState::Failed && sweep.scheduler.kind().population().is_none() {
            // If the restart is refused, for example because the sweep has reached its time limit,
            // only the failed trials run.
            let mut restarted = sweep.clone();
            if restarted.restart(false, at).is_ok()
                && let Ok(reopened) = restarted.reopen_trials()
            {
                *sweep = restarted;
                effects = reopened;
                effects.push(Effect::SweepExtended { sweep: id });
            }
        }

        for trial in failed {
            let action = self.action_on_trial(trial, TrialAction::Resume);
            effects.extend(self.control_trial(trial, action, at).unwrap_or_default());
        }

        Ok(effects)
    }
}

fn refused(problem: &str) -> Refusal {
    let problem = problem.to_owned();
    Refusal::NotExtended { problem }
}

/// Replaces the program in `spec` with the program of the canonical spec `corrected`. The old
/// program's data, and the settings that the scheduler depends on, are kept.
fn replace_program(spec: &mut Spec, corrected: &str) -> Result<(), Refusal> {
    let corrected = read_spec(corrected)?;
    let (Some(old), Some(mut new)) = (&mut spec.program, corrected.program) else {
        return Err(refused("only a command and its files can be replaced"));
    };

    if new.here.is_some() != old.here.is_some() {
        return Err(refused(
            "a retry cannot move a sweep into or out of your own folder: repeat its workdir",
        ));
    }

    // A trial may have completed with a checkpoint that a start from nothing would delete, and
    // other trials may have lost their files to a value that such a start would remove.
    if new.never_resumes && !old.never_resumes {
        return Err(refused(
            "a retry cannot set checkpoint.resume: false, because trials could lose their weights: remove the key, or submit a new sweep",
        ));
    }

    // A spec without the key may only lack the `--set` of the first run.
    new.never_resumes = old.never_resumes;
    new.account = old.account.take();
    new.by_steps = old.by_steps;
    new.pauses = old.pauses;

    // The data stays the same, but the retry may turn streaming on or off. A client that sends no
    // data files cannot know how they are read, so the old setting stays.
    if new.data_files.is_empty() || old.data_files.is_empty() {
        new.streams = old.streams;
    }
    new.data_files.clone_from(&old.data_files);
    new.reads_in_place = old.reads_in_place;
    new.dots_exponents = old.dots_exponents;

    if (&new.image, new.image_file) == (&old.image, old.image_file) {
        new.image_digest = old.image_digest.take();
    }

    *old = new;
    Ok(())
}
