//! Metrics, warnings and checkpoints: lines in the file that the worker reads.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};

use crate::parameters::check_parameters;
use crate::{Error, Result, Trial, survey};

/// These keys of a line are not metrics.
const RESERVED_KEYS: [&str; 5] = ["epoch", "step", "checkpoint", "shard", "bonfire"];

/// How far the training is. A value belongs to the checkpoint with the same step.
///
/// ```no_run
/// let in_the_third_epoch = bonfire_trial::Position { epoch: 2.5, step: 250 };
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Position {
    /// Finished epochs, with a fraction within an epoch.
    pub epoch: f64,
    /// Finished steps since the beginning of the training.
    pub step: u64,
}

impl Trial {
    /// Reports metrics, or by hand prints them. Does nothing on further workers.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let at = bonfire_trial::Position { epoch: 1.0, step: 100 };
    /// trial.log(at, [("valid.loss", 0.21), ("valid.accuracy", 0.93)])?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn log<N: AsRef<str>>(
        &self,
        at: Position,
        metrics: impl IntoIterator<Item = (N, f64)>,
    ) -> Result<()> {
        check_parameters()?;
        let mut line = json!({ "epoch": at.epoch, "step": at.step });
        let mut shown = format!("epoch {}  step {}", at.epoch, at.step);
        for (name, value) in metrics {
            let name = name.as_ref();
            if RESERVED_KEYS.contains(&name) {
                return Err(Error::new(format!(
                    "a metric cannot have the name {name}: choose another one"
                )));
            }
            lock(&self.schedule).add_value(at, name, value);
            survey::note_metric(name, value, at.step);
            // As a number, NaN would become null, and the worker would not see that the training
            // has diverged.
            line[name] = if value.is_finite() {
                json!(value)
            } else {
                json!("NaN")
            };
            shown += &format!("  {name} {}", value as f32);
        }
        if self.is_by_hand() {
            println!("{shown}");
        }
        self.append(&line)
    }

    /// Adds a warning to the sweep, which shows one warning for each topic. By hand, prints the
    /// warning.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// trial.warn("few-rows", "the class cat has only 3 rows")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn warn(&self, topic: &str, text: &str) -> Result<()> {
        if self.is_by_hand() {
            eprintln!("warning: {text}");
        }
        self.append(&json!({ "bonfire": { "warning": [topic, text] } }))
    }

    /// Whether `checkpoint.every` asks for a checkpoint here; by default after each epoch. Also
    /// true at a rung of the scheduler, and after the best value so far, so call [`Trial::log`]
    /// first. Save at the end and before a stop in any case. Only the answer on the first worker
    /// counts.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let at = bonfire_trial::Position { epoch: 1.0, step: 100 };
    /// if trial.should_save(at) {
    ///     trial.save(at, |folder| Ok(std::fs::write(folder.join("weights"), [1, 2, 3])?))?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn should_save(&self, at: Position) -> bool {
        self.note_followed("checkpoint.every");
        lock(&self.schedule).is_due(at)
    }

    /// Only for `bonfire-burn`: [`Trial::should_save`] for a loop in which each step counts as an
    /// epoch. `unsaved_for`: the time since the last checkpoint.
    #[doc(hidden)]
    pub fn should_save_step(&self, at: Position, unsaved_for: Duration) -> bool {
        self.note_followed("checkpoint.every");
        // `bonfire init` and the rehearsal cannot wait minutes for a checkpoint to restart from.
        (survey::is_watched() && at.step.is_power_of_two())
            || lock(&self.schedule).is_due_without_epochs(at, unsaved_for)
    }

    /// Only for `bonfire-burn`: gives `bonfire init` and the rehearsal a checksum of the weights,
    /// with which they compare a restarted run. `checksum` is only called for these two.
    #[doc(hidden)]
    pub fn note_weights(&self, at: Position, checksum: impl FnOnce() -> u64) {
        if self.rank() == 0 && survey::is_watched() {
            survey::note_checksum(at, checksum());
        }
    }

    /// Lets `write` fill an empty folder, which the worker then uploads in the background. Only the
    /// first checkpoint of a step counts. Does nothing by hand, or on further workers.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let at = bonfire_trial::Position { epoch: 1.0, step: 100 };
    /// trial.save(at, |folder| Ok(std::fs::write(folder.join("weights"), [1, 2, 3])?))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn save(
        &self,
        at: Position,
        write: impl FnOnce(&Path) -> std::result::Result<(), Box<dyn std::error::Error>>,
    ) -> Result<()> {
        static SAVES: AtomicU64 = AtomicU64::new(1);
        survey::note_checkpoint();
        let Some(saves) = self.saves_folder.as_ref().filter(|_| self.rank() == 0) else {
            return Ok(());
        };
        let number = SAVES.fetch_add(1, Ordering::Relaxed);
        let folder = saves.join(format!("{}-{number}/checkpoint", process::id()));
        let written = fs::create_dir_all(&folder)
            .map_err(Box::from)
            .and_then(|()| write(&folder));
        written.map_err(|e| Error::cannot("save the checkpoint of step", at.step, e))?;
        self.append(
            &json!({ "epoch": at.epoch, "step": at.step, "checkpoint": folder.to_string_lossy() }),
        )?;
        survey::pause_after_save(number);
        Ok(())
    }

    /// Only for `bonfire-burn`: tells the worker that a fork trains with its new learning rate.
    #[doc(hidden)]
    pub fn confirm_learning_rate(&self) -> Result<()> {
        self.append(&json!({ "bonfire": { "optimizer": true } }))
    }

    /// The worker warns of settings in the spec that the program does not follow.
    pub(crate) fn note_followed(&self, setting: &'static str) {
        if lock(&self.followed).insert(setting) {
            // At worst, the sweep gets a needless warning.
            let _ = self.append(&json!({ "bonfire": { "follows": setting } }));
        }
    }

    pub(crate) fn append(&self, line: &Value) -> Result<()> {
        let Some(path) = self.metrics_file.as_ref().filter(|_| self.rank() == 0) else {
            return Ok(());
        };
        let file = File::options().append(true).create(true).open(path);
        // One write, so that lines of several threads do not mix.
        let written = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
        written.map_err(|e| Error::cannot("write", path.display(), e))
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
