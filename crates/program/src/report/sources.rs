//! All that a program reports: the lines of its metrics file, and the scalars in its event files.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, SystemTime};

use bonfire_domain::messages::order::FirstEpoch;
use bonfire_domain::spec::{Program, Spec};
use bonfire_runtime::executor::trial::Trial;

use super::checks::changed_rates;
use super::checks::parameters::{UnreadParameters, only_in_plan};
use super::metrics::{MetricsFile, MetricsLine, ProgramNote};
use super::own_epochs::OwnEpochAligner;
use super::tensorboard::EventFiles;
use crate::folder::AttemptFolder;

/// Environment variable that tells `bonfire_observe.py` what to observe.
const OBSERVE_VARIABLE: &str = "BONFIRE_OBSERVE";
/// How far the times of files may lag behind the clock.
const FILE_TICK: Duration = Duration::from_millis(10);

/// Merges a program's metrics file and event files into one sequence of lines.
pub struct ReportSources {
    file: MetricsFile,
    events: Option<EventFiles>,
    own_epochs: OwnEpochAligner,
    /// Set if the program can get some parameters only from the parameter file.
    pub unread: Option<UnreadParameters>,
}

impl ReportSources {
    /// Must be called when all files are in place, before the program starts. `sweep`: the spec
    /// with the search.
    pub(crate) fn prepare(
        trial: &Trial<'_>,
        program: &Program,
        sweep: &Spec,
        folder: &AttemptFolder,
        variables: &mut BTreeMap<String, String>,
    ) -> ReportSources {
        let order = &trial.begin.order;
        let is_reporter = trial.is_reporter();
        let reads_events = is_reporter && program.tensorboard;
        // Each member has an optimiser of its own, so all of them must get a fork's parameters.
        let has_new_rate = changed_rates(order).next().is_some();
        let changed_values: Vec<String> = order
            .changed_parameters
            .iter()
            .filter_map(|name| Some(order.parameters.get(name)?.as_f64()?.to_string()))
            .collect();
        let fork = format!("fork:{}", changed_values.join(":"));
        let wandb = match order.first_epoch {
            FirstEpoch::Zero => "wandb-zero",
            FirstEpoch::One => "wandb-one",
            FirstEpoch::Unknown => "wandb-unknown",
        };
        let observed: Vec<&str> = [
            ("events", reads_events),
            (fork.as_str(), !changed_values.is_empty()),
            ("rate", has_new_rate),
            ("saves", super::hook::is_wanted(program)),
            (wandb, is_reporter && program.wandb),
        ]
        .into_iter()
        .filter_map(|(name, is_wanted)| is_wanted.then_some(name))
        .collect();
        if !observed.is_empty() {
            variables.insert(OBSERVE_VARIABLE.to_owned(), observed.join(","));
        }

        let unread = || {
            let names = only_in_plan(program, sweep, &order.parameters, &folder.work);
            UnreadParameters::watch(names, &folder.params)
        };
        let first_epoch = if reads_events {
            order.first_epoch
        } else {
            first_printed_epoch(trial, program)
        };
        let from_epoch = order.from.as_ref().map_or(0, |from| from.epoch);
        let mut file = MetricsFile::new(folder.metrics.clone());
        file.objective.clone_from(&trial.spec.objective.metric);

        ReportSources {
            own_epochs: OwnEpochAligner::new(first_epoch, from_epoch),
            file,
            events: reads_events
                .then(|| EventFiles::new(trial, program, &folder.work, &folder.private)),
            unread: is_reporter.then(unread).flatten(),
        }
    }

    /// See [`MetricsFile::read`].
    pub fn read(&mut self, has_ended: bool) -> Vec<Result<MetricsLine, String>> {
        let lines = self.read_all(has_ended);
        self.own_epochs.count(lines, has_ended)
    }

    /// The time up to which all values have been returned, after a call of `read` that began at
    /// `began`.
    pub fn read_until(&self, began: Duration) -> Duration {
        self.events
            .as_ref()
            .map_or(began, |events| events.read_until(began))
    }

    fn read_all(&mut self, has_ended: bool) -> Vec<Result<MetricsLine, String>> {
        let lines = self.file.read(has_ended);
        let Some(events) = &mut self.events else {
            return lines;
        };
        let mut has_checkpoint = false;
        for line in lines.iter().flatten() {
            has_checkpoint |= line.checkpoint.is_some();
            if let Some(ProgramNote::EventFile(path)) = &line.note {
                events.add(path);
            }
        }
        // A checkpoint without a position belongs to the preceding value, so scalars do not wait.
        let mut scalars = events
            .read(has_ended, has_checkpoint)
            .into_iter()
            .peekable();
        let mut all = Vec::new();
        for line in lines {
            if let Some(saved) = line.as_ref().ok().filter(|line| line.checkpoint.is_some()) {
                while let Some(scalar) = scalars.next_if(|scalar| !is_after(scalar, saved)) {
                    all.push(Ok(scalar));
                }
            }
            all.push(line);
        }
        all.extend(scalars.map(Ok));
        all
    }
}

/// How a program numbers printed epochs. If the objective is reported in another way, the printed
/// epochs must agree with those reports, and stay unchanged.
pub fn first_printed_epoch(trial: &Trial<'_>, program: &Program) -> FirstEpoch {
    let objective = &trial.spec.objective.metric;
    let is_printed = |name: &str| program.metrics.contains_key(name);
    let has_epochs = is_printed("epoch") && (objective.is_empty() || is_printed(objective));
    if has_epochs && trial.is_reporter() {
        trial.begin.order.first_epoch
    } else {
        FirstEpoch::One
    }
}

/// Whether a value of the objective is later than a checkpoint. A busy worker reads the values of
/// several epochs at once.
fn is_after(scalar: &MetricsLine, saved: &MetricsLine) -> bool {
    let saved_at = || {
        let copy = fs::metadata(saved.checkpoint.as_ref()?).ok()?;
        let time = copy.created().ok()?;
        time.duration_since(SystemTime::UNIX_EPOCH).ok()
    };
    match (saved.step, saved.epoch) {
        _ if scalar.is_beside || scalar.note.is_some() => false,
        (Some(_), _) => scalar.step > saved.step,
        (None, Some(_)) => scalar.epoch > saved.epoch,
        (None, None) => saved_at().is_some_and(|time| scalar.time > Some(time + FILE_TICK)),
    }
}
