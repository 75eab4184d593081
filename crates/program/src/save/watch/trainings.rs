//! The final checkpoints of a program's earlier trainings, such as the models of finished folds.
//! Each later checkpoint has them too, so a lost worker does not take them along, and a restart
//! finds them in their places.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bonfire_runtime::protocol::spool::{Version, versions_below};

use super::pairing::{CheckpointPairing, PairedPosition};
use super::timeline::{DELAY_MAX, SaveTiming, TrainingTimeline};
use crate::folder::{BESIDE, CheckpointOrigin};
use crate::save::checkpoint::link_or_copy;
use crate::save::shards::delete;

#[derive(Default)]
pub(super) struct EarlierTrainings {
    pub finals: BTreeSet<PathBuf>,
    /// The last checkpoint, and the start of its save.
    last: Option<PathBuf>,
    last_start: Duration,
    /// New epochs up to this time are known to belong to the training of the last checkpoint.
    known_until: Duration,
    /// Whether both an old and a new optimiser have made steps for the last checkpoint.
    had_both_optimizers: bool,
}

impl EarlierTrainings {
    pub fn new(restored: Option<&CheckpointOrigin>) -> EarlierTrainings {
        EarlierTrainings {
            finals: restored
                .map(|origin| origin.finals.clone())
                .unwrap_or_default(),
            last: restored.map(|origin| origin.path.clone()),
            ..EarlierTrainings::default()
        }
    }

    /// Returns whether the epochs have begun again, or a new optimiser has trained, since the save
    /// before.
    ///
    /// A script may save before it reports the first epoch, so the save's value counts too. In
    /// doubt, two saves begin the training.
    pub fn add_save(
        &mut self,
        path: &Path,
        save: SaveTiming,
        pair: CheckpointPairing,
        timeline: &TrainingTimeline,
    ) -> bool {
        let since = std::mem::replace(&mut self.last_start, save.start);
        let until = match pair.position {
            PairedPosition::At(value) => value.time.max(save.end),
            PairedPosition::After(_) | PairedPosition::Start => save.end,
        };
        let delay = if save.steps_and_site.is_none() {
            DELAY_MAX
        } else {
            Duration::ZERO
        };
        let has_new_epochs = timeline.trainings.has_any(self.known_until, until + delay);
        self.known_until = if pair.is_assumed { save.start } else { until };
        let old_step = timeline
            .last_step_before(save.start)
            .filter(|time| *time > since);
        let has_new_optimizer = timeline
            .asides
            .has_any(old_step.unwrap_or(since), save.start);
        // A probe within each validation has a new optimiser too. Each checkpoint would then grow
        // by the one before.
        let has_both = has_new_optimizer && old_step.is_some();
        let may_be_probe = std::mem::replace(&mut self.had_both_optimizers, has_both) && has_both;
        let before = self.last.replace(path.to_owned());
        self.finals
            .extend(before.filter(|_| has_new_epochs || (has_new_optimizer && !may_be_probe)));
        self.finals.remove(path);
        has_new_epochs || has_new_optimizer
    }

    /// Completes the copy of a checkpoint that was made before the new training was noticed.
    /// Returns the added files.
    pub fn add_missing(&self, work: &Path, copy: &Path) -> io::Result<Vec<(String, Version)>> {
        let mut added = Vec::new();
        for path in &self.finals {
            let name = Path::new(BESIDE).join(path);
            let to = copy.join(&name);
            if work.join(path).exists() && !to.exists() {
                fs::create_dir_all(to.with_file_name(""))?;
                link_or_copy(&work.join(path), &to, false).inspect_err(|_| delete(&to))?;
                added.extend(
                    versions_below(copy)
                        .into_iter()
                        .filter(|(file, _)| Path::new(file).starts_with(&name)),
                );
            }
        }
        Ok(added)
    }
}
