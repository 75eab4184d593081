//! The `[[pools]]` of a configuration file. A pool requests jobs from Slurm, from Kubernetes or
//! through a command, and each job runs one worker.

pub(crate) mod kinds;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use bonfire_domain::leader::pool::{Offer, PoolSettings};
use bonfire_domain::model::allocation::POOL_LABEL;
use bonfire_domain::spec::{parse_bytes, parse_duration_ms};
use bonfire_proto::address;
use serde::Deserialize;
use serde_json::Value;

use super::ConfigError;
use kinds::{Commands, Kind, Kubernetes, Slurm, check_template};

/// Limits the name of a pool. It is part of each job's name, for which Kubernetes allows 63
/// characters.
const NAME_CHARS_MAX: usize = 32;
const JOBS_MAX: usize = 10_000;
const SLOTS_MAX: u16 = 1_024;
const GPUS_MAX: u16 = 64;
const IDLE_MS_DEFAULT: u64 = 300_000;
/// Options of `sbatch` with which a job would not be one worker, or could not be found again.
const REFUSED_OPTIONS: [&str; 5] = ["--array", "--wrap", "--wait", "--clusters", "--test-only"];
/// The short forms of `--array`, `--wait` and `--clusters`.
const REFUSED_LETTERS: [char; 3] = ['a', 'W', 'M'];
/// Short options of `sbatch` without a value. Another option may follow them in the same word.
const SWITCH_LETTERS: [char; 7] = ['h', 'H', 'O', 'Q', 's', 'v', 'V'];
/// The flags of a worker that the pool sets itself.
const FLAGS_SET_BY_POOL: [&str; 4] = ["--coordinator", "--name", "--slots", "--idle"];

/// Where and how the leader asks for workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolConfig {
    pub(crate) settings: PoolSettings,
    pub(crate) kind: Kind,
    /// The command that starts a worker, without the flags that the pool adds.
    pub(crate) worker: Vec<String>,
    /// The addresses at which workers reach the coordinators, if they are configured.
    pub(crate) coordinator: Option<String>,
}

/// A pool as it is written in the configuration file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawPool {
    name: String,
    kind: String,
    max: usize,
    #[serde(default)]
    offers: RawOffer,
    idle: Option<String>,
    coordinator: Option<String>,
    worker: Option<Vec<String>>,
    options: Option<Vec<String>>,
    setup: Option<String>,
    namespace: Option<String>,
    /// The name of a file, or the pod itself.
    template: Option<Value>,
    /// A line for a shell, or a list of words.
    start: Option<Value>,
    stop: Option<Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct RawOffer {
    slots: Option<u16>,
    gpus: u16,
    memory: Option<String>,
    labels: BTreeMap<String, String>,
}

/// Parses a file that only has `[[pools]]`. Templates are relative to `base`, the folder of the
/// file.
///
/// # Errors
/// [`ConfigError`] with the pool and the key.
pub fn read_pool_file(text: &str, base: &Path) -> Result<Vec<PoolConfig>, ConfigError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct PoolFile {
        pools: Vec<RawPool>,
    }
    check_pools(toml::from_str::<PoolFile>(text)?.pools, base)
}

pub(crate) fn check_pools(raw: Vec<RawPool>, base: &Path) -> Result<Vec<PoolConfig>, ConfigError> {
    let mut pools: Vec<PoolConfig> = Vec::new();
    for raw in raw {
        let pool = raw.name.clone();
        let checked = if pools.iter().any(|other| other.settings.name == pool) {
            Err("another pool has the same name".to_owned())
        } else {
            raw.check(base)
        };
        pools.push(checked.map_err(|problem| ConfigError::Pool { pool, problem })?);
    }
    Ok(pools)
}

impl PoolConfig {
    /// Whether the pool's workers reach the coordinator at a loopback address.
    pub fn is_on_this_machine(&self) -> bool {
        let host = self.coordinator.as_deref().map(address::host);
        host.is_some_and(|host| {
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
        })
    }
}

impl RawPool {
    fn check(mut self, base: &Path) -> Result<PoolConfig, String> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let name = &self.name;
        if !(1..=NAME_CHARS_MAX).contains(&name.len())
            || !name.chars().all(is_allowed)
            || name.trim_matches('-') != name
        {
            return Err(format!(
                "name must have 1 to {NAME_CHARS_MAX} lower-case letters and digits, with - only between them"
            ));
        }

        if !(1..=JOBS_MAX).contains(&self.max) {
            return Err(format!("max must be from 1 to {JOBS_MAX}"));
        }

        let idle_ms = match &self.idle {
            Some(text) => parse_duration_ms(text)
                .filter(|ms| *ms >= 1_000)
                .ok_or("idle must be a time of at least 1s, such as \"5m\"")?
                as u64,
            None => IDLE_MS_DEFAULT,
        };

        let (kind_name, kind) = self.take_kind(base)?;
        // Slurm nodes usually share a file system with the machine that submits jobs.
        let binary = match std::env::current_exe() {
            Ok(path) if matches!(kind, Kind::Slurm(_)) => path.display().to_string(),
            _ => "bonfire".to_owned(),
        };
        let worker = self
            .worker
            .unwrap_or_else(|| vec![binary, "worker".to_owned()]);
        if worker.is_empty() {
            return Err("worker must be a command, such as [\"bonfire\", \"worker\"]".to_owned());
        }

        let flags = worker.iter().skip_while(|word| *word != "worker");
        if let Some(flag) = find_option(flags, &FLAGS_SET_BY_POOL) {
            return Err(format!(
                "worker must not have {flag}, because the pool sets it"
            ));
        }

        Ok(PoolConfig {
            settings: PoolSettings {
                kind: kind_name,
                can_list: !matches!(kind, Kind::Command(_)),
                offer: self.offers.check(&self.name)?,
                name: self.name,
                max: self.max,
                idle_ms,
            },
            kind,
            worker,
            coordinator: self.coordinator,
        })
    }

    /// Takes the keys for the pool's kind, and refuses keys that belong to other kinds.
    fn take_kind(&mut self, base: &Path) -> Result<(&'static str, Kind), String> {
        let (kind_name, kind) = match self.kind.as_str() {
            "slurm" => {
                let options = self.options.take().unwrap_or_default();
                check_options(&options)?;
                let setup = self.setup.take().unwrap_or_default();
                ("slurm", Kind::Slurm(Slurm { options, setup }))
            }
            "kubernetes" => {
                let template = self
                    .template
                    .take()
                    .ok_or("template is missing: name a file with the manifest of a Pod")?;
                let template = read_template(template, base)
                    .map_err(|problem| format!("template: {problem}"))?;
                let namespace = self.namespace.take();
                (
                    "kubernetes",
                    Kind::Kubernetes(Kubernetes {
                        namespace,
                        template,
                    }),
                )
            }
            "command" => {
                let start = command_words("start", self.start.take())?;
                let stop = command_words("stop", self.stop.take())?;
                ("command", Kind::Command(Commands { start, stop }))
            }
            other => {
                return Err(format!(
                    "kind must be \"slurm\", \"kubernetes\" or \"command\", not {other:?}"
                ));
            }
        };

        let unused_keys = [
            ("options", self.options.is_some()),
            ("setup", self.setup.is_some()),
            ("namespace", self.namespace.is_some()),
            ("template", self.template.is_some()),
            ("start", self.start.is_some()),
            ("stop", self.stop.is_some()),
        ];
        match unused_keys.iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) => Err(format!(
                "{key} is not for pools of the kind {kind_name}: remove it"
            )),
            None => Ok((kind_name, kind)),
        }
    }
}

impl RawOffer {
    fn check(mut self, pool: &str) -> Result<Offer, String> {
        let slots = self.slots.unwrap_or(self.gpus.max(1));
        if !(1..=SLOTS_MAX).contains(&slots) || self.gpus > GPUS_MAX {
            return Err(format!(
                "offers must have 1 to {SLOTS_MAX} slots, and at most {GPUS_MAX} gpus"
            ));
        }

        let memory = self.memory.map(|text| {
            parse_bytes(&text).ok_or("offers.memory must be a size, such as \"64GiB\"")
        });
        let is_invalid = |(key, value): &(&String, &String)| {
            key.is_empty() || key.contains([',', '=']) || value.contains(',')
        };
        if let Some((key, _)) = self.labels.iter().find(is_invalid) {
            return Err(format!(
                "offers.labels: {key:?}: a label must have a name without = and no comma"
            ));
        }

        self.labels.insert(POOL_LABEL.to_owned(), pool.to_owned());
        Ok(Offer {
            slots,
            gpus: self.gpus,
            memory: memory.transpose()?.map(|bytes| bytes as u64),
            labels: self.labels,
        })
    }
}

fn check_options(options: &[String]) -> Result<(), String> {
    if let Some(option) = options.iter().find(|option| is_refused(option)) {
        return Err(format!(
            "options must not have {option}: each job is one worker on the default cluster"
        ));
    }

    let has_space_in_name = |option: &&String| {
        let name = option.split('=').next().unwrap_or_default();
        name.starts_with('-') && name.contains(' ')
    };
    match options.iter().find(has_space_in_name) {
        Some(option) => Err(format!(
            "options: write {option:?} as --NAME=VALUE, or as two items"
        )),
        None => Ok(()),
    }
}

/// Whether a word is a refused option of `sbatch`. `sbatch` also accepts a prefix of a long option,
/// and a short option joined in one word with its value or with other short options.
fn is_refused(word: &str) -> bool {
    let name = word.split('=').next().unwrap_or_default();
    match name.strip_prefix('-') {
        None | Some("-") => false,
        Some(long) if long.starts_with('-') => REFUSED_OPTIONS
            .iter()
            .any(|option| option.starts_with(name)),
        Some(letters) => letters
            .trim_start_matches(SWITCH_LETTERS)
            .starts_with(REFUSED_LETTERS),
    }
}

/// The first of `options` that is among the words, with or without a value.
fn find_option<'a>(
    mut words: impl Iterator<Item = &'a String>,
    options: &[&str],
) -> Option<&'a str> {
    words.find_map(|word| word.split('=').next().filter(|name| options.contains(name)))
}

fn read_template(template: Value, base: &Path) -> Result<Value, String> {
    let Value::String(file) = template else {
        return check_template(&template);
    };
    let path = base.join(file);
    let text = std::fs::read_to_string(&path)
        .map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    serde_saphyr::from_str::<Value>(&text)
        .map_err(|e| e.to_string())
        .and_then(|pod| check_template(&pod))
        .map_err(|problem| format!("{}: {problem}", path.display()))
}

fn command_words(key: &str, command: Option<Value>) -> Result<Vec<String>, String> {
    let words = match command {
        Some(Value::String(line)) => Some(vec!["sh".to_owned(), "-c".to_owned(), line]),
        other => other.and_then(|list| serde_json::from_value(list).ok()),
    };
    words
        .filter(|words: &Vec<String>| !words.is_empty())
        .ok_or_else(|| {
            format!(
                "{key} must be a line for the shell, or a list with a program and its arguments"
            )
        })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::config::CoordinatorConfig;

    #[track_caller]
    fn check_error(keys: &str, expected: &str) {
        let text = format!("[[pools]]\nname = \"a\"\nmax = 2\n{keys}");
        let error = read_pool_file(&text, Path::new(""))
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn errors_name_the_pool_and_the_key() {
        let slurm =
            |keys: &str, expected| check_error(&format!("kind = \"slurm\"\n{keys}"), expected);
        check_error("kind = \"pbs\"", "pool a: kind must be");
        check_error("kind = \"command\"\nstart = \"x\"", "stop must be a line");
        check_error(
            "kind = \"kubernetes\"\ntemplate = \"no.yaml\"",
            "template: cannot read no.yaml",
        );
        check_error(
            "kind = \"kubernetes\"\ntemplate.spec = {}",
            "image is missing",
        );

        slurm(
            "namespace = \"x\"",
            "namespace is not for pools of the kind slurm",
        );
        slurm("options = [\"--array=1-9\"]", "must not have --array");
        slurm("options = [\"--time 5\"]", "as two items");
        slurm(
            "worker = [\"bonfire\", \"worker\", \"--slots\", \"2\"]",
            "must not have --slots",
        );
        slurm("offers = { gpu = 1 }", "unknown field `gpu`");
        slurm("offers = { slots = 0 }", "1 to 1024 slots");

        slurm(
            "offers = { memory = \"64G\" }",
            "offers.memory must be a size",
        );
        slurm("idle = \"5\"", "idle must be a time");
        slurm(
            "[[pools]]\nname = \"a\"\nkind = \"slurm\"\nmax = 1",
            "the same name",
        );
        slurm(
            "[[pools]]\nname = \"A_1\"\nkind = \"slurm\"\nmax = 1",
            "lower-case letters",
        );
    }

    #[test]
    fn options_are_refused_in_all_their_forms() {
        let check = |option: &str| check_options(&[option.to_owned()]);
        for option in [
            "--cluster=x",
            "--arr=1-3",
            "--wait",
            "--test",
            "-Mx",
            "-a1-3",
            "-a",
            "-vW",
        ] {
            assert!(check(option).unwrap_err().contains(option));
        }
        for option in [
            "--cluster-constraint=x",
            "--wait-all-nodes=1",
            "--account=a",
            "-pa100",
            "-AWM",
            "-v",
            "a",
        ] {
            assert_eq!(check(option), Ok(()));
        }
    }

    #[test]
    fn the_example_files_load() {
        let read = |path: &str| std::fs::read_to_string(format!("../configs/{path}")).unwrap();
        let slurm = read_pool_file(&read("slurm/pool.toml"), Path::new("")).unwrap();
        assert_eq!(
            slurm[0].settings.offer.labels[POOL_LABEL],
            slurm[0].settings.name
        );
        let base = Path::new("../configs/kubernetes/one");
        let config = CoordinatorConfig::from_toml(&read("kubernetes/one/coordinator.toml"), base);
        let pools = config.unwrap().pools;
        assert_eq!(
            pools
                .iter()
                .map(|pool| pool.settings.offer.gpus)
                .collect::<Vec<_>>(),
            [0, 1]
        );
    }
}
