//! What the run of a sweep or trial should be on the server, apart from its curves. No I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bonfire_domain::cluster::{Cluster, Standing, Sweep, SweepState, Trial};
use bonfire_domain::view::{self, BestDocument, value_name};
use bonfire_domain::{Digest, WallMs};
use bonfire_mlflow::names;
use bonfire_records::{Metric, OWNER_TAG, Pair, Run, RunData};
use itertools::Itertools;

use crate::config::CoordinatorConfig;
use crate::tracking::trial_runs::{EXCLUDED_TAG, PAUSES_TAG, trial_run};

/// The tag by which the runs of a sweep are found again. Names of sweeps are unique only within one
/// fleet, and only until a sweep is deleted.
const SWEEP_ID_TAG: &str = "bonfire.sweep_id";
/// The tag that tells the runs of a sweep apart.
pub(super) const RUN_KEY_TAG: &str = "bonfire.run_key";
/// The value of [`RUN_KEY_TAG`] for the sweep's own run.
pub(super) const PARENT_KEY: &str = "sweep";
pub(super) const STATE_TAG: &str = "bonfire.state";
/// The tag with the value by which a trial is ranked.
pub(super) const VALUE_TAG: &str = "bonfire.value";
/// The tag with the further results of a winner.
pub(super) const RESULTS_TAG: &str = "bonfire.results";
pub(super) const PARENT_TAG: &str = "mlflow.parentRunId";
pub(super) const NOTE_TAG: &str = "mlflow.note.content";

/// A run. All names and texts are in the form that the server accepts.
#[derive(Clone, Debug, Default)]
pub(super) struct RunDescription {
    /// See [`RUN_KEY_TAG`].
    pub(super) key: String,
    pub(super) name: String,
    pub(super) owner: Option<String>,
    pub(super) started: i64,
    pub(super) status: String,
    pub(super) ended: Option<i64>,
    /// The first text of the run's description, which users may edit on the server.
    pub(super) note: String,
    pub(super) parameters: BTreeMap<String, String>,
    /// An empty value clears a tag that the server already has.
    pub(super) tags: BTreeMap<String, String>,
    /// The value by which the trial is ranked, such as `best valid.loss`. MLflow's tables show the
    /// last value of each curve, so the ranking needs a metric of its own.
    pub(super) result: Option<Metric>,
    /// For a sweep that has ended, and for its winner.
    pub(super) further_results: Vec<Metric>,
    /// The numbers of the trial's overruled attempts, separated by spaces.
    pub(super) overruled: String,
}

/// How a reader on the server gets back to this fleet.
#[derive(Clone, Debug)]
pub(crate) enum Links {
    /// The address of the web interface.
    Pages(String),
    /// The coordinator ends with a command, so only its data directory remains.
    Directory(String),
}

impl Links {
    /// - `address`: where this coordinator listens.
    pub(crate) fn new(
        config: &CoordinatorConfig,
        address: SocketAddr,
        is_encrypted: bool,
    ) -> Links {
        if config.for_command {
            let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
            return Links::Directory(data.display().to_string());
        }

        let names = &config.certificate_names;
        let port = address.port();
        let host = if let Some(name) = names.iter().find(|name| !name.contains(['*', ':'])) {
            format!("{name}:{port}")
        } else if let Some(first) = config.join.iter().min() {
            // Every coordinator forwards to the leader, so the links need not change with it.
            first.clone()
        } else if address.ip().is_unspecified() {
            let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
            format!("{}:{port}", name.trim())
        } else {
            address.to_string()
        };
        let scheme = if is_encrypted { "https" } else { "http" };
        Links::Pages(format!("{scheme}://{host}"))
    }

    /// A link, and a sentence in Markdown with that link. `kind` is `sweep` or `trial`.
    fn to(&self, kind: &str, name: &str) -> (String, String) {
        match self {
            Links::Pages(address) => {
                let link = format!("{address}/{kind}s/{name}");
                let sentence = format!("[Open this {kind} in bonfire]({link})");
                (link, sentence)
            }
            Links::Directory(data) => {
                let data = data.replace('\'', r"'\''");
                let command = format!("bonfire {kind} show {name} --data '{data}'");
                let sentence = format!("To see this {kind} in bonfire:\n\n    {command}");
                (command, sentence)
            }
        }
    }
}

/// The tag that all runs of a sweep have.
pub(super) fn sweep_tag(sweep: &Sweep) -> Pair {
    // The start time is left out, because corrections of the clock change it.
    let identity = format!("{} {} {}", sweep.name, sweep.id.0, sweep.request);
    Pair::new(SWEEP_ID_TAG, &Digest::of(identity.as_bytes()).hex()[..32])
}

/// The key of a trial's run. After a restore from a backup, another trial may get the same number.
pub(super) fn trial_key(trial: &Trial) -> String {
    format!("{}-{}", trial.number, trial.created.0)
}

pub(super) fn experiment_name(sweep: &Sweep) -> &str {
    match sweep.spec.tracking.experiment.as_str() {
        "" => &sweep.name,
        name => name,
    }
}

pub(super) fn milliseconds(time: WallMs) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX)
}

impl RunDescription {
    /// The parts that the runs of a sweep and of its trials have in common.
    fn new(
        cluster: &Cluster,
        sweep: &Sweep,
        links: &Links,
        kind: &str,
        name: &str,
    ) -> RunDescription {
        let (link, note) = links.to(kind, name);
        let mut run = RunDescription {
            name: name.to_owned(),
            owner: sweep.owner().map(str::to_owned),
            started: milliseconds(sweep.started),
            note,
            ..RunDescription::default()
        };

        for (key, value) in &sweep.spec.tracking.tags {
            run.add_user_tag(key, value);
        }
        run.tag("bonfire.sweep", &sweep.name);
        run.tag("bonfire.link", &link);
        run.tag(OWNER_TAG, sweep.owner().unwrap_or_default());
        run.tag("mlflow.user", sweep.owner().unwrap_or_default());
        if let Some(git) = cluster
            .origin(sweep.id)
            .and_then(|origin| origin.git.as_ref())
        {
            run.tag("mlflow.source.git.commit", &git.commit);
        }
        run
    }

    fn tag(&mut self, key: &str, value: &str) {
        self.tags.insert(names::name(key), names::text(value));
    }

    /// Adds a tag, unless its name is reserved. Such a tag could move the run.
    fn add_user_tag(&mut self, key: &str, value: &str) {
        let name = names::name(key);
        if !name.starts_with("bonfire.") && !name.starts_with("mlflow.") {
            self.tag(key, value);
        }
    }

    fn add_parameter(&mut self, key: &str, value: &str) {
        self.parameters.insert(names::name(key), names::text(value));
    }

    /// Sets the value by which the run is ranked, as it was at the time `at`.
    fn set_result(&mut self, sweep: &Sweep, value: Option<f64>, at: Option<i64>) {
        self.tag(
            VALUE_TAG,
            &value.map(|value| value.to_string()).unwrap_or_default(),
        );
        self.result = value.map(|value| Metric {
            key: names::name(&value_name(&sweep.spec)),
            value,
            time: at.unwrap_or(self.started),
            ..Metric::default()
        });
    }

    /// Adds the confirmed mean and the results on the test rows.
    fn set_further_results(&mut self, best: Option<&BestDocument>) {
        let results = best.map(BestDocument::further_results).unwrap_or_default();
        let text = results
            .iter()
            .map(|(name, value)| format!("{name} {value}"))
            .join(", ");
        self.tag(RESULTS_TAG, &text);

        let time = self.ended.unwrap_or(self.started);
        let metric = |(name, value): (String, f64)| Metric {
            key: names::name(&name),
            value,
            time,
            ..Metric::default()
        };
        self.further_results = results.into_iter().map(metric).collect();
    }

    /// Adds the best checkpoint of a trial, and the settings that the trial has not obeyed.
    fn tag_trial(&mut self, sweep: &Sweep, standing: Option<&Standing>) {
        let checkpoint = standing.and_then(|standing| {
            Some(format!(
                "{}@{}",
                sweep.label_of(standing.number),
                standing.checkpoint?
            ))
        });
        self.tag("bonfire.best_checkpoint", &checkpoint.unwrap_or_default());

        let caveats = standing.iter().flat_map(|one| sweep.caveats(one.number));
        let caveats: Vec<_> = caveats
            .map(|one| format!("{}: {}", one.topic, one.text))
            .collect();
        self.tag("bonfire.caveats", &caveats.join("\n"));
    }

    pub(super) fn of_sweep(cluster: &Cluster, sweep: &Sweep, links: &Links) -> RunDescription {
        let mut run = RunDescription::new(cluster, sweep, links, "sweep", &sweep.name);
        run.key = PARENT_KEY.to_owned();
        run.status = match sweep.state {
            SweepState::Running | SweepState::Stopping { .. } => "RUNNING",
            SweepState::Paused => "SCHEDULED",
            SweepState::Completed => "FINISHED",
            SweepState::Cancelled => "KILLED",
            SweepState::Failed => "FAILED",
        }
        .to_owned();
        run.tag(STATE_TAG, sweep.state.name());
        run.tag(
            "bonfire.reason",
            sweep.reason.as_deref().unwrap_or_default(),
        );

        let description = &sweep.spec.tracking.description;
        if !description.is_empty() {
            run.note = names::text(&format!("{description}\n\n{}", run.note));
        }

        let objective = &sweep.spec.objective;
        if !objective.metric.is_empty() {
            let goal = format!("{:?}", objective.goal).to_lowercase();
            run.add_parameter("search.objective.metric", &objective.metric);
            run.add_parameter("search.objective.goal", &goal);
        }
        if let Some(trials) = sweep
            .spec
            .search
            .as_ref()
            .and_then(|search| search.limit.trials)
        {
            run.add_parameter("search.limit.trials", &trials.to_string());
        }

        let best = sweep.best_trial();
        let best_number = best.map(|(_, number)| number);
        let best_name = best_number.map(|number| sweep.label_of(number));
        run.tag("bonfire.best_trial", &best_name.unwrap_or_default());
        let best_trial = best_number.and_then(|number| sweep.trial(number));
        run.tag_trial(
            sweep,
            best_trial.map(|trial| sweep.standing(&trial)).as_ref(),
        );
        if sweep.state.is_terminal() {
            run.ended = sweep.ended.map(milliseconds);
            run.set_result(sweep, best.map(|(value, _)| value), run.ended);
            run.set_further_results(view::best(sweep).as_ref());
        }
        run
    }

    /// A run that a trial's program has nested in its own run.
    ///
    /// - `parent`: the id of the run above it on the server.
    pub(super) fn of_nested(key: String, logged: &Run, parent: &str) -> RunDescription {
        let info = &logged.info;
        let mut run = RunDescription {
            key,
            name: names::text(&info.run_name),
            started: info.start_time.unwrap_or_default(),
            status: info.status.clone(),
            ended: info.end_time,
            ..RunDescription::default()
        };

        for parameter in &logged.data.params {
            run.add_parameter(&parameter.key, &parameter.value);
        }
        for tag in &logged.data.tags {
            run.add_user_tag(&tag.key, &tag.value);
        }
        run.tag(PARENT_TAG, parent);
        run
    }

    /// - `logged`: what the trial's program has logged through MLflow's client, and the tags that
    ///   users have added.
    /// - `place`: set for the first trials of a sweep that has ended.
    pub(super) fn of_trial(
        cluster: &Cluster,
        sweep: &Sweep,
        trial: &Trial,
        logged: &RunData,
        place: Option<u32>,
        links: &Links,
    ) -> RunDescription {
        let own = trial_run(sweep, trial, Vec::new());
        let mut run = RunDescription::new(cluster, sweep, links, "trial", &own.trial);
        run.key = trial_key(trial);
        run.started = own.started.unwrap_or(run.started);
        run.status = own.status;
        run.ended = own.ended;

        let overruled = sweep.overruled_attempts(trial.number);
        run.overruled = overruled.iter().map(|id| id.attempt.0).join(" ");

        for parameter in logged.params.iter().chain(&own.parameters) {
            run.add_parameter(&parameter.key, &parameter.value);
        }
        for tag in &logged.tags {
            run.add_user_tag(&tag.key, &tag.value);
        }
        run.tag(EXCLUDED_TAG, "");
        for tag in own.tags.iter().filter(|tag| tag.key != PAUSES_TAG) {
            run.tag(&tag.key, &tag.value);
        }
        run.tag("bonfire.trial", &own.trial);
        run.tag(STATE_TAG, &own.state);
        let standing = sweep.standing(trial);
        run.tag_trial(sweep, Some(&standing));
        run.tag(
            "bonfire.place",
            &place.map(|place| place.to_string()).unwrap_or_default(),
        );
        let best = (place == Some(1)).then(|| view::best(sweep)).flatten();
        run.set_further_results(best.as_ref());

        // While an attempt runs, the value still changes.
        let last_end = trial
            .history
            .last()
            .and_then(|attempt| attempt.ended.as_ref());
        if let Some((at, _)) = last_end {
            // A table that is sorted by this metric must not begin with a trial that cannot win.
            let value = if standing.exclusion.is_none() {
                standing.value
            } else {
                None
            };
            run.set_result(sweep, value, Some(milliseconds(*at)));
        }
        run
    }
}
