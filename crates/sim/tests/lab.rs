//! Users who share GPUs.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::ops::Range;

use bonfire_domain::spec;
use bonfire_sim::{LabJob, LabRun, TraceError, run_lab, schedule_trace};

const MINUTE: u64 = 60;
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// A program that never saves. `rest`: further lines of its spec.
fn job(user: &str, submit_s: u64, duration_s: u64, resources: &str, rest: &str) -> LabJob {
    let text = format!(
        "kind: sweep\nversion: 1\nname: job\ncommand: [train]\nresources: {{ {resources} }}\n{rest}\n"
    );
    LabJob {
        user: user.to_owned(),
        submit_s,
        spec: spec::check(text.as_bytes(), &[]).unwrap(),
        duration_s,
        save_every_s: 0,
        restart_s: MINUTE,
    }
}

fn saving(save_every_s: u64, job: LabJob) -> LabJob {
    LabJob {
        save_every_s,
        ..job
    }
}

fn search(scheduler: &str, trials: u32) -> String {
    format!(
        "search:\n  objective: {{ metric: loss, goal: minimize }}\n  sampler: {{ kind: random, seed: 1 }}\n  scheduler: {{ kind: {scheduler} }}\n  \
         limit: {{ trials: {trials} }}\n  parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}"
    )
}

fn times(runs: &[LabRun], job: usize) -> Vec<(u64, u64)> {
    let own = runs.iter().filter(|run| run.job == job);
    own.map(|run| (run.start_s, run.end_s)).collect()
}

fn first_start(runs: &[LabRun], job: usize) -> u64 {
    times(runs, job).first().map_or(u64::MAX, |run| run.0)
}

/// The mean number of GPUs that some jobs have had in a period.
fn gpus(runs: &[LabRun], jobs: &Range<usize>, period: &Range<u64>) -> f64 {
    let seconds = |run: &LabRun| {
        let gpus: usize = run.places.iter().map(|(_, gpus)| gpus.len()).sum();
        let start = run.start_s.max(period.start);
        let end = run.end_s.min(period.end);
        end.saturating_sub(start) * gpus as u64
    };
    let own = runs.iter().filter(|run| jobs.contains(&run.job));
    own.map(seconds).sum::<u64>() as f64 / (period.end - period.start) as f64
}

/// Ann has one sweep, Bob three that come an hour later, and Cem single jobs of different lengths.
fn week(allows_fair_share_preemption: bool) -> Vec<LabRun> {
    let sweep = |user, submit_s, epoch_s: u64, scheduler| {
        let search = search(scheduler, 100_000);
        saving(epoch_s, job(user, submit_s, 9 * epoch_s, "gpu: 1", &search))
    };
    let mut jobs = vec![
        sweep("ann", 0, 50 * MINUTE, "median"),
        sweep("bob", HOUR, 70 * MINUTE, "asha, max: 9, pause: false"),
        sweep("bob", HOUR, 90 * MINUTE, "asha, max: 9, pause: true"),
        sweep("bob", HOUR, 80 * MINUTE, "median"),
    ];
    let single = |n: u64| saving(HOUR, job("cem", 2 * HOUR, (9 + n % 7) * HOUR, "gpu: 1", ""));
    jobs.extend((0..110).map(single));
    run_lab(&jobs, 2, allows_fair_share_preemption, 7 * DAY)
}

#[track_caller]
fn check_week(runs: &[LabRun]) {
    for day in 1..7 {
        let day = day * DAY..(day + 1) * DAY;
        let users = [0..1, 1..4, 4..usize::MAX].map(|jobs| gpus(runs, &jobs, &day));
        assert!(users.iter().sum::<f64>() > 15.99, "{users:?} in {day:?}");
        assert!(users.iter().all(|n| *n > 4.9), "{users:?} in {day:?}");
    }
    let days = DAY..7 * DAY;
    let users = [0..1, 1..4, 4..usize::MAX].map(|jobs| gpus(runs, &jobs, &days));
    let is_third = |n: &f64| (n / (16.0 / 3.0) - 1.0).abs() < 0.07;
    assert!(users.iter().all(is_third), "{users:?}");
    let bobs = [1..2, 2..3, 3..4].map(|jobs| gpus(runs, &jobs, &days));
    let is_equal = |n: &f64| (n / (users[1] / 3.0) - 1.0).abs() < 0.15;
    assert!(bobs.iter().all(is_equal), "{bobs:?}");

    let mut starts: BTreeMap<(usize, u32), Vec<u64>> = BTreeMap::new();
    for run in runs {
        let trial = starts.entry((run.job, run.trial)).or_default();
        trial.push(run.start_s);
    }
    for run in runs.iter().filter(|run| run.is_interrupted) {
        let mut own = starts[&(run.job, run.trial)].iter().copied();
        let again = own.find(|start| *start >= run.end_s).unwrap_or(u64::MAX);
        let others = starts.range((run.job, 0)..(run.job + 1, 0));
        let mut new = others.map(|(_, starts)| starts[0]);
        let overtaking = new.find(|start| (run.end_s..again).contains(start));
        assert_eq!(overtaking, None, "a new trial has overtaken {run:?}");
        let takes_over = |next: &&LabRun| next.start_s == run.end_s && next.places == run.places;
        let next = runs.iter().find(takes_over);
        assert!(next.is_some_and(|next| next.job != run.job), "{run:?}");
    }
}

#[test]
fn shares_stay_equal_for_a_week_in_which_nothing_is_interrupted() {
    let runs = week(false);
    assert!(!runs.iter().any(|run| run.is_interrupted));
    check_week(&runs);
}

#[test]
fn shares_stay_equal_for_a_week_in_which_trials_make_way_but_not_for_their_own_sweep() {
    let runs = week(true);
    assert!(runs.iter().any(|run| run.is_interrupted));
    check_week(&runs);
}

#[test]
fn a_higher_priority_gets_all_gpus_that_become_free_at_once() {
    let tune = search("none", 8);
    let jobs = [
        job("eve", 0, HOUR, "gpu: 8", ""),
        job("ann", 1, HOUR, "gpu: 1", &tune),
        job("bob", 2, HOUR, "gpu: 1, priority: 1", &tune),
    ];
    let runs = run_lab(&jobs, 1, false, DAY);
    assert_eq!(times(&runs, 2), [(HOUR, 2 * HOUR); 8]);
}

#[test]
fn users_whose_jobs_fill_the_fleet_get_equal_time() {
    let jobs = [
        job("ann", 0, 4 * HOUR, "gpu: 8", &search("none", 100)),
        job("bob", 0, HOUR, "gpu: 8", &search("none", 100)),
    ];
    let ann = gpus(&run_lab(&jobs, 1, false, 4 * DAY), &(0..1), &(0..4 * DAY));
    assert!((3.6..4.4).contains(&ann), "{ann}");
}

#[test]
fn kept_gpus_run_the_jobs_that_end_in_time() {
    let limit = |time: &str| format!("limits: {{ time: {time} }}");
    let jobs = [
        job("ann", 0, 3 * HOUR, "gpu: 1", &limit("4h")),
        job("bob", 1, HOUR, "gpu: 8", ""),
        job("cem", 2, HOUR, "gpu: 1", ""),
        job("cem", 3, HOUR, "gpu: 1", &limit("5h")),
        job("cem", 4, HOUR, "gpu: 1", &limit("2h")),
    ];
    let runs = run_lab(&jobs, 1, false, DAY);
    let starts = [1, 2, 3, 4].map(|job| first_start(&runs, job));
    assert_eq!(starts, [3 * HOUR, 4 * HOUR, 4 * HOUR, 4]);
}

#[test]
fn jobs_that_seem_short_use_kept_gpus_only_beside_a_long_one() {
    let jobs = [
        job("ann", 0, 2 * HOUR, "gpu: 1", ""),
        job("cem", HOUR, 7 * MINUTE, "gpu: 1", &search("none", 1_000)),
        job("bob", HOUR + 1, HOUR, "gpu: 8", ""),
    ];
    let runs = run_lab(&jobs, 1, false, 3 * HOUR);
    assert!(gpus(&runs, &(1..2), &(HOUR..2 * HOUR)) > 6.9);
    assert!(first_start(&runs, 2) <= 2 * HOUR + 14 * MINUTE);
}

#[test]
fn a_large_job_does_not_starve_although_its_user_has_had_more_than_the_others() {
    // One other user leaves the machine empty for a moment now and then, and two never do.
    for others in [1, 2] {
        let tune = search("none", 1_000);
        let mut jobs = vec![
            job("ann", 0, 5 * DAY, "gpu: 8", ""),
            job("ann", 5 * DAY + MINUTE, HOUR, "gpu: 8", ""),
            job("bob", DAY, HOUR, "gpu: 1", &tune),
            job("cem", DAY, HOUR + 1, "gpu: 1", &tune),
        ];
        jobs.truncate(2 + others);
        let runs = run_lab(&jobs, 1, false, 6 * DAY + 6 * HOUR);
        let start = first_start(&runs, 1);
        assert!(start <= 6 * DAY + 3 * HOUR, "{others}: {start}");
        if others == 1 {
            let used = gpus(&runs, &(0..3), &(5 * DAY..6 * DAY));
            assert!(used > 7.5, "{used}");
        }
    }
}

#[test]
fn a_users_new_jobs_come_before_their_long_sweep_but_only_for_a_day() {
    let mut jobs = vec![job("ann", 0, HOUR, "gpu: 8", &search("none", 2))];
    jobs.extend((0..40).map(|n| job("ann", n * HOUR + 1, HOUR, "gpu: 8", "")));
    let runs = run_lab(&jobs, 1, false, 2 * DAY);
    assert_eq!(times(&runs, 0), [(0, HOUR), (25 * HOUR, 26 * HOUR)]);
}

#[test]
fn a_trial_makes_way_only_after_a_save_and_if_that_is_allowed() {
    let whole = vec![(0, 5 * HOUR)];
    let parts = vec![(0, 2 * HOUR), (2 * HOUR + MINUTE, 5 * HOUR + 2 * MINUTE)];
    for (allows_fair_share_preemption, save_every_s, preemptible, expected) in [
        (true, HOUR, "auto", &parts),
        (false, HOUR, "auto", &whole),
        (true, 0, "true", &whole),
        (true, HOUR, "false", &whole),
    ] {
        let resources = format!("gpu: 4, preemptible: {preemptible}");
        let long = saving(save_every_s, job("ann", 0, 5 * HOUR, &resources, ""));
        let short = job("bob", HOUR + MINUTE, MINUTE, "gpu: 1", "");
        let runs = run_lab(
            &[long.clone(), long, short],
            1,
            allows_fair_share_preemption,
            DAY,
        );
        assert_eq!(times(&runs, 0), whole);
        assert_eq!(&times(&runs, 1), expected, "{resources}");
    }
}

#[test]
fn a_trace_gets_a_schedule_or_an_error() {
    let columns = "job,user,submit_s,gpus,duration_s,limit_s,save_every_s,restart_s";
    let trace = format!("{columns}\nj1,u1,5,16,100,900,30,10\nj2,u2,6,3,50,,,\n");
    let expected = "job,start_s,end_s,machines\nj1,5,105,0:01234567 1:01234567\nj2,105,155,0:012\n";
    assert_eq!(schedule_trace(&trace, 2, true).unwrap(), expected);
    let name = "j1".to_owned();
    let too_large = schedule_trace(&trace, 1, true);
    assert_eq!(too_large, Err(TraceError::NeverStarts { name }));
    let error = schedule_trace(&trace.replace(",50,", ",x,"), 2, true).unwrap_err();
    assert_eq!(error.to_string(), "line 3: \"x\" is not a whole number");
}
