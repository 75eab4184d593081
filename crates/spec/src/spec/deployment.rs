//! The spec of a deployment: a registered model that the fleet serves.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::{BrokenRule, FileKind, Millis, Problem, Spec, check};

/// Tag of sweeps that run the servers of a deployed model.
pub const DEPLOYMENT_TAG: &str = "bonfire.deployment";
pub(super) const REPLICAS_MAX: u16 = 1_000;
pub(super) const NAME_BYTES_MAX: usize = 40;

/// `kind: deployment`. Its JSON is stored, so the order of the fields must not change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeploymentSpec {
    pub kind: String,
    pub version: u16,
    pub name: String,
    /// NAME, NAME@ALIAS or NAME@VERSION
    pub model: String,
    /// Number of servers.
    pub replicas: u16,
    /// Resources of each server, as they are written. They are passed on to the sweep of the
    /// servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    resources: Option<Json>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monitor: Option<Monitor>,
    /// Environment variables of the worker that the servers get.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
}

/// When there is an alert, and what it does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Monitor {
    /// An alert is sent if the population stability index of a column is above this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drift: Option<f64>,
    /// An alert is sent if the accuracy is below this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accuracy: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notify: Option<AlertAddress>,
    /// What an alert starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_drift: Option<OnDrift>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertAddress {
    pub url: String,
    /// Environment variable of the coordinator with the key for signatures.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub secret: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnDrift {
    /// Path of a sweep's spec, relative to the file of the deployment.
    pub run: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    at_most: Option<Frequency>,
    /// The settings of the rollout, as for `deploy`. Shares are in percent.
    #[serde(skip_serializing_if = "Option::is_none")]
    canary: Option<Vec<u8>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub differ: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shadow: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step_time: Option<Millis>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Frequency {
    #[serde(rename = "1 per hour")]
    Hourly,
    #[default]
    #[serde(rename = "1 per day")]
    Daily,
    #[serde(rename = "1 per week")]
    Weekly,
}

impl OnDrift {
    /// Minimum time between two starts.
    pub fn interval_ms(&self) -> i64 {
        let hours = match self.at_most.unwrap_or_default() {
            Frequency::Hourly => 1,
            Frequency::Daily => 24,
            Frequency::Weekly => 168,
        };
        hours * 3_600_000
    }

    /// The shares of the requests that a new version gets, one for each step.
    pub fn canary(&self) -> Vec<u8> {
        self.canary.clone().unwrap_or_else(|| vec![5, 25, 100])
    }

    /// - `has_alias`: whether the deployment serves `NAME@ALIAS`.
    fn broken_rules(&self, has_alias: bool) -> Vec<BrokenRule> {
        const YEAR_MS: u64 = 365 * 24 * 3_600_000;
        let is_too_long = self.step_time.is_some_and(|time| time.0 > YEAR_MS);
        let unsorted = (!self.canary().is_sorted()).then_some("must be in ascending order");
        let too_long = is_too_long.then_some("must be at most 365d");
        let settings = [
            ("canary", self.canary.is_some(), unsorted),
            ("differ", self.differ.is_some(), None),
            ("shadow", self.shadow.is_some(), None),
            ("step_time", self.step_time.is_some(), too_long),
        ];
        let no_rollout = "without an alias, servers switch at once; set model to NAME@ALIAS";
        let broken = settings.into_iter().filter_map(|(key, is_set, problem)| {
            let path = format!("monitor.on_drift.{key}");
            let message = problem.or((is_set && !has_alias).then_some(no_rollout))?;
            Some(BrokenRule::at(&path, message).caused_by(&[&path, "model"]))
        });
        broken.collect()
    }
}

impl Default for DeploymentSpec {
    fn default() -> DeploymentSpec {
        DeploymentSpec {
            kind: FileKind::Deployment.name().to_owned(),
            version: 1,
            name: String::new(),
            model: String::new(),
            replicas: 1,
            resources: None,
            env: BTreeMap::new(),
            monitor: None,
            secrets: Vec::new(),
        }
    }
}

impl DeploymentSpec {
    /// The alias or version after the `@` in `model`.
    pub fn selector(&self) -> Option<&str> {
        self.model.split_once('@').map(|(_, selector)| selector)
    }

    pub fn on_drift(&self) -> Option<&OnDrift> {
        self.monitor.as_ref()?.on_drift.as_ref()
    }

    /// Where alerts are sent.
    pub fn notify(&self) -> Option<&AlertAddress> {
        self.monitor.as_ref()?.notify.as_ref()
    }

    /// The spec with all defaults, except for those of `resources`.
    pub fn resolved(&self) -> DeploymentSpec {
        let mut spec = self.clone();
        if let Some(on_drift) = spec
            .monitor
            .as_mut()
            .and_then(|monitor| monitor.on_drift.as_mut())
        {
            on_drift.at_most.get_or_insert_default();
        }
        spec
    }

    /// The rules for [`check_file`](super::check_file).
    pub fn broken_rules(&self) -> Vec<BrokenRule> {
        let mut broken = Vec::new();
        let name = &self.name;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if name.len() > NAME_BYTES_MAX || !name.chars().all(is_allowed) {
            let message =
                format!("{name:?} must consist of 1 to {NAME_BYTES_MAX} letters, digits or -_.");
            broken.push(BrokenRule::at("name", message));
        }
        // With another name, an invalid one is not reported twice.
        for problem in self.sweep("name").err().unwrap_or_default() {
            let is_about_model = problem.path.starts_with("command");
            let path = if is_about_model {
                "model"
            } else {
                &problem.path
            };
            broken.push(BrokenRule::at(path, problem.message));
        }
        if let Some(monitor) = &self.monitor {
            broken.extend(self.broken_rules_of(monitor));
        }
        broken
    }

    fn broken_rules_of(&self, monitor: &Monitor) -> Vec<BrokenRule> {
        let mut broken = Vec::new();
        if monitor.drift.is_none() && monitor.accuracy.is_none() {
            let rule = BrokenRule::at("monitor", "needs drift or accuracy, the limit for an alert");
            broken.push(rule.caused_by(&["monitor.drift", "monitor.accuracy"]));
        }
        if monitor.notify.is_none() && monitor.on_drift.is_none() {
            let rule = BrokenRule::at("monitor", "needs notify or on_drift, what an alert does");
            broken.push(rule.caused_by(&["monitor.notify", "monitor.on_drift"]));
        }
        let is_version = self
            .selector()
            .is_some_and(|text| text.parse::<u64>().is_ok());
        if monitor.on_drift.is_some() && is_version {
            let message = format!(
                "{} always stays the same version; set model to NAME@ALIAS",
                self.model
            );
            broken.push(BrokenRule::at("monitor.on_drift", message).caused_by(&["model"]));
        }
        if let Some(on_drift) = &monitor.on_drift {
            broken.extend(on_drift.broken_rules(self.selector().is_some()));
        }
        let is_http = |url: &str| url.starts_with("http://") || url.starts_with("https://");
        if self.notify().is_some_and(|notify| !is_http(&notify.url)) {
            let message = "this is not an http address: begin it with http:// or https://";
            broken.push(BrokenRule::at("monitor.notify.url", message));
        }
        broken
    }

    /// The command of a server of the deployment `name`.
    fn command(&self, name: &str) -> Json {
        if name.starts_with('-') || self.model.starts_with('-') {
            return json!([
                "bonfire",
                "serve",
                format!("--deployment={name}"),
                "--",
                self.model
            ]);
        }
        // Released versions use this form. With another one, an upgrade would replace the running
        // servers.
        json!(["bonfire", "serve", self.model, "--deployment", name])
    }

    /// The spec of a sweep whose trials are the servers of the deployment `name`.
    fn sweep(&self, name: &str) -> Result<Spec, Vec<Problem>> {
        let mut env = self.env.clone();
        if !self.secrets.is_empty() {
            // So the server knows what its responses must not show.
            env.insert("BONFIRE_SERVE_SECRETS".to_owned(), self.secrets.join(","));
        }
        let sweep = json!({
            "kind": "sweep",
            "version": 1,
            "name": format!("serve-{name}"),
            "command": self.command(name),
            "files": [],
            "env": env,
            "secrets": self.secrets,
            "resources": self.resources,
            // A server that ends is restarted, on any worker with free slots.
            "retry": { "attempts": 1_000, "lost": 1_000_000 },
            "tracking": { "tags": { DEPLOYMENT_TAG: name } },
        });
        let mut spec = check(sweep.to_string().as_bytes(), &[])?;
        // With another rounding, an upgrade would replace the running servers by ones with less of
        // a GPU.
        spec.resources.gpu_in_percent = false;
        Ok(spec)
    }
}

/// The spec of a deployment as the coordinator stores and shows it. It keeps the JSON that a client
/// has sent, which may have keys of a later version, or be invalid. An invalid one has the default
/// settings, and no servers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Json", into = "Json")]
pub struct StoredDeploymentSpec {
    json: Json,
    spec: DeploymentSpec,
    is_readable: bool,
}

impl StoredDeploymentSpec {
    /// The spec of a sweep whose trials are the servers of the deployment `name`.
    ///
    /// # Errors
    /// The invalid setting, and why.
    pub fn servers(&self, name: &str) -> Result<Spec, String> {
        if !self.is_readable {
            return Err(
                "the stored spec cannot be read: apply the file of the deployment again".to_owned(),
            );
        }
        if self.model.is_empty() {
            return Err("model: is missing".to_owned());
        }
        if self.replicas > REPLICAS_MAX {
            return Err(format!("replicas: must be from 0 to {REPLICAS_MAX}"));
        }
        self.sweep(name).map_err(|problems| {
            let problem = problems.first();
            problem.map_or_else(String::new, |p| format!("{}: {}", p.path, p.message))
        })
    }

    /// Sets `secrets`, and keeps all other keys.
    pub fn set_secrets(&mut self, names: &[String]) {
        if let Json::Object(keys) = &mut self.json {
            keys.insert("secrets".to_owned(), json!(names));
            *self = self.json.take().into();
        }
    }

    /// Replaces the address for alerts, also in a spec that cannot be read.
    pub fn replace_notify_address(&mut self, new: impl FnOnce(&str) -> String) {
        if let Some(Json::String(url)) = self.json.pointer_mut("/monitor/notify/url") {
            *url = new(url);
            *self = self.json.take().into();
        }
    }
}

impl Deref for StoredDeploymentSpec {
    type Target = DeploymentSpec;

    fn deref(&self) -> &DeploymentSpec {
        &self.spec
    }
}

impl From<Json> for StoredDeploymentSpec {
    fn from(json: Json) -> StoredDeploymentSpec {
        let spec = serde_json::from_value::<DeploymentSpec>(json.clone());
        StoredDeploymentSpec {
            json,
            is_readable: spec.is_ok(),
            spec: spec.unwrap_or_default(),
        }
    }
}

impl From<DeploymentSpec> for StoredDeploymentSpec {
    fn from(spec: DeploymentSpec) -> StoredDeploymentSpec {
        json!(spec).into()
    }
}

impl From<StoredDeploymentSpec> for Json {
    fn from(stored: StoredDeploymentSpec) -> Json {
        stored.json
    }
}
