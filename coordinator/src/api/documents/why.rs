//! Explains why sweeps and trials wait: the leader's scheduling reasons, and the health conditions
//! of the coordinator itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use bonfire_domain::cluster::{Sweep, SweepState};
use bonfire_domain::model::pace;
use bonfire_domain::model::time_use::TimeUse;
use bonfire_domain::view::{self, selector};
use bonfire_domain::view::{LoadingDocument, PoolDocument, StepDocument, TrialRow, TrialStatus};
use bonfire_domain::{SweepId, TrialId};
use bonfire_proto::wire::Document;
use serde_json::json;

use super::{DocumentError, encode, system};
use crate::api::context::Context;
use crate::app::View;

/// Why sweeps wait, and how far they have come. Mostly, only the leader knows this.
#[derive(Default)]
pub(super) struct WaitingReasons {
    pub(super) reasons: BTreeMap<SweepId, String>,
    loading: BTreeMap<SweepId, Vec<LoadingDocument>>,
    steps: BTreeMap<SweepId, StepDocument>,
    epochs_trained: BTreeMap<TrialId, f64>,
}

impl WaitingReasons {
    /// Adds to the row of each running trial how far its current epoch has progressed.
    pub(super) fn add_epochs(&self, sweep: SweepId, rows: &mut [TrialRow]) {
        for row in rows
            .iter_mut()
            .filter(|row| row.state == TrialStatus::Running)
        {
            let id = TrialId {
                sweep,
                number: row.number,
            };
            row.epochs_trained = self.epochs_trained.get(&id).copied();
        }
    }

    /// Fills in the `reason`, `loading` and `step` fields of a sweep's document.
    pub(super) fn add(
        &self,
        id: SweepId,
        reason: &mut Option<String>,
        loading: &mut Vec<LoadingDocument>,
        step: &mut Option<StepDocument>,
    ) {
        *step = self.steps.get(&id).cloned();
        *reason = self.reasons.get(&id).cloned().or(reason.take());
        *loading = self.loading.get(&id).cloned().unwrap_or_default();
    }
}

/// The coordinator's own health, address and pools, which its main loop does not know.
pub(super) struct Conditions {
    problem: Option<String>,
    notices: Vec<String>,
    address: SocketAddr,
    pub(super) pools: Vec<PoolDocument>,
}

impl Conditions {
    pub(super) fn of(context: &Context) -> Conditions {
        Conditions {
            problem: context.problem(),
            notices: context.health.notices(Instant::now()),
            address: context.address,
            pools: context.pools.documents(),
        }
    }

    /// The conditions that may prevent workers from joining, each with its remedy.
    pub(super) fn notices(&self, view: &View<'_>) -> Vec<String> {
        let mut notices = self.notices.clone();
        let address = self.address;
        let has_workers = view.cluster.workers().next().is_some();
        // A coordinator that a command runs in its own process is not meant for other machines.
        if address.ip().is_loopback() && !has_workers && !view.is_for_command {
            notices.push(format!(
                "the coordinator listens on {address} only: for workers on other machines, start it with --listen 0.0.0.0"
            ));
        }
        notices
    }

    /// Describes what the pools are doing for a sweep that waits for slots.
    fn pool_notices(&self, sweep: &Sweep) -> impl Iterator<Item = String> {
        let pools = self.pools.iter();
        pools.filter_map(move |pool| pool.explain(&sweep.name, &sweep.spec))
    }
}

/// Explains why the named sweep waits. Without a name, covers all sweeps.
pub(super) async fn waiting_reasons(
    context: &Context,
    name: Option<String>,
) -> Result<WaitingReasons, DocumentError> {
    let conditions = Conditions::of(context);
    let read = context
        .app
        .read(move |view| collect_reasons(view, name, &conditions));
    Ok(read.await?)
}

fn collect_reasons(
    view: &View<'_>,
    name: Option<String>,
    conditions: &Conditions,
) -> WaitingReasons {
    let cluster = view.cluster;
    let mut sweeps: Vec<&Sweep> = match name {
        Some(name) => selector::sweep(cluster, &name)
            .ok()
            .and_then(|id| cluster.sweep(id))
            .into_iter()
            .collect(),
        None => cluster.sweeps().collect(),
    };

    let steps = view::steps(cluster, &sweeps);
    sweeps.retain(|sweep| sweep.state == SweepState::Running);
    let step_reasons: Vec<_> = sweeps
        .iter()
        .filter_map(|sweep| Some((sweep.id, steps.get(&sweep.id)?.reason()?)))
        .collect();

    let loading = view
        .leader
        .map(|leader| leader.loading_of_sweeps(cluster))
        .unwrap_or_default();
    let epochs_trained = view
        .leader
        .map(|leader| leader.epochs_trained(cluster))
        .unwrap_or_default();

    if let Some(problem) = &conditions.problem {
        let reasons = sweeps.iter().map(|s| (s.id, problem.clone())).collect();
        return WaitingReasons {
            reasons,
            loading,
            steps,
            epochs_trained,
        };
    }

    let mut reasons = view
        .leader
        .map(|leader| leader.why_sweeps(cluster, sweeps))
        .unwrap_or_default();

    let notices = conditions.notices(view);
    for (id, reason) in &mut reasons {
        let pool_notices = cluster
            .sweep(*id)
            .filter(|sweep| sweep.running().is_empty())
            .into_iter()
            .flat_map(|sweep| conditions.pool_notices(sweep));
        for notice in pool_notices.chain(notices.clone()) {
            *reason = format!("{reason}; {notice}");
        }
    }

    reasons.extend(step_reasons);
    let uploads = view.leader.map(|leader| leader.describe_uploads(cluster));
    for (id, upload) in uploads.unwrap_or_default() {
        reasons.entry(id).or_insert(upload);
    }

    WaitingReasons {
        reasons,
        loading,
        steps,
        epochs_trained,
    }
}

/// The document of `trial why`.
pub(super) async fn trial(context: &Context, text: String) -> Result<Document, DocumentError> {
    let conditions = Conditions::of(context);
    let read = context.app.read(move |view| {
        let id = selector::trial(view.cluster, &text)?;
        let document = view::trial(view.cluster, id)
            .ok_or_else(|| DocumentError::NotFound(format!("{text} was deleted")))?;

        let mut reasons = match view.leader {
            Some(leader) => leader.why_trial(view.time, view.cluster, id),
            None => vec!["no coordinator leads".to_owned()],
        };

        let sweep = view.cluster.sweep(id.sweep).filter(|s| s.runs_on_workers());
        let trial = sweep.and_then(|sweep| sweep.live_trial(id.number));
        if let Some(sweep) = sweep
            && sweep.waiting().contains(&id.number)
        {
            reasons.extend(conditions.pool_notices(sweep));
        }
        if trial.is_some_and(|trial| !trial.state.is_terminal()) {
            reasons.extend(conditions.notices(view));
            reasons.extend(conditions.problem);
        }

        let is_built_in = view
            .cluster
            .sweep(id.sweep)
            .is_some_and(|sweep| sweep.spec.program.is_none());
        let built_in_trial = is_built_in.then_some(id);
        let loading = view.leader.map(|l| l.loading_of_trial(view.cluster, id));
        let revision = view.cluster.applied().0;
        Ok::<_, DocumentError>((document, reasons, loading, built_in_trial, revision))
    });
    let (document, mut reasons, loading, built_in_trial, revision) = read.await??;

    // An error is ignored, because the other reasons are useful without the metrics.
    let usage = match built_in_trial {
        Some(id) => system::usage(context, vec![id]).await.ok(),
        None => None,
    };
    let slow_member = usage.as_ref().and_then(pace::slow_member);
    reasons.extend(slow_member.clone());

    let mut document = json!({
        "trial": document.row.trial,
        "state": document.row.state,
        "reasons": reasons,
        "attempts": document.attempt_history,
    });

    if let Some(loading) = loading.filter(|loading| !loading.is_empty()) {
        document["loading"] = json!(loading);
    }

    if let Some(time) = usage.as_ref().and_then(TimeUse::of) {
        document["time"] = json!(time);
        document["time_shares"] = time.to_string().into();
        document["threads"] = time.threads().into();
    }

    if let Some(text) = slow_member {
        document["slow_member"] = text.into();
    }

    Ok(Document {
        json: encode(&document)?,
        revision,
    })
}
