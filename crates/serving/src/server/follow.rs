//! Keeps a server at the version of an alias, takes part in rollouts, and reports statistics of
//! requests and predictions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bonfire_client::api::{Api, escape};
use bonfire_client::dataset::feature;
use bonfire_client::{Conflict, Connection, Error, ErrorKind, Reporter};
use bonfire_proto::bodies::{Announcement, RolloutChange, RolloutDocument, Version};
use http::Method;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::batches::{BatchLimits, ModelMetadata, ServedModel};
use super::versions::{Candidate, VersionId, Versions};
use crate::model::{find_description, find_version, read_version, rollout};

/// Time between two requests to the fleet.
const POLL_PAUSE: Duration = Duration::from_secs(1);
/// After this many failed requests in a row, only the current version is served until the fleet
/// answers again, because nobody compares the versions.
const FAILURES_MAX: u32 = 10;
/// Time between two reports.
const REPORT_PAUSE: Duration = Duration::from_secs(10);
/// How long a server that ends waits for a request to the fleet.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the last counts, which are sent after all responses.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Follower {
    /// The fleet in which the model is registered.
    pub api: Api,
    /// Passes `api` on to the handlers of requests.
    pub shared_api: watch::Sender<Api>,
    /// For connecting to the fleet again; `None` in a trial, whose worker keeps the connection.
    pub connection: Option<Box<dyn Connection>>,
    /// The name of the model, and the part after `@`.
    pub model: String,
    pub alias: String,
    pub versions: Arc<RwLock<Versions>>,
    /// The versions whose counts are reported. Labels may arrive after a version was replaced.
    pub models: Vec<Arc<ModelMetadata>>,
    pub limits: BatchLimits,
    /// Also applies to later versions.
    pub threshold: Option<crate::model::Threshold>,
    /// The deployment of this server, and how the server describes itself.
    pub deployment: Option<(String, Announcement)>,
    /// The newest version that could not be served.
    pub rejected: Option<Rejected>,
    /// False once the fleet has refused a report because of the token's role.
    pub may_report: bool,
    pub last_report: Instant,
    pub reporter: Reporter,
}

pub struct Rejected {
    id: VersionId,
    error: String,
    /// Whether it is only because of a feature view, which may be restored.
    is_for_view: bool,
}

fn start_time(document: &RolloutDocument) -> Option<i64> {
    Some(document.rollout.events.first()?.time)
}

impl Follower {
    /// Follows the fleet until `end` is cancelled, and then tells it that this server ends.
    pub async fn follow(mut self, end: CancellationToken) -> Follower {
        // An update may take minutes, if it loads a version or the fleet does not answer.
        let overdue = async {
            end.cancelled().await;
            tokio::time::sleep(STOP_TIMEOUT).await;
        };
        tokio::select! {
            () = self.update_until(&end) => {}
            () = overdue => {}
        }
        if !matches!(timeout(STOP_TIMEOUT, self.announce(true)).await, Ok(Ok(()))) {
            tracing::warn!("the fleet could not be told that this server ends");
        }
        self
    }

    /// Reports what was counted since the last report.
    pub async fn report_last_counts(mut self) {
        let report = async {
            self.report().await?;
            match self.versions().candidate {
                Some(candidate) => self.rollout(Some(&*candidate)).await.map(drop),
                None => Ok(()),
            }
        };
        if !matches!(timeout(LAST_REPORT_TIMEOUT, report).await, Ok(Ok(()))) {
            tracing::warn!("the fleet did not get the last counts of this server");
        }
    }

    async fn update_until(&mut self, end: &CancellationToken) {
        let mut failures = 0;
        loop {
            match self.update().await {
                Ok(()) => failures = 0,
                // The server continues with the current version.
                Err(failure) => {
                    tracing::debug!(%failure, "the fleet does not answer");
                    failures += 1;
                    if failures == FAILURES_MAX {
                        tracing::warn!(%failure, "the fleet does not answer: only the current version is served");
                        self.set(Versions::only(self.versions().current));
                    }
                    // If this fails, the next call reports it.
                    if let Some(connection) = &mut self.connection
                        && connection.renew().await.is_ok()
                    {
                        self.api = connection.client().api();
                        self.shared_api.send_replace(self.api.clone());
                    }
                }
            }
            tokio::select! {
                () = end.cancelled() => break,
                () = tokio::time::sleep(POLL_PAUSE) => {}
            }
        }
    }

    fn versions(&self) -> Versions {
        self.versions.read().clone()
    }

    fn set(&self, versions: Versions) {
        *self.versions.write() = versions;
    }

    async fn update(&mut self) -> Result<(), Error> {
        let announced = self.announce(false).await;
        self.unless_forbidden(announced)?;
        // Neither of the two waits for the other to succeed.
        let switched = self.switch().await;
        if self.last_report.elapsed() >= REPORT_PAUSE {
            self.last_report = Instant::now();
            if let Err(failure) = self.report().await {
                tracing::warn!(%failure, "statistics could not be reported, and are sent later");
            }
        }
        self.unless_forbidden(switched)
    }

    /// Ignores a refusal because of the token's role. No more reports are sent then.
    fn unless_forbidden(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        match result {
            Err(failure)
                if failure.conflict == Some(Conflict::Forbidden) && self.connection.is_some() =>
            {
                if std::mem::replace(&mut self.may_report, false) {
                    tracing::warn!(
                        reason = failure.text,
                        "this server follows its model, but sends no statistics and takes no part in rollouts: that needs a token of the role user"
                    );
                }
                Ok(())
            }
            result => result,
        }
    }

    /// Serves the version of the alias, and that of a rollout.
    async fn switch(&mut self) -> Result<(), Error> {
        let versions = self.versions();
        let rollout = if self.may_report {
            self.rollout(versions.candidate.as_deref()).await?
        } else {
            None
        };
        let found = find_version(&self.api, &self.model, &self.alias).await?;
        let is_new = |found: &Version| Some(VersionId::of(found)) != versions.current.model.id;
        if let Some(found) = found.filter(is_new)
            && let Some(served) = self.start(&versions, &found).await?
        {
            let version = found.version;
            tracing::info!(model = self.model, version, "another version is served");
            self.set(Versions::only(served));
            return Ok(());
        }

        let is_active =
            |found: &RolloutDocument| found.share > 0 && found.rollout.alias == self.alias;
        let Some(document) = rollout.filter(is_active) else {
            if versions.candidate.is_some() {
                self.set(Versions::only(versions.current));
            }
            return Ok(());
        };

        let started = start_time(&document);
        let RolloutDocument { rollout, share, .. } = document;
        let version = rollout.version.to_string();
        if let Some(candidate) = &versions.candidate
            && candidate.started == started
        {
            candidate.share.store(share, Ordering::Relaxed);
            return Ok(());
        }

        let Some(found) = find_version(&self.api, &self.model, &version).await? else {
            return Ok(());
        };

        if let Some(served) = self.start(&versions, &found).await? {
            tracing::info!(
                model = self.model,
                version,
                share,
                "a new version gets a share of the requests"
            );
            let candidate = Candidate::new(served, started, share, rollout.shadow);
            self.set(Versions {
                current: versions.current,
                candidate: Some(Arc::new(candidate)),
            });
        } else if let Some(Rejected { error, .. }) = &self.rejected {
            let report = RolloutChange::Fail {
                version: rollout.version,
                error: error.clone(),
            };
            rollout::change(&self.api, &self.model, &report).await?;
            // This has ended the rollout. Another one tries again.
            self.rejected = None;
        }

        Ok(())
    }

    /// Tells the coordinator that this server is running or ends.
    async fn announce(&self, leaves: bool) -> Result<(), Error> {
        let Some((deployment, announcement)) = &self.deployment else {
            return Ok(());
        };
        let announcement = Announcement {
            version: self.versions().current.model.version.clone(),
            leaves,
            ..announcement.clone()
        };
        let path = format!("/v1/deployments/{}/replicas", escape(deployment));
        self.api.change(Method::POST, &path, &announcement).await
    }

    /// Waits for `work`, which may take long. Meanwhile, the coordinator must not regard this
    /// server as dead.
    async fn announce_during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                result = &mut work => return result,
                // If this fails, the next regular call reports it.
                () = tokio::time::sleep(POLL_PAUSE) => drop(self.announce(false).await),
            }
        }
    }

    /// Reports the counts of all versions. If that fails, they are reported later.
    async fn report(&mut self) -> Result<(), Error> {
        let sent = if self.may_report {
            self.send_counts().await
        } else {
            Ok(())
        };
        self.unless_forbidden(sent)?;
        // If nothing else refers to a version, it gets no more requests or labels.
        self.models.retain(|model| Arc::strong_count(model) > 1);
        Ok(())
    }

    async fn send_counts(&self) -> Result<(), Error> {
        for model in &self.models {
            let Some(mut report) = model.monitor.take() else {
                continue;
            };
            report.version = model.version.parse().unwrap_or(0);
            let path = format!("/v1/monitoring/{}", escape(&self.model));
            let sent = async {
                // After a restore of the fleet, another version may have this number.
                let found = find_version(&self.api, &self.model, &model.version).await?;
                if found.as_ref().map(VersionId::of) == model.id {
                    self.api.change(Method::POST, &path, &report).await
                } else {
                    Ok(())
                }
            };
            // Nobody needs the counts of a deleted version, and they must not prevent the change to
            // another one.
            if let Err(failure) = sent.await
                && failure.kind != ErrorKind::NotFound
            {
                model.monitor.put_back(&report);
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Reports the comparison with the new version, and returns the state of the rollout, if there
    /// is one.
    async fn rollout(
        &self,
        candidate: Option<&Candidate>,
    ) -> Result<Option<RolloutDocument>, Error> {
        if self.alias.is_empty() || self.alias.parse::<u64>().is_ok() {
            return Ok(None);
        }
        let found = rollout::find(&self.api, &self.model).await;
        let found = match found {
            Err(failure) if failure.kind == ErrorKind::NotFound => return Ok(None),
            found => found?,
        };
        // The counts of an earlier rollout say nothing about this one.
        let Some(candidate) = candidate.filter(|c| c.started == start_time(&found)) else {
            return Ok(Some(found));
        };
        let comparison = candidate.take();
        if comparison.requests == 0 && !found.report_due {
            return Ok(Some(found));
        }
        let version: i64 = candidate.served.model.version.parse().unwrap_or(0);
        let report = RolloutChange::Count {
            version,
            counts: comparison.clone(),
        };
        let reported = rollout::change(&self.api, &self.model, &report).await;
        if reported.is_err() {
            candidate.put_back(&comparison);
        }
        reported.map(Some)
    }

    /// Starts a version; `None` if it cannot be served, which is logged once.
    async fn start(
        &mut self,
        versions: &Versions,
        version: &Version,
    ) -> Result<Option<ServedModel>, Error> {
        let id = VersionId::of(version);
        let number = &version.version;
        if let Some(candidate) = &versions.candidate
            && candidate.served.model.id.as_ref() == Some(&id)
        {
            return Ok(Some(candidate.served.clone()));
        }

        let rejected = self.rejected.as_ref().filter(|rejected| rejected.id == id);
        if rejected.is_some_and(|rejected| !rejected.is_for_view) {
            return Ok(None);
        }

        let found = find_description(&self.api, &self.model, number);
        if let Some((_, description)) = self.announce_during(found).await? {
            let name = format!("{}@{number}", self.model);
            match feature::check_unchanged(&self.api, &name, &description).await {
                Err(failure)
                    if matches!(failure.kind, ErrorKind::Invalid | ErrorKind::NotFound) =>
                {
                    if rejected.is_none() {
                        self.reject(version, failure, true);
                    }
                    return Ok(None);
                }
                checked => checked?,
            }
        }

        let read = async {
            let mut trained = read_version(&self.api, &self.model, version).await?;
            trained.fetch_image(&self.api, None).await.map(|()| trained)
        };
        let mut trained = self.announce_during(read).await?;
        let client = self.connection.as_deref().map(Connection::client);
        let set = trained.set_threshold(client, self.threshold);
        let set = self.announce_during(set).await;
        let limits = self.limits;
        let reporter = self.reporter;
        let start = move || set.and_then(|()| ServedModel::start(&trained, limits, reporter));
        let started = self
            .announce_during(tokio::task::spawn_blocking(start))
            .await;
        match started.map_err(|e| Error::failed(e.to_string()))? {
            Ok(served) => {
                // The counts of a deleted version would be added to those of the new one with its
                // number.
                let is_deleted =
                    |old: &ModelMetadata| old.version == *number && old.id != served.model.id;
                self.models.retain(|old| !is_deleted(old));
                self.models.push(served.model.clone());
                Ok(Some(served))
            }
            Err(failure) => {
                self.reject(version, failure, false);
                Ok(None)
            }
        }
    }

    fn reject(&mut self, version: &Version, failure: Error, is_for_view: bool) {
        tracing::warn!(%failure, version = version.version, "the version cannot be served");
        self.rejected = Some(Rejected {
            id: VersionId::of(version),
            error: failure.text,
            is_for_view,
        });
    }
}
