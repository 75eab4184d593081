//! Makes the plan for a spec that is no step of a pipeline, and carries out its decision.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bonfire_client::sweep::history::{Comparison, History};
use bonfire_client::sweep::pipeline::with_ancestors;
use bonfire_client::sweep::pipeline::{self, find_predecessors};
use bonfire_client::sweep::plan::Decision;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::step_files::unrecorded;
use bonfire_client::sweep::{own, submit};
use bonfire_client::{Error, documents};
use bonfire_domain::spec::Spec;
use bonfire_domain::view::{StepRuns, SweepRow, SweepStatus};
use bonfire_proto::bodies::{ContinuedStep, ResumeBody};

use super::{Match, mismatch, search, update};
use crate::args::PlanArgs;
use crate::connect::Link;
use crate::output::note;
use crate::sweep::foreground::Foreground;
use crate::sweep::pipeline::resume::Resumption;
use crate::sweep::{spec, validate};

const REPORTS: [&str; 4] = [".log", ".out", ".err", ".md"];

pub struct SinglePlan {
    pub resumption: Resumption,
    /// The sweep that `--resume` has found.
    matched: Option<Match>,
}

impl SinglePlan {
    /// Also gives the predecessors in `file` their full names.
    ///
    /// # Errors
    /// Exit 3 if `--resume` finds no sweep with this spec.
    pub async fn of(
        front: &mut Foreground,
        file: &mut SpecFile,
        args: &PlanArgs,
    ) -> Result<SinglePlan, Error> {
        front.kept = find_predecessors(Some(&front.link.fleet), std::slice::from_mut(file)).await?;
        let file = &*file;
        let files = std::slice::from_ref(file);
        let seeks_sweep = args.resumes() && args.rerun.is_empty();
        let mut mismatches = Vec::new();
        let mut matched = None;
        if seeks_sweep {
            let rows = own::sweeps(&front.link.fleet).await?;
            matched = search(front, file, &rows, &mut mismatches).await?;
        }

        let mut runs = StepRuns::new();
        if matched.is_some() || file.spec.runs_in_place() {
            let sweep = matched.as_ref().map(|matched| matched.row.sweep.as_str());
            runs = pipeline::runs(&front.link, files, sweep).await?;
        }
        let mut history = History::new(files, runs, &args.rerun, &args.keep);
        let leftovers = &mut history.steps[0].leftovers;
        if !leftovers.checkpoints.is_empty()
            && has_owner_of_checkpoints(front, file, matched.as_ref()).await?
        {
            leftovers.checkpoints.clear();
        }

        let resumption = match &matched {
            Some(matched) => {
                add_sweep(&front.link, &mut history, file, matched).await?;
                Resumption::planned(history)
            }
            None if seeks_sweep && !leftovers.is_wanted => {
                file.check_data()?; // a problem in the spec is the more useful error
                return Err(mismatch::error(&front.link, file, &mismatches));
            }
            None if args.resumes() => Resumption::planned(history),
            None => Resumption::fresh(history),
        };
        Ok(SinglePlan {
            resumption,
            matched,
        })
    }

    /// The sweep that stays or continues. It first gets raised limits, another priority or number
    /// of parallel trials, its tasks whose outputs are missing, and after a failure its unfinished
    /// trials. One that has ended also gets new ranges and `search.confirm`. `None` if the spec
    /// needs a new sweep.
    ///
    /// # Errors
    /// The user must decide, limits were lowered, or the fleet's refusal.
    pub async fn stored_sweep(
        &mut self,
        front: &mut Foreground,
        file: &SpecFile,
    ) -> Result<Option<SweepRow>, Error> {
        self.resumption.check()?;
        let Some(matched) = self.matched.take() else {
            return Ok(None);
        };
        let redone = self.resumption.redone_tasks(&matched.row.sweep);
        let is_new = matches!(self.resumption.decision(file), Decision::Runs { .. });
        if is_new || !redone.is_empty() {
            note(&self.resumption.describe(file).text);
        }
        if is_new {
            file.check_data()?;
            return Ok(None);
        }

        let spec = matched.spec.canonical();
        let is_function = matched.spec.is_function();
        let row = update(front, matched).await?;
        // `bonfire.tune` starts a new sweep instead.
        let was_given_up =
            matches!(row.state, SweepStatus::Failed | SweepStatus::Cancelled) && !is_function;
        if redone.is_empty() && !was_given_up {
            return Ok(Some(row));
        }
        front.use_pools_of(&row.sweep).await?;
        let continued = ContinuedStep {
            sweep: row.sweep.clone(),
            spec,
            redone,
            ..ContinuedStep::default()
        };
        let body = ResumeBody {
            continued: vec![continued],
            ..ResumeBody::default()
        };
        pipeline::submit(&front.link, &body).await?;
        documents::find_sweep(&front.link.fleet, &row.sweep)
            .await
            .map(Some)
    }

    /// Submits the spec, and returns the name of its new sweep.
    ///
    /// # Errors
    /// Files cannot be read or moved, or the fleet's refusal.
    pub async fn create(&self, front: &mut Foreground, file: &SpecFile) -> Result<String, Error> {
        let submission = spec::prepare(&front.link, file).await?;
        validate::show_submission(&submission);
        let (moved, moves) = self.resumption.move_leftovers(std::slice::from_ref(file))?;
        let name = submit::submit(&front.link.fleet, &submission).await?;
        moved.confirm();
        moves.iter().for_each(|line| note(line));
        Ok(name)
    }
}

async fn add_sweep(
    link: &Link,
    history: &mut History,
    file: &SpecFile,
    matched: &Match,
) -> Result<(), Error> {
    let mut equal = matched.to_equal();
    // `bonfire.tune` compares a function by itself, since equal functions may have other pickles.
    if matched.spec.is_function() {
        equal.spec.program = None;
    }
    let mut comparison = match changed_file(link, file, &equal.spec).await? {
        Some(why) => Comparison::Differs {
            why,
            gets_work: matched.adds_work(),
        },
        None => Comparison::Equal(Box::new(equal)),
    };

    let runs = history.runs_of(&file.spec.name).iter();
    let compared = runs.map(|run| {
        if run.sweep == matched.row.sweep {
            std::mem::replace(&mut comparison, Comparison::Skipped)
        } else {
            Comparison::Skipped
        }
    });
    let compared = compared.collect();
    history.add_runs(&link.fleet, 0, file, compared).await
}

/// Whether the checkpoints in the folder are those of a sweep that the spec comes after, and so
/// continues. Or those of another sweep that has not ended, beside which the fleet refuses the
/// spec.
async fn has_owner_of_checkpoints(
    front: &Foreground,
    file: &SpecFile,
    matched: Option<&Match>,
) -> Result<bool, Error> {
    let fleet = &front.link.fleet;
    let rows = documents::sweeps(fleet).await?;
    let predecessors: BTreeSet<&str> = with_ancestors(&rows, front.kept.iter().map(String::as_str));
    for row in rows.iter().filter(|row| row.command.is_some()) {
        let is_other = matched.is_none_or(|matched| matched.row.sweep != row.sweep);
        if predecessors.contains(row.sweep.as_str()) || (row.state.is_open() && is_other) {
            let other = documents::spec(fleet, &row.sweep).await?.program;
            let both = other.as_ref().zip(file.spec.program.as_ref());
            if both.is_some_and(|(other, own)| other.shares_checkpoints_with(own)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Names an uploaded file of a program that has changed since its sweep was submitted. The spec,
/// logs, notes and new files at the top of the project, such as exports, count only if the
/// program may read them.
async fn changed_file(
    link: &Link,
    file: &SpecFile,
    stored: &Spec,
) -> Result<Option<String>, Error> {
    let Some((program, old)) = stored
        .program
        .as_ref()
        .and_then(|one| Some((one, one.archive?)))
    else {
        return Ok(None);
    };
    let unreadable = |e| Error::failed(format!("cannot read the files of the command: {e}"));
    let files = file.program_files()?;
    if files.blob().map_err(unreadable)? == old {
        return Ok(None);
    }

    let sources = unrecorded::sources(file, |_| Vec::new())?;
    let archive = link.fleet.blobs().get(old.digest, old.bytes).await?;
    let differences = |has_new_at_top| {
        files
            .differences(&archive, has_new_at_top)
            .map_err(unreadable)
    };
    let in_old_folders = differences(false)?;
    let counts = |difference: &(PathBuf, &str)| {
        let path = &difference.0;
        let is_report = REPORTS
            .iter()
            .any(|ending| path.to_string_lossy().ends_with(ending));
        let is_harmless = is_report || !in_old_folders.contains(difference);
        file.paths().all(|own| own.file_name() != path.file_name())
            && (!is_harmless || unrecorded::may_read(program, &sources, path))
    };
    let first = differences(true)?.into_iter().find(counts);
    Ok(first.map(|(path, how)| format!("{} {how}", path.display())))
}
