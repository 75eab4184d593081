//! After a program's end: hands over its last checkpoint, and says what has stayed uncertain.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::{Exit, Place, Watch, delete};
use crate::machine::process::buffer::{Buffer, Trainer};
use crate::machine::process::relay;
use crate::protocol::spool::RIVAL;

const UNCLEAR_ORDER: &str = "each checkpoint has got the value that was reported after it. That is wrong if the program saves once before it \
trains, and then after each validation; the best weights are then among the trial's files, in possibly-best. To make it certain, print \
the epoch in a line of its own when it begins, or call bonfire.save";

const CUT_VALIDATION: &str = "a program was ended after a checkpoint and before its next value. If it was validating that checkpoint, \
the trial continues without that value. To avoid that, save after the validation";

const DELAYED_OUTPUT: &str = "If that delays its lines, checkpoints have the value of an earlier epoch. The best weights are then among the \
trial's files, in a folder possibly-best, or lost if the delay is two saves or more. To make it certain, call bonfire.save, or";

const UNOBSERVED_OUTPUT: &str = "bonfire cannot check whether Python buffers the script's output. If it does, checkpoints have the value \
of an earlier epoch. To allow the check, add to PYTHONPATH instead of replacing it, and use Python 3.8 or later without -I, -E or -S";

/// A process of the program that may hold back its lines.
pub(super) enum Holder {
    /// The name of one that passes on the output of others.
    Relay(String),
    Buffer(Buffer),
}

impl Holder {
    /// `writers`: those of `processes` that were seen writing a checkpoint.
    pub fn find(
        writers: &BTreeSet<u32>,
        processes: &[u32],
        trainer: &mut Trainer,
    ) -> Option<Holder> {
        // Other processes may write to pipes that carry data. But with a small checkpoint, no writer was seen.
        let mut sources = processes.to_vec();
        if sources.iter().any(|pid| writers.contains(pid)) {
            sources.retain(|pid| writers.contains(pid));
        }
        let relay = relay::find(&sources, processes).map(Holder::Relay);
        relay.or_else(|| trainer.find_buffer(processes).map(Holder::Buffer))
    }

    /// Whether a delay is likely enough to spend space on copies. Many scripts overwrite `PYTHONPATH`, and few of them add a buffer.
    pub fn is_likely(&self) -> bool {
        !matches!(self, Holder::Buffer(Buffer::Unobserved))
    }
}

/// A copy of a checkpoint in a folder of its own, which is deleted with it.
pub(super) struct Spare(pub PathBuf);

impl Drop for Spare {
    fn drop(&mut self) {
        self.0.parent().into_iter().for_each(delete);
    }
}

impl Watch {
    pub(super) fn finish(&mut self, exit: Exit) {
        if self.postponed.is_some() {
            self.look(false);
        }
        // The first look may copy, and the second one checks the copy.
        self.look(false);
        self.look(false);
        // After an unclear end, only the size of an earlier checkpoint shows that this one is complete.
        let may_count =
            exit == Exit::Clean || (exit == Exit::AfterSignal && self.progress.knows_size());
        let lacks_part = self.others.misses_member() && !self.progress.is_signalled();
        let may_miss_value = self.progress.may_miss_value();
        if let Some(complete) = self.progress.finish(may_count && !lacks_part) {
            if may_miss_value && complete.place != Place::Start {
                self.outbox.warn("checkpoint-validation", CUT_VALIDATION);
            }
            self.hand_over(complete, true, None);
        }
        if self.progress.is_order_unclear(exit == Exit::Clean) {
            self.outbox.warn("checkpoint-order", UNCLEAR_ORDER);
        }
        if let Some(copy) = self.rival.found.take()
            && !self.progress.is_order_shown(exit == Exit::Clean)
        {
            self.keep(&copy, Path::new(RIVAL));
        }
        self.check_delay(exit);
        for path in self
            .progress
            .further_changes()
            .filter(|_| exit != Exit::Clean)
        {
            eprintln!("the last version of {} may be incomplete", path.display());
        }
        match (self.progress.pending(), &self.last_seen) {
            (Some(path), _) => eprintln!(
                "the last version of {} may be incomplete, so it counts as a file and not as a checkpoint",
                path.display()
            ),
            (None, None) if exit == Exit::Clean => eprintln!(
                "warning: the program wrote nothing that matches checkpoint.files: {}",
                self.patterns[0]
            ),
            (None, _) => {}
        }
    }

    /// Warns if the program's lines may have been delayed, and keeps the checkpoints that may then be the best.
    fn check_delay(&mut self, exit: Exit) {
        let copies = self.delayed.finish();
        let is_done = exit == Exit::Clean && !self.progress.is_signalled();
        if !self.delayed.is_possible(is_done) {
            return;
        }
        let text = match &self.holder {
            Some(Holder::Relay(name)) => format!(
                "the program's output passes through {name:?}. {DELAYED_OUTPUT} remove the pipe"
            ),
            Some(Holder::Buffer(Buffer::Possible(name))) => format!(
                "{name:?} may keep its output in a buffer. {DELAYED_OUTPUT} append the values to the file that BONFIRE_METRICS names \
                 and remove their patterns from metrics. In Python, it is enough to print to the original sys.stdout"
            ),
            _ if self.delayed.is_buffered(is_done) => format!(
                "the program's output seems to wait in a buffer. {DELAYED_OUTPUT} flush each line"
            ),
            Some(Holder::Buffer(Buffer::Unobserved)) => UNOBSERVED_OUTPUT.to_owned(),
            None => return,
        };
        self.outbox.warn("checkpoint-delay", &text);
        for (number, copy) in (1..).zip(copies.iter().rev()) {
            self.keep(&copy.0, &Path::new(RIVAL).join(format!("{number}-before")));
        }
    }

    /// Moves a copy into a folder of the working directory, from where it becomes an artifact.
    fn keep(&mut self, copy: &Path, folder: &Path) {
        let folder = self.work.join(folder);
        let to = folder.join(copy.file_name().unwrap_or_default());
        if let Err(error) = fs::create_dir_all(&folder).and_then(|()| fs::rename(copy, to)) {
            self.log(&error);
        }
    }
}
