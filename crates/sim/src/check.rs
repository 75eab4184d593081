//! Checks a simulated run, each second and at its end. docs/contributing/architecture.md lists the
//! invariants (I1 and so on).

use std::collections::BTreeSet;

use bonfire_domain::cluster::{Sweep, Trial, TrialState};
use bonfire_domain::model::reason::Reason;
use bonfire_domain::search::{Assignment, SchedulerKind, explore};
use bonfire_domain::spec::ModelSpec;
use bonfire_domain::{Cluster, Digest, Suggester, SweepId};

use crate::executor::objective;
use crate::node::Node;
use crate::outage::DELETED;
use crate::world::World;

/// Whether the run is complete: faults are over, all nodes are up and equal, all submitted sweeps
/// have ended, unused blobs are deleted, and no worker has anything left to report.
pub(crate) fn is_over(world: &World<'_>) -> bool {
    let Some(cluster) = world.cluster() else {
        return false;
    };
    // All nodes are up and have applied the same entries.
    let applied: BTreeSet<u64> = world.nodes().map(Node::index).collect();
    if applied.len() > 1 || world.nodes().count() < world.machines.len() {
        return false;
    }
    let faults_are_over = world.queue.now() > world.scenario.faults.until_ms;
    let all_submitted = world.acknowledged.len() == world.specs.len();
    let is_deployed = !world.scenario.deployment.is_empty() && !world.deployment.is_over;
    let retrainings = world.scenario.retrainings.len();
    let is_retrained = retrainings == 0 || world.retrainings.have_ended(retrainings, cluster);
    let all_ended = !is_deployed && is_retrained && cluster.sweeps().all(|s| s.state.is_terminal());
    let blobs = cluster.library().blobs();
    let blobs_are_deleted = blobs.garbage().is_empty() && blobs.marked_blobs().is_empty();
    let workers_are_idle = world.workers.iter().all(|w| w.session.is_idle());
    faults_are_over && all_submitted && all_ended && blobs_are_deleted && workers_are_idle
}

/// Describes what has not ended, for a run that does not end.
pub(crate) fn describe_unfinished(world: &World<'_>) -> String {
    let Some(cluster) = world.cluster() else {
        return "there is no leader".to_owned();
    };
    let mut text = String::new();
    for sweep in cluster.sweeps() {
        text.push_str(&format!(
            "{} is {:?} with {:?}; ",
            sweep.name,
            sweep.state,
            sweep.counts()
        ));
    }
    for worker in &world.workers {
        let idle = worker.session.is_idle();
        text.push_str(&format!("worker {} idle {idle}; ", worker.id.0));
    }
    text
}

/// Checks after each second of virtual time.
pub(crate) fn check_while_running(world: &World<'_>) -> Result<(), String> {
    world.check_clusters()?;
    let Some(cluster) = world.cluster() else {
        return Ok(());
    };

    world.check_steps(cluster)?;
    for name in &world.acknowledged {
        if cluster.sweep_named(name).is_none() && !name.starts_with(DELETED) {
            return Err(format!("I1: acknowledged sweep {name} is gone"));
        }
    }

    for sweep in cluster.sweeps() {
        check_slots(world, sweep)?;
        for trial in sweep.live() {
            let source = sweep.scheduler().fork_point(trial.number);
            let has_checkpoint = |epoch| trial.checkpoints.iter().any(|c| c.epoch == epoch);
            if source.is_some_and(|epoch| !has_checkpoint(epoch)) {
                let label = sweep.label_of(trial.number);
                return Err(format!(
                    "I9: the checkpoint of {label} from which forks may start is gone"
                ));
            }
        }
    }

    for (digest, _) in cluster.library().blobs().referenced() {
        if !world.is_on_majority(digest) {
            return Err(format!(
                "I9: referenced blob {digest:?} is not on a majority of the nodes"
            ));
        }
    }

    Ok(())
}

/// Without faults, a sweep with `resources.preempt` starts within this time. Epochs take at most a
/// second, and it may have to wait for two.
const URGENT_WAIT_MS_MAX: u64 = 3_000;

/// Checks that a sweep keeps its limit of parallel trials, and that no trial starves: an urgent one
/// soon gets a slot, and one that is interrupted again and again gets further in between.
fn check_slots(world: &World<'_>, sweep: &Sweep) -> Result<(), String> {
    let name = &sweep.name;
    let running = sweep.running().len();
    if sweep
        .spec
        .parallel_max()
        .is_some_and(|max| running > max as usize)
    {
        return Err(format!(
            "I11: {name} runs {running} trials at the same time"
        ));
    }

    let faults = world.scenario.faults;
    if faults.until_ms > 0 {
        return Ok(());
    }

    let has_started = sweep.trials().iter().any(|trial| !trial.history.is_empty());
    let submitted_ms = world.scenario.submit_every_ms * u64::from(sweep.id.0);
    let waited_ms = world.queue.now().saturating_sub(submitted_ms);
    // An event that overtakes another is sent again after two seconds, and that may happen several
    // times. So the waiting time says something about interruptions only without delays.
    let is_late = faults.delay_ms_max == 0 && waited_ms > URGENT_WAIT_MS_MAX;
    if sweep.spec.resources.preempt && !has_started && is_late {
        return Err(format!("I13: {name} has waited {waited_ms} ms for a slot"));
    }

    for trial in sweep
        .live()
        .filter(|trial| sweep.was_preempted(trial.number))
    {
        let mut attempts = trial.history.windows(3);
        if attempts.any(|three| three[0].from_step == three[2].from_step) {
            let label = sweep.label_of(trial.number);
            return Err(format!(
                "I13: {label} was interrupted twice without getting further"
            ));
        }
    }

    Ok(())
}

fn is_search(sweep: &Sweep) -> bool {
    sweep.spec.search.is_some() && !sweep.spec.kind().is_of_deployment()
}

/// Checks at the end of the run.
pub(crate) fn check_at_end(world: &mut World<'_>) -> Result<(), String> {
    check_while_running(world)?;
    let Some(cluster) = world.cluster().cloned() else {
        return Err("there is no leader at the end of the run".to_owned());
    };

    check_results(world, &cluster)?;
    let restored = Cluster::decode(&cluster.encode()).map_err(|e| format!("I16: {e}"))?;
    if restored != cluster {
        return Err("I16: the state after a snapshot differs".to_owned());
    }

    for worker in &world.workers {
        if worker
            .slots
            .iter()
            .any(|executor| executor.attempt.is_some())
        {
            return Err(format!("worker {} still runs something", worker.id.0));
        }
    }

    for sweep in cluster.sweeps().filter(|s| is_search(s)) {
        let limit = sweep.spec.search.as_ref().and_then(|s| s.limit.trials);
        let kind = sweep.scheduler().kind();
        // The number of forks depends on the faults, but each population member, or its
        // replacement, completes once.
        let is_complete = match kind.population() {
            None => limit == Some(sweep.next),
            Some(members) => {
                limit >= Some(sweep.next) && sweep.count(TrialState::Completed) == members
            }
        };

        if !is_complete {
            let name = &sweep.name;
            let trials = sweep.next;
            let counts = sweep.counts();
            return Err(format!("{name} ended with {trials} trials: {counts:?}"));
        }

        let is_pruned = |number: &u32| {
            let trial = sweep.trial(*number);
            trial.is_some_and(|trial| trial.state == TrialState::Pruned)
        };
        if let Some(number) = sweep.scheduler().unpromoted().iter().find(|n| is_pruned(n)) {
            let name = &sweep.name;
            return Err(format!(
                "{name}/{number} is among the best of its rung and was not promoted"
            ));
        }

        let ends_trials_early = matches!(
            kind,
            SchedulerKind::Median { .. } | SchedulerKind::Plateau { .. }
        );
        for trial in sweep.trials() {
            let epochs = trial.epochs();
            let budget = sweep.spec.budget();
            // Trials may end early with a reason: the plateau rule completes them, and the median
            // rule stops them. A trial that trained ahead of its promotion
            // (`cluster/search/speculation.rs`) is pruned if its turn does not come. If its worker
            // died after the last value, such a trial has all its epochs.
            let recalled =
                trial.state == TrialState::Pruned && trial.reason == Some(Reason::NeverPromoted);
            let has_ended_early = (ends_trials_early && trial.reason.is_some()) || recalled;
            if (trial.state == TrialState::Completed) != (epochs == budget) && !has_ended_early {
                let number = trial.number;
                let state = trial.state;
                let reason = trial.reason.as_deref().unwrap_or("no reason");
                return Err(format!(
                    "{}/{number} is {state:?} after {epochs} of {budget} epochs: {reason}",
                    sweep.name
                ));
            }
        }

        world.report.trials += sweep.next;
        let overruled = (0..sweep.next).flat_map(|number| sweep.overruled_attempts(number));
        world.report.overruled += overruled.count() as u32;
        let forks = sweep.trials().iter().filter(|t| t.parent.is_some()).count();
        world.report.forks += forks as u32;
    }

    let attempts = world.report.attempts;
    let trials = world.report.trials;
    if world.scenario.forbids_retries() && attempts != trials {
        return Err(format!(
            "without faults of workers, each trial needs one attempt: {trials} trials took {attempts}"
        ));
    }

    check_no_leaked_blobs(world)
}

/// Maximum number of blobs that an attempt can leave without a reference: one for each checkpoint,
/// and trials have at most 9 epochs. The other blobs of a checkpoint are shared.
const ORPHANS_PER_ATTEMPT: u64 = 9;

/// Checks that the leader's disk has no blobs without a reference, except for uploads whose
/// checkpoint was never accepted.
fn check_no_leaked_blobs(world: &World<'_>) -> Result<(), String> {
    let Some((leader, cluster)) = world.leader().zip(world.cluster()) else {
        return Ok(());
    };
    let referenced: BTreeSet<Digest> = cluster
        .library()
        .blobs()
        .referenced()
        .map(|(d, _)| *d)
        .collect();
    let stored = world.machines[leader].disk.blobs();
    let orphans = stored.filter(|d| !referenced.contains(d)).count() as u64;
    // Checkpoints of outdated attempts are refused after their upload. In a real fleet, such blobs
    // are deleted later.
    let orphans_max = u64::from(world.report.attempts) * ORPHANS_PER_ATTEMPT;
    if orphans > orphans_max {
        return Err(format!(
            "{orphans} blobs have no reference, at most {orphans_max} are allowed"
        ));
    }
    Ok(())
}

/// I6 and I10: the parameters are those that the sampler gives in a run without faults, and the
/// values are those that the trial computes. Samplers that use results are not checked, because
/// results arrive in another order.
fn check_results(world: &World<'_>, cluster: &Cluster) -> Result<(), String> {
    for sweep in cluster.sweeps().filter(|s| is_search(s)) {
        let mut reference = Suggester::new();
        reference.add_sweep(SweepId(0), &sweep.spec, sweep.sources());
        let (expected, _) = reference.suggest(SweepId(0), 0, sweep.next);
        let sampler = sweep.spec.sampler();
        let uses_results = sampler.is_some_and(|s| s.uses_results());
        let is_predictable = world.acknowledged.contains(&sweep.name) && !uses_results;

        for (trial, parameters) in sweep.trials().iter().zip(&expected) {
            let label = sweep.label_of(trial.number);
            let forked = fork_parameters(sweep, trial)?;
            let parameters = forked.as_ref().unwrap_or(parameters);
            if is_predictable && trial.parameters != *parameters {
                return Err(format!("I10: {label} has unexpected parameters"));
            }
            let spec = sweep.spec.with_parameters(&trial.parameters);
            let Ok(ModelSpec::Noop { x, .. }) = spec.map(|s| s.model) else {
                return Err(format!("{label} is not a no-op trial"));
            };
            let mut last = trial.parent.map_or(0, |(_, step)| step);
            for observation in &trial.observations {
                let epoch = observation.epoch;
                if observation.value != objective(x, epoch) {
                    return Err(format!("I6: {label} has a wrong value at epoch {epoch}"));
                }
                if epoch != last + 1 {
                    return Err(format!("I6: {label} has no value at epoch {}", last + 1));
                }
                last = epoch;
            }
        }
    }

    Ok(())
}

/// Computes the parameters of a fork from those of its parent, the seed and its number. `None` if
/// the trial is no fork.
fn fork_parameters(sweep: &Sweep, trial: &Trial) -> Result<Option<Assignment>, String> {
    let (Some((number, epoch)), Some(search)) = (trial.parent, &sweep.spec.search) else {
        return Ok(None);
    };
    let label = sweep.label_of(trial.number);
    let parent = sweep.trial(number).filter(|_| number < trial.number);
    let parent = parent.ok_or_else(|| format!("{label} has no parent"))?;
    // A parent that is a fork itself also has the epochs before it was forked.
    let reached = parent
        .parent
        .map_or(0, |(_, step)| step)
        .max(parent.epochs());
    if reached < epoch {
        return Err(format!(
            "{label} was forked at epoch {epoch}, which its parent never reached"
        ));
    }
    let kind = search.scheduler;
    let space = &search.space;
    let parameters = explore(
        kind,
        space,
        |_| false,
        &parent.parameters,
        search.seed,
        trial.number,
    );
    Ok(parameters)
}
