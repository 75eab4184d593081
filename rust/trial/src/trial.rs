//! What the worker tells a program, in environment variables and in the file `BONFIRE_PARAMS`.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::{Duration, Instant};
use std::{env, fs, process, thread};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::schedule::CheckpointSchedule;
use crate::{Error, Result, survey};

/// The default of `train.seed`, so that a run by hand equals a trial.
const DEFAULT_SEED: u64 = 17;
/// A stop request reaches all workers of a trial within this time.
const STOP_REQUEST_WAIT_MAX: Duration = Duration::from_secs(60);
const STOP_REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// This process as a part of a trial. By hand, the process is the only worker, prints the metrics,
/// saves nothing and is never stopped.
///
/// ```no_run
/// let trial = bonfire_trial::Trial::current()?;
/// println!("worker {} of {}", trial.rank() + 1, trial.workers());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Trial {
    rank: usize,
    workers: usize,
    virtual_shards: usize,
    seed: u64,
    /// In epochs, or with `by_steps` in steps.
    planned_length: Option<usize>,
    by_steps: bool,
    resume: Option<PathBuf>,
    /// `SWEEP/NUMBER`.
    pub(crate) label: Option<String>,
    /// Whether the working directory is the user's own folder.
    pub(crate) is_in_place: bool,
    stop_file: Option<PathBuf>,
    has_sigterm: OnceLock<Arc<AtomicBool>>,
    pub(crate) metrics_file: Option<PathBuf>,
    pub(crate) saves_folder: Option<PathBuf>,
    pub(crate) schedule: Mutex<CheckpointSchedule>,
    /// See [`Trial::note_followed`].
    pub(crate) followed: Mutex<BTreeSet<&'static str>>,
}

/// The settings of the training in the file `BONFIRE_PARAMS`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TrialPlan {
    epochs: Option<usize>,
    /// Without `epochs`: the epoch up to which a user has continued the trial.
    until_epoch: Option<usize>,
    /// Whether `epochs` counts steps.
    by_steps: bool,
    virtual_shards: Option<NonZeroUsize>,
    saves: CheckpointSchedule,
    trial: Option<String>,
    in_place: bool,
    parameters: Value,
    /// This and `parent` are only in the output of `bonfire trial show`, with which a trial is
    /// repeated by hand.
    spec: Value,
    parent: Value,
}

impl TrialPlan {
    fn seed(&self) -> u64 {
        let seeds = [&self.parameters["seed"], &self.spec["train"]["seed"]];
        seeds
            .into_iter()
            .find_map(Value::as_u64)
            .unwrap_or(DEFAULT_SEED)
    }

    fn virtual_shards(&self) -> Option<NonZeroUsize> {
        let workers = &self.spec["resources"]["workers"];
        let counts = [
            &self.spec["train"]["virtual_shards"],
            &workers["max"],
            workers,
        ];
        self.virtual_shards
            .or_else(|| NonZeroUsize::new(counts.into_iter().find_map(Value::as_u64)? as usize))
    }
}

impl Trial {
    /// Reads the environment at the first call. Fails if a variable is invalid.
    ///
    /// ```no_run
    /// let trial = bonfire_trial::Trial::current()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn current() -> Result<&'static Trial> {
        static CURRENT: LazyLock<Result<Trial>> = LazyLock::new(Trial::read);
        CURRENT.as_ref().map_err(Error::clone)
    }

    fn read() -> Result<Trial> {
        // The worker warns if nobody opens the file with the parameters, and offers a copy to
        // programs that only need the rest.
        let plan_file = path_from_env("BONFIRE_PARAMS").map(|file| {
            let copy = file.with_extension("copy");
            if copy.exists() { copy } else { file }
        });
        let plan: TrialPlan = read_json(plan_file)?;
        let metrics_file = path_from_env("BONFIRE_METRICS");
        // By hand, these variables may belong to another launcher.
        let (rank, workers) = match metrics_file {
            Some(_) => (number_from_env("RANK")?, number_from_env("WORLD_SIZE")?),
            None => (None, None),
        };

        // Under `bonfire init`, the program behaves as in a trial.
        let metrics_file = metrics_file.or_else(|| Some(survey::folder()?.join("metrics")));
        let workers = workers.map_or(1, NonZeroUsize::get);
        let virtual_shards = number_from_env("BONFIRE_VIRTUAL_SHARDS")?.or(plan.virtual_shards());
        let resume = path_from_env("BONFIRE_RESUME");
        if !plan.parent.is_null() && resume.is_none() {
            eprintln!(
                "warning: BONFIRE_PARAMS describes a fork, which has begun with its parent's weights: export that checkpoint, and name it in BONFIRE_RESUME"
            );
        }

        Ok(Trial {
            rank: rank.unwrap_or(0),
            workers,
            virtual_shards: virtual_shards.map_or(workers, NonZeroUsize::get),
            seed: number_from_env("BONFIRE_SEED")?.unwrap_or(plan.seed()),
            planned_length: plan.epochs.or(plan.until_epoch),
            by_steps: plan.by_steps,
            resume,
            label: plan.trial,
            is_in_place: plan.in_place,
            stop_file: path_from_env("BONFIRE_STOP"),
            has_sigterm: OnceLock::new(),
            metrics_file,
            saves_folder: path_from_env("BONFIRE_SAVES"),
            schedule: Mutex::new(plan.saves),
            followed: Mutex::default(),
        })
    }

    /// Whether the program was started without bonfire.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let shows_progress_bar = trial.is_by_hand();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn is_by_hand(&self) -> bool {
        self.metrics_file.is_none()
    }

    /// Only for `bonfire-burn`: the name of the trial.
    #[doc(hidden)]
    pub fn label(&self) -> Option<&str> {
        self.label.as_deref()
    }

    /// The number of this worker, from 0. Only the metrics and checkpoints of worker 0 count.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let validates = trial.rank() == 0;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn rank(&self) -> usize {
        self.rank
    }

    /// The number of processes that train together. The number may change when the trial continues.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// assert!(trial.rank() < trial.workers());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn workers(&self) -> usize {
        self.workers
    }

    /// The number of parts of each batch: `train.virtual_shards`, or by hand
    /// `BONFIRE_VIRTUAL_SHARDS`.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let rows_per_pass = 64 / trial.virtual_shards();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn virtual_shards(&self) -> usize {
        self.virtual_shards
    }

    /// The parameter `seed` or else `train.seed`; by hand `BONFIRE_SEED`. The default is 17.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let seed_of_weights: u64 = trial.seed();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The epochs of a whole training, if the spec plans them or a user has given `--epochs`.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let epochs = trial.epochs().unwrap_or(10);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn epochs(&self) -> Option<usize> {
        if self.by_steps {
            None
        } else {
            self.planned_length
        }
    }

    /// Only for `bonfire-burn`: the planned length of a loop in which each step counts as an epoch.
    #[doc(hidden)]
    pub fn planned_steps(&self) -> Option<usize> {
        self.planned_length
    }

    /// The folder that [`Trial::save`] has filled, if the trial continues. By hand,
    /// `BONFIRE_RESUME` may name an exported checkpoint.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// if let Some(folder) = trial.resume() {
    ///     let weights = std::fs::read(folder.join("weights"))?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn resume(&self) -> Option<&Path> {
        self.resume.as_deref()
    }

    /// Whether to save and call [`Trial::exit_stopped`]. Several workers must agree on that with
    /// `Group::any`.
    ///
    /// In a trial, SIGTERM no longer ends the process after the first call, so call this after each
    /// step.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// while !trial.should_stop() {
    ///     // train a step
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn should_stop(&self) -> bool {
        let catch_sigterm = || {
            let flag = Arc::default();
            // If this fails, SIGTERM ends the process, and the trial continues from its last
            // checkpoint.
            let _ = signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&flag));
            flag
        };
        self.stop_file.is_some()
            && (self
                .has_sigterm
                .get_or_init(catch_sigterm)
                .load(Ordering::Relaxed)
                || self.is_stop_requested())
    }

    /// Ends a process that has saved because of [`Trial::should_stop`]. Unlike a return from
    /// `main`, this never counts as a completed trial.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// if trial.should_stop() {
    ///     // save, and then:
    ///     trial.exit_stopped();
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn exit_stopped(&self) -> ! {
        // Another worker may have got the stop request first. Until the request arrives here, exit
        // code 0 would mean a complete training.
        if self.wait_for_stop_request(STOP_REQUEST_WAIT_MAX) {
            process::exit(0);
        }
        eprintln!("stopped by a SIGTERM that did not come from bonfire");
        process::exit(1)
    }

    /// Returns whether the worker has told this process to stop.
    pub(crate) fn wait_for_stop_request(&self, time_max: Duration) -> bool {
        let deadline = Instant::now() + time_max;
        while self.stop_file.is_some() && !self.is_stop_requested() && Instant::now() < deadline {
            thread::sleep(STOP_REQUEST_POLL_INTERVAL);
        }
        self.is_stop_requested()
    }

    pub(crate) fn is_stop_requested(&self) -> bool {
        self.stop_file.as_ref().is_some_and(|file| file.exists())
    }
}

pub(crate) fn path_from_env(variable: &str) -> Option<PathBuf> {
    env::var_os(variable)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

fn number_from_env<N: FromStr<Err: std::error::Error>>(variable: &str) -> Result<Option<N>> {
    let text = env::var(variable).ok().filter(|text| !text.is_empty());
    let parse = |text: String| {
        text.parse()
            .map_err(|e| Error::cannot("read", format!("the number in {variable}={text}"), e))
    };
    text.map(parse).transpose()
}

pub(crate) fn read_json<T: DeserializeOwned + Default>(file: Option<PathBuf>) -> Result<T> {
    let Some(file) = file else {
        return Ok(T::default());
    };
    let text = fs::read_to_string(&file).map_err(|e| Error::cannot("read", file.display(), e))?;
    serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|e| Error::cannot("read", file.display(), e))
}
