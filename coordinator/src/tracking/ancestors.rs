//! The trials whose metrics a fork inherits.

use bonfire_domain::TrialId;
use bonfire_domain::cluster::Cluster;

/// Maximum length of a [`Chain`]: a trial and its ancestors.
const CHAIN_MAX: usize = 64;

/// A trial, followed by the ancestors from which it was forked. Each ancestor comes with the step
/// of the fork: the ancestor's later metrics do not count for the trial.
pub(crate) type Chain = Vec<(TrialId, Option<u64>)>;

/// A trial and its ancestors.
pub(crate) fn chain(cluster: &Cluster, trial: TrialId) -> Chain {
    let mut chain: Chain = vec![(trial, None)];
    while chain.len() < CHAIN_MAX
        && let Some(&(child, last_step)) = chain.last()
    {
        let Some((number, step)) = cluster.trial(child).and_then(|trial| trial.parent) else {
            break;
        };
        let last_step = last_step.map_or(step, |last_step: u64| last_step.min(step));
        chain.push((TrialId { number, ..child }, Some(last_step)));
    }
    chain
}
