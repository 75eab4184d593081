//! The configuration of a worker.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bonfire_domain::model::allocation::{JOB_LABEL, Lifetime};
use bonfire_domain::model::secrets::without_quoted_value;
use bonfire_launch::ports::PortRange;
use bonfire_proto::{Token, TokenError};
use bonfire_runtime::machine::slurm::SlurmJob;
use serde::Deserialize;

use crate::gpus::Gpus;
use crate::launch::Launch;

/// Everything a worker needs to run.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// `host:port`, tried in this order.
    pub coordinators: Vec<String>,
    /// A file with the address of the current coordinator. While the file exists, its address is
    /// used instead of `coordinators`.
    pub address_file: Option<PathBuf>,
    pub token: Token,
    /// The worker's name as users see it. `None`: the host name and four random digits.
    pub name: Option<String>,
    /// The number of slots. `None`: one slot per core.
    pub slots: Option<u16>,
    pub labels: BTreeMap<String, String>,
    /// Whether the worker runs users' programs, besides built-in models.
    pub programs: bool,
    /// Whether programs run under the accounts of their users.
    pub accounts: bool,
    /// Folders that have the same path on users' machines, for `workdir: here`.
    pub shared: Vec<PathBuf>,
    /// The value of the key `token_file`, if the configuration file has that key.
    pub token_file: Option<PathBuf>,
    pub gpus: Gpus,
    /// Address for connections of other workers; `None`: found automatically.
    pub address: Option<String>,
    /// Ports for connections of other workers; `None`: any.
    pub ports: Option<PortRange>,
    /// The folder for cached blobs and temporary files. Each worker needs its own folder.
    pub data_dir: PathBuf,
    /// Maximum size of the cache.
    pub cache_bytes_max: u64,
    /// Maximum size of the metrics and log lines that the coordinator has not stored yet. At this
    /// limit, executors have to wait.
    pub report_bytes_max: u64,
    pub heartbeat: Duration,
    /// A worker that was told to shut down stops waiting if saving and reporting have made no
    /// progress for this long.
    pub drain_max: Duration,
    /// The worker exits after this time without work or without a coordinator. `None`: the worker
    /// waits forever.
    pub idle: Option<Duration>,
    /// When the batch job that runs this worker ends. The worker hands over its trials before then.
    pub job_end: Option<Instant>,
    pub check: CheckConfig,
    pub executor: ExecutorConfig,
}

/// The operator's health check of the machine. While the check fails, the worker takes no trials.
#[derive(Clone, Debug)]
pub struct CheckConfig {
    /// The command for `/bin/sh`. `None`: there is no check.
    pub command: Option<String>,
    /// The time from the end of one check to the start of the next.
    pub interval: Duration,
    /// A check that takes longer has failed.
    pub time_max: Duration,
}

impl CheckConfig {
    /// Applies the flags `--check`, `--check-every` and `--check-timeout`.
    ///
    /// # Errors
    /// A time is too short, or is given without a check command.
    pub fn apply(
        &mut self,
        command: Option<&str>,
        times: [Option<Duration>; 2],
    ) -> Result<(), String> {
        self.command = command.map(str::to_owned).or(self.command.take());
        let settings = [
            ("--check-every", &mut self.interval),
            ("--check-timeout", &mut self.time_max),
        ];
        for ((flag, setting), time) in settings.into_iter().zip(times) {
            match time {
                Some(_) if self.command.is_none() => {
                    return Err(format!("{flag} needs --check COMMAND"));
                }
                Some(time) if time < Duration::from_secs(1) => {
                    return Err(format!("{flag} must be at least 1s"));
                }
                time => override_default(setting, time),
            }
        }
        Ok(())
    }
}

/// Limits of executor processes.
#[derive(Clone, Debug)]
pub struct ExecutorConfig {
    /// Command that starts an executor; `None`: the hidden subcommand of this binary.
    pub launch: Option<Launch>,
    /// Added to an executor's niceness.
    pub nice: i32,
    /// Number of attempts after which a process is replaced.
    pub trials_max: u32,
    /// A process that has more resident memory after an attempt is replaced.
    pub resident_bytes_max: u64,
    /// Cores that this worker's slots share; `None`: all of the machine's.
    pub cores: Option<usize>,
}

/// Longest allowed interval between heartbeats. Three heartbeats must fit into the ten seconds of
/// silence after which a worker counts as lost.
const HEARTBEAT_MAX: Duration = Duration::from_secs(3);

/// Why a configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("worker configuration: {}", without_quoted_value(.0))]
    Toml(#[from] toml::de::Error),
    #[error("worker configuration: {key}: {problem}")]
    Value { key: &'static str, problem: String },
    #[error(transparent)]
    Token(#[from] TokenError),
}

/// Values from the command line. Each replaces a key that the configuration file otherwise needs.
#[derive(Default)]
pub struct Flags {
    pub coordinators: Vec<String>,
    pub token: Option<Token>,
    pub data_dir: Option<PathBuf>,
}

/// The content of the file. All keys are optional.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct RawConfig {
    coordinators: Vec<String>,
    token_file: Option<PathBuf>,
    name: Option<String>,
    slots: Option<RawSlots>,
    labels: BTreeMap<String, String>,
    programs: Option<bool>,
    accounts: bool,
    shared: Vec<PathBuf>,
    gpus: Option<RawGpus>,
    address: Option<String>,
    ports: Option<String>,
    data_dir: Option<PathBuf>,
    cache_bytes_max: Option<u64>,
    report_bytes_max: Option<u64>,
    heartbeat_ms: Option<u64>,
    drain_ms_max: Option<u64>,
    check: Option<String>,
    check_every_ms: Option<u64>,
    check_timeout_ms: Option<u64>,
    executor: RawExecutor,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum RawSlots {
    Count(u16),
    Text(String),
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum RawGpus {
    List(Vec<String>),
    Text(String),
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct RawExecutor {
    nice: Option<i32>,
    trials_max: Option<u32>,
    resident_bytes_max: Option<u64>,
}

impl WorkerConfig {
    /// A configuration in which all other settings have their defaults.
    pub fn new(coordinators: Vec<String>, token: Token, data_dir: PathBuf) -> WorkerConfig {
        WorkerConfig {
            coordinators,
            address_file: None,
            token,
            name: None,
            slots: None,
            labels: BTreeMap::new(),
            programs: true,
            accounts: false,
            shared: Vec::new(),
            token_file: None,
            gpus: Gpus::Auto,
            address: None,
            ports: None,
            data_dir,
            cache_bytes_max: 20 << 30,
            report_bytes_max: 64 << 20,
            heartbeat: Duration::from_secs(2),
            drain_max: Duration::from_secs(120),
            idle: None,
            job_end: None,
            check: CheckConfig {
                command: None,
                interval: Duration::from_secs(300),
                time_max: Duration::from_secs(60),
            },
            executor: ExecutorConfig {
                launch: None,
                nice: 10,
                trials_max: 1_000,
                resident_bytes_max: 2 << 30,
                cores: None,
            },
        }
    }

    /// If this process is part of a Slurm job, labels the worker with the job's id and finds out
    /// when the job ends.
    pub async fn detect_job(&mut self) {
        if let Some(job) = SlurmJob::current() {
            let remaining = job.time_left().await;
            self.job_end = remaining.and_then(|remaining| Instant::now().checked_add(remaining));
            self.labels.entry(JOB_LABEL.to_owned()).or_insert(job.id);
        }
    }

    /// The lifetime of a worker that starts now.
    pub(crate) fn lifetime(&self) -> Lifetime {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let remaining = self
            .job_end
            .map(|end| end.saturating_duration_since(Instant::now()));
        Lifetime::new(self.idle.map(ms), remaining.map(ms), ms(self.drain_max))
    }

    /// Parses a configuration file. Relative paths are relative to `base`, the folder of the file.
    ///
    /// # Errors
    /// [`ConfigError`] with the key or the position.
    pub fn from_toml(text: &str, base: &Path, flags: Flags) -> Result<WorkerConfig, ConfigError> {
        let raw: RawConfig = toml::from_str(text)?;
        let token = match (flags.token, &raw.token_file) {
            (Some(token), _) => token,
            (None, Some(file)) => Token::read(&base.join(file))?,
            (None, None) => return Err(invalid("token_file", "is missing")),
        };
        let data_dir = flags.data_dir.or(raw.data_dir.map(|dir| base.join(dir)));
        let data_dir = data_dir.ok_or_else(|| invalid("data_dir", "is missing"))?;
        let coordinators = if flags.coordinators.is_empty() {
            raw.coordinators
        } else {
            flags.coordinators
        };
        if coordinators.is_empty() {
            return Err(invalid("coordinators", "must have at least one address"));
        }

        let mut config = WorkerConfig::new(coordinators, token, data_dir);
        config.name = raw.name;
        config.accounts = raw.accounts;
        config.shared = raw.shared;
        config.token_file = raw.token_file.map(|file| base.join(file));
        config.labels = raw.labels;
        config.address = raw.address;
        let ports = raw.ports.map(|text| text.parse::<PortRange>());
        config.ports = ports.transpose().map_err(|e| invalid("ports", &e))?;
        override_default(&mut config.programs, raw.programs);

        config.gpus = match raw.gpus {
            None => Gpus::Auto,
            Some(RawGpus::Text(text)) if text == "auto" => Gpus::Auto,
            Some(RawGpus::List(names)) => Gpus::These(names),
            Some(_) => {
                return Err(invalid(
                    "gpus",
                    "must be \"auto\" or a list such as [\"0\", \"1\"]",
                ));
            }
        };

        config.slots = match raw.slots {
            None => None,
            Some(RawSlots::Text(text)) if text == "auto" => None,
            Some(RawSlots::Count(count)) if count > 0 => Some(count),
            Some(_) => return Err(invalid("slots", "must be \"auto\" or at least 1")),
        };

        override_default(&mut config.cache_bytes_max, raw.cache_bytes_max);
        override_default(&mut config.report_bytes_max, raw.report_bytes_max);
        override_default(
            &mut config.heartbeat,
            raw.heartbeat_ms.map(Duration::from_millis),
        );
        override_default(
            &mut config.drain_max,
            raw.drain_ms_max.map(Duration::from_millis),
        );

        if raw
            .check
            .as_ref()
            .is_some_and(|command| command.trim().is_empty())
        {
            return Err(invalid("check", "must be a command"));
        }

        let check = &mut config.check;
        check.command = raw.check;
        set_check_time(&mut check.interval, "check_every_ms", raw.check_every_ms)?;
        set_check_time(
            &mut check.time_max,
            "check_timeout_ms",
            raw.check_timeout_ms,
        )?;

        override_default(&mut config.executor.nice, raw.executor.nice);
        override_default(&mut config.executor.trials_max, raw.executor.trials_max);
        override_default(
            &mut config.executor.resident_bytes_max,
            raw.executor.resident_bytes_max,
        );

        if config.heartbeat < Duration::from_millis(100) {
            return Err(invalid("heartbeat_ms", "must be at least 100"));
        }
        if config.heartbeat > HEARTBEAT_MAX {
            return Err(invalid("heartbeat_ms", "must be at most 3000"));
        }
        if !(0..=19).contains(&config.executor.nice) {
            return Err(invalid("executor.nice", "must be from 0 to 19"));
        }
        if config.executor.trials_max == 0 {
            return Err(invalid("executor.trials_max", "must be at least 1"));
        }

        Ok(config)
    }
}

/// Replaces a default by the value from the file, if there is one.
fn override_default<T>(setting: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *setting = value;
    }
}

/// Replaces a default time of the health check by the value of `key`, if the file has that key.
fn set_check_time(
    setting: &mut Duration,
    key: &'static str,
    ms: Option<u64>,
) -> Result<(), ConfigError> {
    if ms.is_some_and(|ms| ms < 1_000) {
        return Err(invalid(key, "must be at least 1000"));
    }
    override_default(setting, ms.map(Duration::from_millis));
    Ok(())
}

fn invalid(key: &'static str, problem: &str) -> ConfigError {
    ConfigError::Value {
        key,
        problem: problem.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// `expected`: the slots, or a part of the error.
    #[track_caller]
    fn check(extra: &str, expected: Result<Option<u16>, &str>) {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("token"), "ab".repeat(32)).unwrap();
        let text =
            format!("token_file = \"token\"\ndata_dir = \"d\"\ncoordinators = [\"a:1\"]\n{extra}");
        match (
            WorkerConfig::from_toml(&text, dir.path(), Flags::default()),
            expected,
        ) {
            (Ok(config), Ok(slots)) => {
                assert_eq!(config.slots, slots);
                assert_eq!(config.data_dir, dir.path().join("d"));
            }
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (found, expected) => panic!("{found:?}, expected {expected:?}"),
        }
    }

    #[test]
    fn invalid_settings_are_errors_with_their_key() {
        check("", Ok(None));
        check("slots = \"auto\"", Ok(None));
        check("slots = 4", Ok(Some(4)));
        check("slots = 0", Err("slots"));
        check("slots = \"many\"", Err("slots"));
        check("gpus = [\"0\"]", Ok(None));
        check("gpus = \"all\"", Err("gpus"));
        check("ports = \"7500-7599\"", Ok(None));
        check("ports = \"7599-7500\"", Err("ports: write FIRST-LAST"));
        check("slotz = 4", Err("slotz"));
        check("check = \"true\"\ncheck_every_ms = 1000", Ok(None));
        check("check = \" \"", Err("check: must be a command"));
        check("check_timeout_ms = 60", Err("check_timeout_ms"));
        check("heartbeat_ms = 5", Err("heartbeat_ms"));
        check("heartbeat_ms = 20000", Err("heartbeat_ms"));
        check("[executor]\nnice = -5", Err("executor.nice"));
        check("[executor]\ntrials_max = 0", Err("executor.trials_max"));
    }

    #[test]
    fn flags_take_the_place_of_required_keys() {
        let flags = Flags {
            coordinators: vec!["a:1".to_owned()],
            token: Some(Token::parse(&"ab".repeat(32)).unwrap()),
            data_dir: Some("d".into()),
        };
        let config = WorkerConfig::from_toml("slots = 4", Path::new("etc"), flags).unwrap();
        assert_eq!((config.slots, &*config.data_dir), (Some(4), Path::new("d")));
        assert_eq!(config.coordinators, ["a:1"]);
    }

    #[test]
    fn example_file_has_the_defaults_and_explains_every_key() {
        let text = include_str!("../../configs/worker.toml");
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("token"), "ab".repeat(32)).unwrap();
        let read = WorkerConfig::from_toml(text, dir.path(), Flags::default()).unwrap();
        let example = format!("{read:?}");
        let defaults = WorkerConfig {
            token_file: read.token_file,
            ..WorkerConfig::new(read.coordinators, read.token, read.data_dir)
        };
        assert_eq!(example, format!("{defaults:?}"));

        for key in [
            "name",
            "slots",
            "labels",
            "programs",
            "gpus",
            "address",
            "ports",
            "cache_bytes_max",
            "report_bytes_max",
            "heartbeat_ms",
            "drain_ms_max",
            "check_every_ms",
            "check_timeout_ms",
        ] {
            assert!(text.contains(key), "{key} is not explained");
        }
    }
}
