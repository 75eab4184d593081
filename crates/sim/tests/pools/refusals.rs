//! Clusters that are full or do not answer, and how often they are asked.

use bonfire_domain::leader::pool::{ClusterError, JobState};

use super::world::{MINUTE, SECOND, World};
use super::{HOUR, behaviour, check_completes, explanation, settings};

/// A pool of at most eight jobs, in a cluster that takes this many.
fn limited(jobs_max: usize) -> World {
    let mut world = World::new(settings(8, 1), behaviour());
    world.behaviour.jobs_max = jobs_max;
    world.behaviour.trial_ms = |_| 2 * HOUR;
    world
}

#[test]
fn a_limit_lowers_what_is_asked_for_until_it_is_lifted() {
    let mut world = limited(2);
    let sweep = world.submit(8, "");
    world.pass(10 * MINUTE + 30 * SECOND);
    // Those of the first request, and then one a minute.
    assert_eq!((world.live_jobs(), world.totals.refusals), (2, 6 + 10));
    assert_eq!(world.document().state, "full");
    assert!(explanation(&mut world, sweep).ends_with("no more jobs for now: too many jobs"));
    let job = world.with_workers().remove(0);
    world.end_job(&job, JobState::Ended);
    world.pass(10 * SECOND);
    assert_eq!((world.live_jobs(), world.totals.refusals), (2, 16));
    world.behaviour.jobs_max = usize::MAX;
    world.pass(MINUTE);
    assert_eq!((world.live_jobs(), &*world.document().state), (8, "ready"));
    check_completes(&mut world, sweep);
}

#[test]
fn a_group_waits_until_other_jobs_of_the_user_leave_room() {
    let mut world = limited(0);
    let sweep = world.submit(1, "resources: { workers: 4 }");
    for jobs_max in [2, 4] {
        world.pass(HOUR);
        assert_eq!(world.document().state, "full");
        world.behaviour.jobs_max = jobs_max;
    }
    world.pass(2 * MINUTE);
    assert_eq!(world.sweep(sweep).running().len(), 1);
    check_completes(&mut world, sweep);
}

#[test]
fn a_job_that_ends_is_replaced_although_unknown_refusals_pause_the_pool() {
    let mut world = limited(1);
    world.behaviour.refusal = ClusterError::Broken;
    let sweep = world.submit(8, "");
    world.pass(2 * MINUTE);
    assert_eq!(world.document().state, "paused");
    let job = world.with_workers().remove(0);
    world.end_job(&job, JobState::Ended);
    world.pass(15 * SECOND);
    assert_eq!(world.live_jobs(), 1);
    check_completes(&mut world, sweep);
}

#[test]
fn a_silent_cluster_is_waited_for_and_no_job_is_lost_or_doubled() {
    // Three of the six requests arrive, but no answer does.
    let mut world = limited(3);
    world.behaviour.is_silent = true;
    let sweep = world.submit(6, "");
    world.pass(MINUTE);
    let job = world.with_workers().remove(0);
    world.end_job(&job, JobState::Ended);
    world.pass(HOUR);
    assert_eq!(world.document().state, "busy");
    assert_eq!((world.totals.starts.len(), world.totals.refusals), (3, 3));
    assert!(world.stored.contains_key(&job));
    world.behaviour.is_silent = false;
    world.behaviour.jobs_max = usize::MAX;
    world.pass(2 * MINUTE);
    assert_eq!(world.sweep(sweep).running().len(), 6);
    assert_eq!(
        (world.totals.starts.len(), world.document().reason),
        (7, None)
    );
    check_completes(&mut world, sweep);
}

#[test]
fn the_cluster_is_asked_seldom_and_not_while_all_jobs_work() {
    let mut world = limited(usize::MAX);
    world.behaviour.nodes = 0;
    let sweep = world.submit(8, "");
    world.pass(HOUR);
    assert!(world.totals.lists.len() < 125, "{:?}", world.totals.lists);
    world.behaviour.nodes = 8;
    world.pass(MINUTE);
    let lists = world.totals.lists.len();
    world.pass(HOUR);
    assert_eq!(world.totals.lists.len(), lists);
    check_completes(&mut world, sweep);
    let mut pairs = world.totals.lists.windows(2);
    assert!(pairs.all(|pair| pair[1] - pair[0] >= 10 * SECOND));
}
