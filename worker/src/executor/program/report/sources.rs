//! All that a program reports: the lines of its metrics file, and the scalars in its event files.

use std::collections::BTreeMap;

use bonfire_domain::spec::{Program, Spec};

use super::checks::{changed_rates, parameters::Unread};
use super::metrics::{MetricsFile, MetricsLine, Note};
use super::tensorboard::EventFiles;
use crate::executor::program::folder::Folder;
use crate::executor::trial::Trial;

/// Environment variable that tells `observe.py` what to observe.
const OBSERVE: &str = "BONFIRE_OBSERVE";

pub struct Sources {
    file: MetricsFile,
    events: Option<EventFiles>,
    /// Set while the program has parameters that it has not got.
    pub unread: Option<Unread>,
}

impl Sources {
    /// Must be called when all files are in place, before the program starts. `sweep`: the spec with the search.
    pub(in crate::executor::program) fn prepare(
        trial: &Trial<'_>,
        program: &Program,
        sweep: &Spec,
        folder: &Folder,
        variables: &mut BTreeMap<String, String>,
    ) -> Sources {
        let (order, is_reporter) = (&trial.begin.order, trial.is_reporter());
        let reads_events = is_reporter && program.tensorboard;
        let has_new_rate = is_reporter && changed_rates(order).next().is_some();
        let observed = [("events", reads_events), ("rate", has_new_rate)].into_iter();
        let observed: Vec<&str> = observed.filter_map(|(n, is)| is.then_some(n)).collect();
        if !observed.is_empty() {
            variables.insert(OBSERVE.to_owned(), observed.join(","));
        }
        let unread = || Unread::watch(program, sweep, &order.parameters, &folder.params);
        Sources {
            file: MetricsFile::new(folder.metrics.clone()),
            events: reads_events.then(|| EventFiles::new(trial, program, &folder.work)),
            unread: is_reporter.then(unread).flatten(),
        }
    }

    /// See [`MetricsFile::read`].
    pub fn read(&mut self, has_ended: bool) -> Vec<Result<MetricsLine, String>> {
        let lines = self.file.read(has_ended);
        let Some(events) = &mut self.events else {
            return lines;
        };
        let mut has_checkpoint = false;
        for line in lines.iter().flatten() {
            has_checkpoint |= line.checkpoint.is_some();
            if let Some(Note::EventFile(path)) = &line.note {
                events.add(path);
            }
        }
        // A checkpoint without a position belongs to the value before it, so scalars come first and do not wait.
        let scalars = events.read(has_ended, has_checkpoint);
        scalars.into_iter().map(Ok).chain(lines).collect()
    }
}
