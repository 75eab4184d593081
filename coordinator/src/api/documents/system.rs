//! The resource usage of trials: the mean and the peak of their `system.` metrics.

use std::collections::BTreeMap;

use bonfire_domain::TrialId;
use bonfire_domain::model::metric::Usage;
use bonfire_domain::view::selector;
use bonfire_proto::wire::Document;

use super::chunks::find_series;
use super::{DocumentError, encode, failed, on_blocking_thread};
use crate::api::context::Context;
use crate::tracking::tracker::Points;

/// If a sweep has more trials than this, only the newest trials count.
const TRIALS_MAX: u32 = 256;

/// `/v1/trials/NAME/NUMBER/system`
pub(super) async fn of_trial(context: &Context, text: String) -> Result<Document, DocumentError> {
    let read = context.app.read(move |view| {
        (
            selector::trial(view.cluster, &text),
            view.cluster.applied().0,
        )
    });
    let (trial, revision) = read.await?;
    summarize(context, vec![trial?], revision).await
}

/// `/v1/sweeps/NAME/system`
pub(super) async fn of_sweep(context: &Context, name: String) -> Result<Document, DocumentError> {
    let read = context.app.read(move |view| {
        let sweep = selector::sweep(view.cluster, &name)?;
        let trial_count = view.cluster.sweep(sweep).map_or(0, |sweep| sweep.next);
        Ok::<_, DocumentError>((sweep, trial_count, view.cluster.applied().0))
    });
    let (sweep, trial_count, revision) = read.await??;
    let numbers = trial_count.saturating_sub(TRIALS_MAX)..trial_count;
    let trials = numbers.map(|number| TrialId { sweep, number }).collect();
    summarize(context, trials, revision).await
}

async fn summarize(
    context: &Context,
    trials: Vec<TrialId>,
    revision: u64,
) -> Result<Document, DocumentError> {
    let json = encode(&usage(context, trials).await?)?;
    Ok(Document { json, revision })
}

/// Mean and peak of each `system.` metric of these trials.
pub(super) async fn usage(
    context: &Context,
    trials: Vec<TrialId>,
) -> Result<BTreeMap<String, Usage>, DocumentError> {
    let trial_series = find_series(context, trials).await?;
    on_blocking_thread(move || {
        let mut total: BTreeMap<String, Usage> = BTreeMap::new();
        for series in trial_series {
            let points = Points::open([(series, None)]).map_err(failed)?;
            for (key, usage) in points.usage() {
                total.entry(key.clone()).or_default().add(*usage);
            }
        }
        Ok(total)
    })
    .await
}
