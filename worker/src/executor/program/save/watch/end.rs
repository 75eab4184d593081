//! After a program's end: hands over its last checkpoint, and says what has stayed uncertain.

use std::io;

use super::{Exit, Place, Watch};
use crate::protocol::spool::RIVAL;

const UNCLEAR_ORDER: &str = "each checkpoint has got the value that was reported after it. That is wrong if the program saves once before it \
trains, and then after each validation; the best weights are then among the trial's files, in possibly-best. To make it certain, print \
the epoch in a line of its own when it begins, or call bonfire.save";

const CUT_VALIDATION: &str = "a program was ended after a checkpoint and before its next value. If it was validating that checkpoint, \
the trial continues without that value. To avoid that, save after the validation";

const LAGGING_OUTPUT: &str = "the program has saved a whole epoch before its first value. If a pipe delays its output, checkpoints have \
the value of an earlier epoch; the best weights may then be among the trial's files, in possibly-best. Remove the pipe, or call bonfire.save";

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
        let has_lagged = self.progress.has_lagged(exit == Exit::Clean, self.is_piped);
        if has_lagged {
            self.outbox.warn("checkpoint-output", LAGGING_OUTPUT);
        }
        let is_doubtful = match self.rival.assumes_lag {
            true => has_lagged,
            false => !self.progress.is_order_shown(exit == Exit::Clean),
        };
        if is_doubtful && let Err(error) = self.keep_rival() {
            self.log(&error);
        }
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

    fn keep_rival(&mut self) -> io::Result<()> {
        let Some(copy) = self.rival.found.take() else {
            return Ok(());
        };
        let folder = self.work.join(RIVAL);
        std::fs::create_dir_all(&folder)?;
        std::fs::rename(&copy, folder.join(copy.file_name().unwrap_or_default()))
    }
}
