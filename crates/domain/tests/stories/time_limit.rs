//! How `auto` spends a limit of time.

use bonfire_domain::leader::suggester;
use bonfire_search::Event;

use super::*;

/// One slot runs trials whose epochs take a second, until `seconds` have passed. Each trial is
/// worse than those before it. Returns the trials that got an epoch, in order.
fn search(limit: &str, seconds: usize) -> (Story, Vec<u32>) {
    let mut story = Story::new();
    story.join(1, 1);
    let search = SOBOL.replace("SCHEDULER", "auto").replace("sobol", "auto");
    story.submit(&noop(&search.replace("trials: 3", limit)));

    let mut order = Vec::new();
    while order.len() < seconds {
        let sweep = story.cluster.sweeps().next().unwrap();
        let number = *sweep.running().first().unwrap();
        let trial = sweep.live_trial(number).unwrap();
        let epoch = trial.epochs() + 1;
        let is_last = epoch == trial.target_epoch;

        story.now += 1_000;
        story.observe(1, number, epoch, f64::from(number + 1));
        if is_last {
            story.save(1, number, epoch, f64::from(number + 1));
            story.end(1, number, AttemptEnd::Reached);
        }
        order.push(number);
    }
    (story, order)
}

fn timed(story: &Story) -> Vec<f64> {
    let events = suggester::events(story.cluster.sweeps().next().unwrap());
    let seconds = |(_, event)| match event {
        Event::Timed { seconds, .. } => Some(seconds),
        _ => None,
    };
    events.into_iter().filter_map(seconds).collect()
}

#[test]
fn the_best_trial_is_finished_before_the_time_is_over() {
    let complete = |order: &[u32]| order.iter().filter(|number| **number == 0).count() == 9;
    let (story, order) = search("time: 18s", 17);
    assert!(complete(&order), "{order:?}");
    let newest = order.iter().max().unwrap();
    assert!(!order[12..].contains(newest), "{order:?}");
    assert_eq!(timed(&story), vec![1.0; *newest as usize + 1]);

    let (_, order) = search("time: 1h", 17);
    assert!(!complete(&order), "{order:?}");
}

#[test]
fn a_limit_of_trials_keeps_times_from_the_sampler() {
    let (story, _) = search("trials: 50, time: 1h", 8);
    assert_eq!(timed(&story), [0.0; 0]);
}
