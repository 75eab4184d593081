//! The configuration of a coordinator, and its file.

pub(crate) mod data_dir;
pub(crate) mod error;
pub(crate) mod mlflow;
pub(crate) mod pools;
pub(crate) mod store;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_domain::LeaderConfig;
use bonfire_domain::model::secrets::without_quoted_value;
use bonfire_domain::model::worker_timeouts::WorkerTimeouts;
use bonfire_domain::spec::Notify;
use bonfire_proto::{Token, address};
use rustls::pki_types::ServerName;
use serde::Deserialize;

use pools::{PoolConfig, RawPool, check_pools};
use store::parse_store_address;

/// The default port for workers and clients.
pub const PORT: u16 = address::PORT;
/// The minimum of `limits.worker_timeout_seconds`. Workers send a heartbeat every two seconds.
pub const WORKER_TIMEOUT_SECONDS_MIN: u64 = 5;
/// Maximum number of `certificate_names`.
const CERTIFICATE_NAMES_MAX: usize = 100;

/// The configuration of a coordinator. [`CoordinatorConfig::new`] sets default limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoordinatorConfig {
    /// The data directory. Created if it does not exist.
    pub data: PathBuf,
    /// The object store for blobs, such as `s3://bucket/fleet`. The default is the store that the
    /// data directory used before, if any.
    pub store: Option<String>,
    /// The folders, and the prefixes of buckets, from which datasets may be read without an import.
    pub in_place: Vec<String>,
    /// The address to listen on. Port 0 chooses a free port.
    pub listen: SocketAddr,
    /// Do not encrypt connections from other machines, although the token is then sent in plain
    /// text.
    pub insecure: bool,
    /// Encrypt connections even if the coordinator only listens on this machine.
    pub encrypt: bool,
    /// Files with a certificate chain and its key, for browsers and other programs. By default,
    /// such programs also get a certificate of the fleet's own authority.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// Further host names and IP addresses for which the certificate of the fleet's own authority
    /// is valid.
    pub certificate_names: Vec<String>,
    /// The workers ran in the same process as the previous coordinator and have ended with it, so
    /// this coordinator does not wait for them.
    pub workers_gone: bool,
    /// The workers that ended with the previous coordinator and left no process behind. Their jobs
    /// that run in place may start again.
    pub ended_workers: Vec<bonfire_domain::WorkerId>,
    /// The coordinator runs inside a CLI command that has opened the data directory itself.
    ///
    /// The deadlines of external trials then also pass while no coordinator runs, because their
    /// clients can open the directory and report at any time.
    pub for_command: bool,
    /// The CLI command that runs this coordinator (`for_command`) changes nothing. So the
    /// coordinator does not claim the object store, which may belong to the original of a copied
    /// data directory.
    pub only_reads: bool,
    /// Addresses of all coordinators, including this one. Empty if there is only one.
    pub join: Vec<String>,
    /// Start a new group from this data directory, without the previous coordinators.
    pub anew: bool,
    /// The fleet's token. Only needed for a new data directory that joins other coordinators.
    pub token: Option<Token>,
    /// Where to report that workers and GPUs are taken out of service.
    pub notify: Notify,
    /// The address of the MLflow server to which the leader sends sweeps.
    pub mlflow: Option<String>,
    pub limits: Limits,
    pub queue: QueueConfig,
    /// The pools from which the leader requests workers.
    pub pools: Vec<PoolConfig>,
}

/// How waiting trials get slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct QueueConfig {
    /// Whether to preempt a trial for another that is ahead of it in the queue. This happens right
    /// after the trial has saved a checkpoint.
    pub interrupt: bool,
    /// A job counts as short if it runs for less than this time.
    pub short_ms: NonZeroU64,
}

impl Default for QueueConfig {
    fn default() -> QueueConfig {
        let leader = LeaderConfig::default();
        QueueConfig {
            interrupt: leader.allows_fair_share_preemption,
            short_ms: NonZeroU64::new(leader.short_ms).unwrap_or(NonZeroU64::MIN),
        }
    }
}

/// Limits on sizes, numbers and times.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Maximum number of open connections. Further connections are refused. A worker has two
    /// connections, and more while it transfers files.
    pub connections_max: usize,
    /// Maximum number of open streams on one connection.
    pub streams_max: u32,
    /// Maximum size of a blob.
    pub blob_bytes_max: u64,
    /// Maximum total size of the stored outputs of one attempt of a program, unless its spec has
    /// `keep`. The remaining outputs stay on the worker.
    pub output_bytes_max: u64,
    /// The `limits.time` of specs that set none.
    pub trial_seconds_default: Option<std::num::NonZeroU32>,
    /// The highest `limits.time` that a spec may set.
    pub trial_seconds_max: Option<std::num::NonZeroU32>,
    /// An interactive job ends after this time with idle GPUs and no input.
    pub interactive_idle_seconds: Option<std::num::NonZeroU32>,
    /// How long workers keep outputs that could not be stored. `None`: for ever.
    pub output_keep_seconds: Option<u64>,
    /// Age after which uploaded blobs are deleted if nothing uses them.
    pub blob_orphan_seconds: u64,
    /// How long the object store keeps the files that a backup refers to.
    pub backup_keep_seconds: u64,
    /// A journal of metrics is turned into a segment when it reaches this size.
    pub journal_bytes_max: u64,
    /// Time for a new connection to send its first bytes.
    pub first_bytes_ms: u64,
    /// A connection that is silent for this long gets a ping, and is closed if there is no answer
    /// in the same time.
    pub ping_ms: u64,
    /// A worker that is silent for this long is lost, and its trials start elsewhere.
    pub worker_timeout_seconds: Option<u64>,
    /// Maximum time until a gRPC call is answered or, for a stream, until it is open. HTTP requests
    /// have no such limit.
    pub call_seconds_max: u64,
    /// Time for open calls to finish at shutdown.
    pub drain_ms: u64,
    /// Maximum number of orders that wait to be sent to a worker. Further orders are dropped, and
    /// sent again after the worker's next heartbeat.
    pub orders_max: usize,
    /// A snapshot is taken when the log entries since the last snapshot have this total size.
    pub snapshot_log_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections_max: 32_768,
            streams_max: 512,
            blob_bytes_max: 64 << 30,
            output_bytes_max: 100_000_000_000,
            trial_seconds_default: None,
            trial_seconds_max: None,
            interactive_idle_seconds: None,
            output_keep_seconds: None,
            blob_orphan_seconds: 3_600,
            backup_keep_seconds: 7 * 24 * 3_600,
            journal_bytes_max: 8 << 20,
            first_bytes_ms: 5_000,
            ping_ms: 5_000,
            worker_timeout_seconds: None,
            call_seconds_max: 60,
            drain_ms: 1_000,
            orders_max: 1_024,
            snapshot_log_bytes: 16 << 20,
        }
    }
}

impl Limits {
    fn check_minimums(&self) -> Result<(), ConfigError> {
        let minimums = [
            ("connections_max", self.connections_max as u64, 1),
            ("streams_max", u64::from(self.streams_max), 8),
            ("blob_bytes_max", self.blob_bytes_max, 1 << 20),
            ("journal_bytes_max", self.journal_bytes_max, 4 << 10),
            ("first_bytes_ms", self.first_bytes_ms, 1),
            ("ping_ms", self.ping_ms, 10),
            (
                "worker_timeout_seconds",
                self.worker_timeout_seconds.unwrap_or(u64::MAX),
                WORKER_TIMEOUT_SECONDS_MIN,
            ),
            ("call_seconds_max", self.call_seconds_max, 1),
            ("orders_max", self.orders_max as u64, 1),
            ("snapshot_log_bytes", self.snapshot_log_bytes, 4 << 10),
        ];
        for (field, found, least) in minimums {
            if found < least {
                return Err(ConfigError::TooSmall {
                    field,
                    least,
                    found,
                });
            }
        }
        Ok(())
    }

    pub(crate) fn first_bytes(&self) -> Duration {
        Duration::from_millis(self.first_bytes_ms)
    }

    pub(crate) fn ping(&self) -> Duration {
        Duration::from_millis(self.ping_ms)
    }

    pub(crate) fn drain(&self) -> Duration {
        Duration::from_millis(self.drain_ms)
    }

    pub(crate) fn call(&self) -> Duration {
        Duration::from_secs(self.call_seconds_max)
    }

    pub(crate) fn orphan_age(&self) -> Duration {
        Duration::from_secs(self.blob_orphan_seconds)
    }
}

/// An error in the configuration file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("configuration: {}", without_quoted_value(.0))]
    Toml(#[from] toml::de::Error),
    #[error("configuration: set both certificate and certificate_key, or neither")]
    IncompleteCertificate,
    #[error(
        "configuration: certificate_names: {0:?} is not a host name or an IP address: write it without a scheme and a port"
    )]
    CertificateName(String),
    #[error("configuration: certificate_names has {0} names, the limit is {CERTIFICATE_NAMES_MAX}")]
    TooManyNames(usize),
    #[error("configuration: join: {address:?}: {problem}")]
    Join { address: String, problem: String },
    #[error("configuration: notify: expected an address that begins with http:// or https://")]
    Notify,
    #[error("configuration: mlflow: {0}")]
    Mlflow(String),
    #[error("configuration: store: {0}")]
    Store(String),
    #[error(
        "configuration: in_place: expected absolute folders, or addresses such as s3://BUCKET/PREFIX without credentials"
    )]
    InPlace,
    #[error("configuration: pool {pool}: {problem}")]
    Pool { pool: String, problem: String },
    #[error("configuration: limits.{field} must be at least {least}, not {found}")]
    TooSmall {
        field: &'static str,
        least: u64,
        found: u64,
    },
}

/// The content of the configuration file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ConfigFile {
    data: PathBuf,
    /// Empty if there is none.
    store: String,
    in_place: Vec<String>,
    listen: SocketAddr,
    insecure: bool,
    encrypt: bool,
    /// Empty if there is none.
    certificate: PathBuf,
    certificate_key: PathBuf,
    certificate_names: Vec<String>,
    join: Vec<String>,
    /// Empty if there is none.
    notify: String,
    notify_secret: String,
    /// Empty if there is none.
    mlflow: String,
    limits: Limits,
    queue: QueueConfig,
    pools: Vec<RawPool>,
}

impl Default for ConfigFile {
    fn default() -> ConfigFile {
        ConfigFile {
            data: PathBuf::from("bonfire-data"),
            store: String::new(),
            in_place: Vec::new(),
            listen: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT),
            insecure: false,
            encrypt: false,
            certificate: PathBuf::new(),
            certificate_key: PathBuf::new(),
            certificate_names: Vec::new(),
            join: Vec::new(),
            notify: String::new(),
            notify_secret: String::new(),
            mlflow: String::new(),
            limits: Limits::default(),
            queue: QueueConfig::default(),
            pools: Vec::new(),
        }
    }
}

impl CoordinatorConfig {
    /// The default configuration for a data directory: listens on port 7400 of the loopback
    /// address.
    pub fn new(data: impl Into<PathBuf>) -> CoordinatorConfig {
        let file = ConfigFile::default();
        CoordinatorConfig {
            data: data.into(),
            store: None,
            in_place: Vec::new(),
            listen: file.listen,
            insecure: file.insecure,
            encrypt: file.encrypt,
            certificate: None,
            certificate_names: Vec::new(),
            workers_gone: false,
            ended_workers: Vec::new(),
            for_command: false,
            only_reads: false,
            join: Vec::new(),
            anew: false,
            token: None,
            notify: Notify::default(),
            mlflow: None,
            pools: Vec::new(),
            limits: file.limits,
            queue: file.queue,
        }
    }

    pub(crate) fn leader(&self) -> LeaderConfig {
        let default = LeaderConfig::default();
        let fixed = |seconds: u64| WorkerTimeouts::fixed(seconds.saturating_mul(1_000));
        LeaderConfig {
            timeouts: self
                .limits
                .worker_timeout_seconds
                .map_or(default.timeouts, fixed),
            allows_fair_share_preemption: self.queue.interrupt,
            short_ms: self.queue.short_ms.get(),
            ..default
        }
    }

    /// Whether connections are encrypted.
    pub(crate) fn encrypts(&self) -> bool {
        self.encrypt || (!self.listen.ip().is_loopback() && !self.insecure)
    }

    /// Parses a configuration file. Missing settings get their defaults. The templates of pools are
    /// relative to `base`, the folder of the file.
    ///
    /// # Errors
    /// [`ConfigError`] for unknown keys, wrong types, an incomplete certificate, invalid names or
    /// addresses, and limits that are too small.
    pub fn from_toml(text: &str, base: &Path) -> Result<CoordinatorConfig, ConfigError> {
        let file: ConfigFile = toml::from_str(text)?;
        file.limits.check_minimums()?;

        let has_certificate = !file.certificate.as_os_str().is_empty();
        let has_key = !file.certificate_key.as_os_str().is_empty();
        if has_certificate != has_key {
            return Err(ConfigError::IncompleteCertificate);
        }

        let names = file.certificate_names;
        if names.len() > CERTIFICATE_NAMES_MAX {
            return Err(ConfigError::TooManyNames(names.len()));
        }
        if let Some(name) = names.iter().find(|name| !is_valid_name(name)) {
            return Err(ConfigError::CertificateName(name.clone()));
        }

        let join = file.join.into_iter().map(|address| {
            parse_join_address(&address).map_err(|problem| ConfigError::Join { address, problem })
        });

        let has_scheme = |scheme: &&str| file.notify.starts_with(*scheme);
        if !file.notify.is_empty() && !["http://", "https://"].iter().any(has_scheme) {
            return Err(ConfigError::Notify);
        }

        let mlflow = (!file.mlflow.is_empty()).then(|| mlflow::parse_mlflow_address(&file.mlflow));
        let store = (!file.store.is_empty()).then(|| parse_store_address(&file.store));
        if file
            .in_place
            .iter()
            .any(|place| !place.starts_with('/') && parse_store_address(place).is_err())
        {
            return Err(ConfigError::InPlace);
        }

        Ok(CoordinatorConfig {
            in_place: file.in_place,
            store: store.transpose().map_err(ConfigError::Store)?,
            mlflow: mlflow.transpose().map_err(ConfigError::Mlflow)?,
            certificate_names: names,
            notify: Notify {
                url: file.notify,
                on: Vec::new(),
                secret: file.notify_secret,
            },
            pools: check_pools(file.pools, base)?,
            join: join.collect::<Result<_, _>>()?,
            listen: file.listen,
            insecure: file.insecure,
            encrypt: file.encrypt,
            certificate: has_certificate.then_some((file.certificate, file.certificate_key)),
            limits: file.limits,
            queue: file.queue,
            ..CoordinatorConfig::new(file.data)
        })
    }
}

/// Parses the `HOST:PORT` of a coordinator in a group. Such a coordinator also uses `PORT` + 1.
///
/// # Errors
/// A message that describes the expected format.
pub fn parse_join_address(text: &str) -> Result<String, String> {
    let address = address::of_coordinator(text);
    let parts = address
        .rsplit_once(':')
        .filter(|(host, _)| !host.is_empty() && !host.contains('/'));
    match parts.and_then(|(_, port)| port.parse().ok()) {
        Some(1..=65_534_u16) => Ok(address),
        _ => Err("expected HOST:PORT, with a port from 1 to 65534".to_owned()),
    }
}

/// Whether a certificate can have this name: an IP address, or a host name whose first part may be
/// `*`.
pub(crate) fn is_valid_name(name: &str) -> bool {
    ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_example_file_lists_the_defaults() {
        let path = "../configs/coordinator.toml";
        let text = std::fs::read_to_string(path).unwrap();
        let expected = CoordinatorConfig::new("bonfire-data");
        assert_eq!(
            CoordinatorConfig::from_toml(&text, Path::new("")).unwrap(),
            expected
        );
        for line in text.lines().filter(|line| line.contains(" = ")) {
            assert!(
                !line.starts_with('#'),
                "{line} is commented out: the file must list every default value as a real setting"
            );
        }
    }

    #[test]
    fn the_file_lists_the_coordinators() {
        let config =
            CoordinatorConfig::from_toml(r#"join = ["m1", "https://m2:7400/"]"#, Path::new(""));
        assert_eq!(config.unwrap().join, ["m1:7400", "m2:7400"]);
    }

    #[track_caller]
    fn check_error(text: &str, word: &str) {
        let error = CoordinatorConfig::from_toml(text, Path::new(""))
            .unwrap_err()
            .to_string();
        assert!(error.contains(word), "{error}");
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        check_error("prot = 1", "prot");
        check_error(r#"notify = "chat""#, "notify: expected an address");
        check_error("[limits]\nworker_timeout_seconds = 1", "at least 5");
        check_error(r#"store = "bucket""#, "store: expected s3://");
        check_error(r#"join = ["m1:x"]"#, r#"join: "m1:x": expected HOST:PORT"#);
        check_error(r#"certificate_names = ["m1:7400"]"#, "without a scheme");
        let names = format!("certificate_names = {:?}", ["m1"; 101]);
        check_error(&names, "the limit is 100");
        check_error("[limits]\nping = 3", "ping");
        check_error("certificate = \"a.pem\"", "certificate_key");
        check_error("listen = \"nowhere\"", "listen");
        check_error(
            "[limits]\nping_ms = 1",
            "limits.ping_ms must be at least 10",
        );
    }
}
