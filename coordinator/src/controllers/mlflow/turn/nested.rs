//! Sends the runs that a trial's program has nested in its own run, such as one for each fold.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use bonfire_domain::cluster::{Sweep, Trial, TrialState};
use bonfire_domain::view::run_id;
use bonfire_mlflow::Failure;
use bonfire_mlflow::names::MetricNames;
use bonfire_records::{Metric, Run, RunsError, all_values, children};
use rusqlite::Connection;

use super::progress::RunProgress;
use super::runs::Target;
use crate::controllers::mlflow::description::{RunDescription, milliseconds, trial_key};
use crate::controllers::mlflow::known_run::hash;
use crate::controllers::mlflow::run::Values;

impl Target {
    /// Sends each nested run that has ended, and all of them if the trial does not run. Returns
    /// whether nothing is left to send.
    ///
    /// - `runs`: the trial's own run, which exists on the server, and its nested runs, by key.
    pub(super) async fn send_nested(
        &self,
        sweep: &Sweep,
        trial: &Trial,
        runs: &mut BTreeMap<String, RunProgress>,
    ) -> Result<bool, Failure> {
        let own_key = trial_key(trial);
        let own_id = run_id(&sweep.label_of(trial.number));
        let last_end = trial
            .history
            .last()
            .and_then(|attempt| attempt.ended.as_ref());
        let trial_end = if trial.state == TrialState::Running {
            None
        } else {
            last_end.map(|(at, _)| milliseconds(*at))
        };

        let mut has_sent = false;
        let mut parents = VecDeque::from([(own_id.clone(), own_key.clone())]);
        while let Some((parent, parent_key)) = parents.pop_front() {
            let target = Target {
                parent: runs.get(&parent_key).and_then(|run| run.id.clone()),
                ..self.clone()
            };
            let found = self.parts.runs.read(move |db| children(db, &parent)).await;

            for logged in found.map_err(Failure::other)? {
                let id = &logged.info.run_id;
                // Tags can be edited, so the parents may form a circle.
                if *id == own_id || logged.info.end_time.or(trial_end).is_none() {
                    continue;
                }
                let key = format!("{own_key}/{id}");
                parents.push_back((id.clone(), key.clone()));

                let run = runs.entry(key.clone()).or_default();
                let parent_id = target.parent.as_deref().unwrap_or_default();
                let state = hash(&format!("{parent_id} {logged:?}"));
                if run.sent_as == Some(state) {
                    continue;
                }
                if has_sent && Instant::now() > self.deadline {
                    return Ok(false);
                }

                let mut wanted = RunDescription::of_nested(key, &logged, parent_id);
                if wanted.ended.is_none() {
                    "KILLED".clone_into(&mut wanted.status);
                    wanted.ended = trial_end;
                }
                if !target.send_logged(&wanted, logged, run).await? {
                    return Ok(false);
                }
                run.sent_as = Some(state);
                has_sent = true;
            }
        }
        Ok(true)
    }

    async fn send_logged(
        &self,
        wanted: &RunDescription,
        logged: Run,
        run: &mut RunProgress,
    ) -> Result<bool, Failure> {
        let values = self.parts.runs.read(move |db| values_of(db, &logged)).await;
        let values = Values::Logged(values.map_err(Failure::other)?);
        if run.id.is_none() {
            self.create(wanted, run).await?;
        }
        self.send(wanted, values, run).await
    }
}

fn values_of(db: &Connection, run: &Run) -> Result<Vec<Metric>, RunsError> {
    let keys = || run.data.metrics.iter().map(|metric| metric.key.as_str());
    let mut names = MetricNames::default();
    names.add(keys());

    let mut values = Vec::new();
    for key in keys() {
        for value in all_values(db, &run.info.run_id, key)? {
            let key = names.of(key).to_owned();
            values.push(Metric { key, ..value });
        }
    }
    Ok(values)
}
