//! The file that describes a dataset.

use std::collections::BTreeMap;
use std::path::Path;

use bonfire_client::dataset::name;
use bonfire_domain::spec::{BrokenRule, Reading};
use bonfire_sources::remote::{self, Remote};
use bonfire_sources::{Check, DatasetSource, QUARANTINE_MAX};
use serde::{Deserialize, Serialize};

use crate::output::errors::with_hint;

/// `kind: dataset`. The table of its fields in `crates/spec` says what they mean.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DatasetFile {
    kind: String,
    version: Option<u16>,
    pub name: String,
    source: Remote,
    incremental: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<String>,
    types: BTreeMap<String, String>,
    schema: BTreeMap<String, String>,
    key: Vec<String>,
    checks: Vec<Check>,
    quarantine_max: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unreadable_max: Option<f64>,
    evolve: Option<bool>,
}

impl DatasetFile {
    /// What is read, and how. Paths are relative to the folder of `file`.
    pub fn source(&self, file: &Path) -> DatasetSource {
        let mut remote = self.source.clone();
        remote.incremental |= self.incremental;
        let folder = file.parent().unwrap_or(Path::new(""));
        if !remote.url.is_empty() {
            remote.url = remote::absolute(&remote.url, folder);
        }
        let folder = std::fs::canonicalize(folder.join(".")).ok();
        DatasetSource {
            folder: folder.filter(|_| !remote.command.is_empty()),
            is_named: true,
            remote,
            types: self.types.clone(),
            reading: Reading {
                encoding: self.encoding.clone(),
                ..Reading::default()
            },
            schema: self.schema.clone(),
            key: self.key.clone(),
            checks: self.checks.clone(),
            quarantine_max: self.quarantine_max,
            unreadable_max: self.unreadable_max,
            evolve: self.evolve,
            states: Vec::new(),
        }
    }

    /// The settings that do not go together.
    pub fn broken_rules(&self, file: &Path) -> Vec<BrokenRule> {
        let source = self.source(file);
        let mut broken: Vec<_> = name::broken_rule(&self.name).into_iter().collect();
        let mut problems = source.remote.problems();
        problems.extend(source.remote.written_secrets());
        let is_cursor_allowed = problems.iter().all(|(path, _)| *path != "source.cursor");
        for (path, failure) in problems {
            let path = match path {
                "source.incremental" if self.incremental => "incremental",
                path => path,
            };
            let rule = BrokenRule::at(path, with_hint(failure));
            broken.push(rule.caused_by(&[path, "source.url", "source.command"]));
        }
        if is_cursor_allowed && let Err(failure) = source.check_key() {
            let rule = BrokenRule::at("source.cursor", with_hint(failure));
            broken.push(rule.caused_by(&["source.cursor", "key"]));
        }
        for (index, check) in self.checks.iter().enumerate() {
            let path = format!("checks[{index}]");
            broken.extend(
                check
                    .problem()
                    .map(|problem| BrokenRule::at(&path, problem)),
            );
        }
        broken
    }

    /// The file with all defaults, and without the password in its address.
    pub fn resolved(mut self) -> DatasetFile {
        // Only an escaped password can be removed. Paths stay relative.
        if self.source.url.contains("://") && !self.source.url.starts_with("sqlite:") {
            self.source.url = remote::absolute(&self.source.url, Path::new(""));
        }
        self.source = self.source.without_password();
        self.version.get_or_insert(1);
        self.quarantine_max.get_or_insert(QUARANTINE_MAX);
        self.evolve.get_or_insert(true);
        self
    }
}
