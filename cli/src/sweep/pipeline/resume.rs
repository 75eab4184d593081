//! `run PIPELINE --resume`: decides which steps stay as they are, which continue, and which run
//! again.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_client::sweep::own;
use bonfire_client::sweep::pipeline::{has_other_named_files, has_other_program};
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, documents};
use bonfire_domain::cluster::TrialState;
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::view::{SweepRow, SweepStatus};
use bonfire_proto::client::Fleet;

use crate::output::note;
use crate::sweep::foreground::Foreground;
use crate::sweep::resume::{self, Match};

/// The default runs all steps anew.
#[derive(Default)]
pub(super) struct Plan {
    /// The sweeps that are kept, by the names of their steps.
    pub names: BTreeMap<String, String>,
    /// The kept sweeps that have completed, and get no further work.
    pub unchanged: BTreeSet<String>,
    /// The other kept sweeps, each after the index of its step.
    continued: Vec<(usize, Match)>,
    /// Sweeps of the last run that have not started, and that other sweeps replace.
    replaced: Vec<String>,
}

impl Plan {
    /// Also gives each step the full names of its kept predecessors. So no sweep matches a step
    /// that follows a new step.
    pub async fn of(front: &mut Foreground, files: &mut [SpecFile]) -> Result<Plan, Error> {
        let rows = own::sweeps(&front.link.fleet).await?;
        let mut plan = Plan::default();
        let mut new = BTreeSet::<String>::new();
        for (index, file) in files.iter_mut().enumerate() {
            file.spec.step.rename(&plan.names);
            let name = &file.spec.name;
            let is_namesake = |row: &&SweepRow| {
                row.sweep
                    .rsplit_once('-')
                    .is_some_and(|(start, _)| start == name)
            };
            let earlier: Vec<SweepRow> = rows.iter().filter(is_namesake).cloned().collect();
            plan.replaced
                .extend(waiting_copy(&front.link.fleet, file, &earlier).await?);

            let why = match resume::find_among(front, file, &earlier).await? {
                Some(mut matched) => {
                    matched.row =
                        documents::find_sweep(&front.link.fleet, &matched.row.sweep).await?;
                    let Some(why) = plan.why_anew(&front.link.fleet, file, &matched).await? else {
                        plan.keep(index, matched);
                        continue;
                    };
                    why
                }
                None if earlier.is_empty() => "it has not run before",
                None if file
                    .spec
                    .step
                    .predecessors()
                    .iter()
                    .any(|(_, other)| new.contains(*other)) =>
                {
                    "a predecessor runs anew"
                }
                None => "its spec, its data or its predecessors have changed",
            };
            note(&format!("{name} runs anew: {why}"));
            new.insert(name.clone());
        }

        Ok(plan)
    }

    async fn why_anew(
        &self,
        fleet: &Fleet,
        file: &SpecFile,
        matched: &Match,
    ) -> Result<Option<&'static str>, Error> {
        let row = &matched.row;
        let step = row.step.clone().unwrap_or_default();
        let is_reopened = |name: &String| {
            self.continued.iter().any(|(_, other)| {
                other.row.sweep == *name && other.row.state == SweepStatus::Completed
            })
        };

        // A step has taken its inputs as soon as it has a hand-over job, which is a predecessor
        // that its spec does not name.
        let named: BTreeSet<&str> = file
            .spec
            .step
            .predecessors()
            .into_iter()
            .map(|(_, name)| name)
            .collect();
        let has_inputs = !step.waits || step.predecessors.len() > named.len();

        // Other files in another folder are another project, and no edit of this project.
        let is_under_way =
            row.state.is_open() && row.trials > 0 && matched.spec.step.file == file.spec.step.file;
        Ok(
            if step.outdated
                || (has_inputs && step.predecessors.iter().any(|one| is_reopened(&one.sweep)))
            {
                Some("a predecessor has changed")
            } else if matched.lowers_limits() || has_other_program(file, &matched.spec) {
                Some("its spec has changed")
            } else if !is_under_way
                && (resume::has_other_files(file, &matched.spec)?
                    || has_other_named_files(fleet, row, &matched.spec).await?)
            {
                Some("its files have changed")
            } else if row.state == SweepStatus::Cancelled
                || step
                    .predecessors
                    .iter()
                    .any(|one| one.state == SweepStatus::Cancelled)
            {
                Some("it was cancelled")
            } else if row.state == SweepStatus::Failed
                && row.count(TrialState::Failed) == 0
                && !matched.adds_work()
            {
                Some("it has failed, and has no trial to retry")
            } else {
                None
            },
        )
    }

    fn keep(&mut self, index: usize, matched: Match) {
        let sweep = matched.row.sweep.clone();
        self.replaced.retain(|other| *other != sweep);
        self.names.insert(matched.spec.name.clone(), sweep.clone());
        if matched.row.state == SweepStatus::Completed && !matched.adds_work() {
            let caveat = if matched.spec.runs_in_place() {
                ", judged only by the files that its command names"
            } else {
                ""
            };
            note(&format!("{sweep} is unchanged{caveat}"));
            self.unchanged.insert(sweep);
        } else {
            self.continued.push((index, matched));
        }
    }

    /// Cancels the replaced sweeps, and lets the unfinished sweeps go on.
    pub async fn apply(&mut self, front: &mut Foreground, files: &[SpecFile]) -> Result<(), Error> {
        for sweep in &self.replaced {
            documents::control(&front.link.fleet, sweep, SweepAction::Cancel { save: true })
                .await?;
            note(&format!("{sweep} had not started, and is cancelled"));
        }
        for (index, matched) in std::mem::take(&mut self.continued) {
            let row = resume::update(front, &files[index], matched).await?;
            let before = row.step.iter().flat_map(|step| &step.predecessors);
            for job in before.filter(|one| !front.kept.contains(&one.sweep)) {
                go_on(&front.link.fleet, &job.sweep, &job.state).await?;
            }
            go_on(&front.link.fleet, &row.sweep, &row.state).await?;
            note(&format!("{} continues", row.sweep));
        }
        Ok(())
    }
}

async fn go_on(fleet: &Fleet, sweep: &str, state: &SweepStatus) -> Result<(), Error> {
    let action = match state {
        SweepStatus::Paused => SweepAction::Resume,
        SweepStatus::Failed => SweepAction::Retry { spec: None },
        _ => return Ok(()),
    };
    documents::control(fleet, sweep, action)
        .await
        .map(drop)
        .map_err(|error| Error::from(error).context(sweep))
}

/// The newest sweep of a step, if that sweep has no trials yet and came from the same file. It
/// might wait for ever.
async fn waiting_copy(
    fleet: &Fleet,
    file: &SpecFile,
    earlier: &[SweepRow],
) -> Result<Option<String>, Error> {
    for row in earlier.iter().rev() {
        if documents::spec(fleet, &row.sweep).await?.step.file == file.spec.step.file {
            return Ok((row.state.is_open() && row.trials == 0).then(|| row.sweep.clone()));
        }
    }
    Ok(None)
}
