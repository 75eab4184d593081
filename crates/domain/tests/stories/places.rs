//! Where trials go, and how long they may take there.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::cluster::{SweepState, plan_edit};
use bonfire_domain::leader::Input;
use bonfire_domain::leader::placement::decide_starts;
use bonfire_domain::messages::order::{WorkerEvent, WorkerStatus};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::place::Place;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::{Load, describe_gpu};
use bonfire_domain::spec::{self, Spec};
use bonfire_domain::{AttemptId, Cluster, SweepId, WorkerId};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::story::{Story, worker_info};

const GIB: u64 = 1 << 30;
const MEMORY_GIB: u64 = 10;

/// A worker with four slots for the CPU. `gpus`: a letter for each; `L` has 80 GiB, and `s` 24 GiB.
fn machine(number: u64, gpus: &str) -> WorkerInfo {
    let mut info = worker_info(number, 4);
    info.memory = MEMORY_GIB * GIB;
    info.labels.insert("programs".to_owned(), "yes".to_owned());
    for (index, model) in gpus.chars().enumerate() {
        let device = format!("cuda:{index}");
        let bytes = if model == 'L' { 80 * GIB } else { 24 * GIB };
        let labels = describe_gpu(&device, Some(model.to_string()), Some(bytes));
        info.labels.extend(labels);
        info.slots.extend(vec![SlotInfo { device }; 4]);
    }
    info
}

fn join(story: &mut Story, number: u64, gpus: &str) {
    story.join_as(machine(number, gpus), None);
}

fn fleet(machines: &[&str]) -> Story {
    let mut story = Story::new();
    for (number, gpus) in (1..).zip(machines) {
        join(&mut story, number, gpus);
    }
    story
}

fn job(number: usize, resources: &str) -> String {
    format!(
        "kind: sweep\nversion: 1\nname: job{number}\ncommand: [a]\nresources: {{ {resources} }}\n"
    )
}

/// Returns the GPUs of the job as `worker.gpu`, or why it waits.
fn submit(story: &mut Story, resources: &str) -> String {
    let number = story.cluster.sweeps().count();
    story.submit(&job(number, resources));
    place_of(story, number)
}

fn place_of(story: &Story, number: usize) -> String {
    let cluster = &story.cluster;
    let sweep = cluster.sweep(SweepId(number as u32)).unwrap();
    let members = members(cluster).into_iter();
    let mut gpus = Vec::new();
    for (_, place) in members.filter(|(id, _)| id.trial.sweep == sweep.id) {
        let devices = place.devices(&cluster.worker(place.worker).unwrap().info);
        let name = |device: &&str| device.replace("cuda:", &format!("{}.", place.worker.0));
        gpus.extend(devices.iter().map(name));
    }
    if gpus.is_empty() {
        story.leader.why_sweep(cluster, sweep).unwrap()
    } else {
        gpus.join(" ")
    }
}

fn members(cluster: &Cluster) -> Vec<(AttemptId, Place)> {
    let all = cluster.workers().flat_map(|w| cluster.places_on(w));
    all.map(|(id, _, place)| (id, place)).collect()
}

fn end(story: &mut Story, sweep: SweepId) {
    for (id, place) in members(&story.cluster) {
        if id.trial.sweep == sweep {
            let end = AttemptEnd::Reached;
            story.report(place.worker.0, "ended", WorkerEvent::Ended { id, end });
        }
    }
}

#[track_caller]
fn check_waits(found: &str, reason: &str) {
    assert!(
        found.starts_with("waits") && found.contains(reason),
        "{found}"
    );
}

#[test]
fn the_gpus_of_a_trial_need_not_be_adjacent() {
    let mut story = fleet(&["LLL"]);
    for _ in 0..3 {
        submit(&mut story, "gpu: 1");
    }
    end(&mut story, SweepId(0));
    end(&mut story, SweepId(2));
    assert_eq!(submit(&mut story, "gpu: 2"), "1.0 1.2");
    assert_eq!(
        Cluster::decode(&story.cluster.encode()).unwrap(),
        story.cluster
    );
}

#[test]
fn the_fullest_machine_and_the_fullest_gpu_come_first() {
    let mut story = fleet(&["LLLL", "LLL"]);
    for (resources, expected) in [
        ("gpu: 0.33", "2.0"),
        ("gpu: 1", "2.1"),
        ("gpu: 2", "1.0 1.1"),
        ("gpu: 0.33", "2.0"),
        ("gpu: 0.33", "2.0"),
        ("gpu: 0.25", "2.2"),
    ] {
        assert_eq!(submit(&mut story, resources), expected, "{resources}");
    }
}

#[test]
fn models_are_only_mixed_if_the_fleet_has_too_few_of_each() {
    let mut story = fleet(&["Ls", "sL"]);
    assert_eq!(submit(&mut story, "gpu: 1, workers: 2"), "1.0 2.1");
    end(&mut story, SweepId(0));
    assert_eq!(submit(&mut story, "gpu: 2"), "1.0 1.1");
    assert_eq!(submit(&mut story, "gpu: 1, gpu_memory: 40GB"), "2.1");
    let large = submit(&mut story, "gpu: 1, gpu_memory: 100GiB");
    check_waits(&large, "no worker has a GPU with at least 100.0 GiB");
}

#[test]
fn a_trial_waits_for_memory() {
    let mut story = fleet(&["LL"]);
    assert_eq!(submit(&mut story, "gpu: 1, memory: 6GiB"), "1.0");
    check_waits(&submit(&mut story, "gpu: 1, memory: 6GiB"), "memory");
    end(&mut story, SweepId(0));
    assert_eq!(place_of(&story, 1), "1.0");
}

#[test]
fn a_trial_waits_for_a_worker_that_is_away_instead_of_mixing_models() {
    let mut story = fleet(&["Ls", "LL"]);
    let worker = WorkerId(2);
    story.lead(Input::Disconnected { worker });
    story.pass(6_000);
    check_waits(&submit(&mut story, "gpu: 2"), "w2, which is away");
    // It is started again, with a new id. A moment passes before the log has it.
    let mut info = machine(3, "LL");
    "w2".clone_into(&mut info.name);
    let greeting = Input::Connected {
        info,
        status: WorkerStatus::default(),
    };
    let delayed = story.leader.step(story.time(), &story.cluster, greeting);
    check_waits(&submit(&mut story, "gpu: 2"), "w2, which is away");
    story.act(delayed);
    assert_eq!(place_of(&story, 0), "3.0 3.1");
}

#[test]
fn the_time_of_a_search_only_counts_while_a_trial_runs() {
    let mut story = Story::new();
    let search = super::SOBOL.replace("SCHEDULER", "none");
    story.submit(&super::noop(&search.replace("trials: 3", "time: 2s")));
    story.pass(100);
    story.pass(60_000);
    story.join(1, 1);
    story.pass(1_800);
    let state = |story: &Story| story.cluster.sweep(SweepId(0)).unwrap().state.clone();
    assert_eq!(state(&story), SweepState::Running);
    story.pass(100);
    assert_ne!(state(&story), SweepState::Running);
}

#[test]
fn edited_limits_are_sent_again_with_each_heartbeat() {
    let mut story = fleet(&[""]);
    story.submit(&(job(0, "slots: 1") + "limits: { time: 1m }"));
    let set = [("limits.time".to_owned(), "1h".to_owned())];
    let edit = plan_edit(story.cluster.sweep(SweepId(0)).unwrap(), &set).unwrap();
    let limits = Spec::from_canonical(&edit.spec).unwrap().limits;
    let warning = story
        .leader
        .why_limits_stay(&story.cluster, SweepId(0), limits);
    assert_eq!(warning, None);
    let command = edit.command(SweepId(0), String::new(), story.time().wall);
    story.apply(None, vec![command]);
    let worker = WorkerId(1);
    let status = WorkerStatus::default();
    story.lead(Input::Heartbeat { worker, status });
    assert_eq!(story.text.matches("RaiseLimits").count(), 2);
}

/// What a job asks for.
#[derive(Clone, Copy, Debug)]
struct Wish {
    /// Of a GPU. 0: `slots` for the CPU.
    percent: u64,
    slots: u64,
    workers: u64,
    memory_gib: u64,
    is_large: bool,
}

impl Wish {
    fn resources(self) -> String {
        let mut text = match self.percent {
            0 => format!("slots: {}", self.slots),
            percent => format!("gpu: {}", percent as f64 / 100.0),
        };
        text += &format!(", workers: {}", self.workers);
        if self.memory_gib > 0 {
            text += &format!(", memory: {}GiB", self.memory_gib);
        }
        if self.is_large {
            text += ", gpu_memory: 40GiB";
        }
        text
    }
}

fn wishes() -> impl Strategy<Value = Wish> {
    let percent = prop::sample::select(vec![0, 25, 33, 40, 50, 67, 100, 100, 200, 300]);
    let parts = (percent, 1..3_u64, 0..5_u64, 0..10_u64, 0..4_u8);
    parts.prop_map(
        |(percent, slots, workers, memory, large): (u64, u64, u64, u64, u8)| Wish {
            percent,
            slots,
            workers: workers.saturating_sub(1).max(1),
            memory_gib: memory.saturating_sub(4),
            is_large: large == 0 && percent > 0,
        },
    )
}

/// What is taken of a machine, counted from the wishes.
#[derive(Clone, Default)]
struct Taken {
    slots: u64,
    memory_gib: u64,
    percent: BTreeMap<usize, u64>,
}

/// How many members with this wish fit on a machine. `model`: only on such GPUs.
fn room(wish: Wish, gpus: &str, taken: &Taken, model: Option<char>) -> u64 {
    let suits = |gpu: char| model.is_none_or(|m| m == gpu) && (gpu == 'L' || !wish.is_large);
    let gpus = gpus.chars().enumerate().filter(|(_, gpu)| suits(*gpu));
    let left = gpus.map(|(index, _)| 100 - taken.percent.get(&index).unwrap_or(&0));
    let members = match wish.percent {
        0 => (4 - taken.slots) / wish.slots,
        part @ 1..100 => left.map(|left| left / part).sum(),
        whole => left.filter(|left| *left == 100).count() as u64 * 100 / whole,
    };
    let in_memory = (MEMORY_GIB - taken.memory_gib).checked_div(wish.memory_gib);
    members.min(in_memory.unwrap_or(u64::MAX))
}

fn fits(wish: Wish, machines: &[&str], taken: &[Taken], model: Option<char>) -> bool {
    let all = machines.iter().zip(taken);
    let members = all.map(|(gpus, taken)| room(wish, gpus, taken, model));
    members.sum::<u64>() >= wish.workers
}

fn fits_one_model(wish: Wish, machines: &[&str], taken: &[Taken]) -> bool {
    "Ls".chars()
        .any(|model| fits(wish, machines, taken, Some(model)))
}

/// Checks that each attempt has what it has asked for, and that nothing is given twice.
fn count_taken(machines: &[&str], attempts: &[(Wish, Vec<Place>)]) -> Vec<Taken> {
    let idle = vec![Taken::default(); machines.len()];
    let mut all = idle.clone();
    let mut slots = BTreeSet::new();
    for (wish, places) in attempts {
        let mut models = BTreeSet::new();
        for place in places {
            assert!(place.slot_ids().all(|slot| slots.insert(slot)));
            let index = place.worker.0 as usize - 1;
            let taken = &mut all[index];
            let numbers = place.slots.iter().map(|s| s.0 as usize);
            taken.slots += numbers.clone().filter(|slot| *slot < 4).count() as u64;
            taken.memory_gib += wish.memory_gib;
            let gpus: BTreeSet<usize> = numbers
                .filter_map(|slot| (slot / 4).checked_sub(1))
                .collect();
            assert_eq!(gpus.len() as u64, wish.percent.div_ceil(100));
            for gpu in gpus {
                *taken.percent.entry(gpu).or_default() += wish.percent.min(100);
                models.insert(machines[index].as_bytes()[gpu]);
            }
            assert!(taken.memory_gib <= MEMORY_GIB && taken.percent.values().all(|p| *p <= 100));
        }
        assert!(!wish.is_large || !models.contains(&b's'));
        assert!(models.len() <= 1 || !fits_one_model(*wish, machines, &idle));
    }
    all
}

/// Checks what runs, and that `next` is placed exactly if it fits.
fn check_fleet(cluster: &Cluster, machines: &[&str], submitted: &[Wish], next: Wish) {
    let mut load = Load::new();
    let mut attempts: BTreeMap<SweepId, (Wish, Vec<Place>)> = BTreeMap::new();
    for (id, place) in members(cluster) {
        let sweep = id.trial.sweep;
        load.add(&cluster.sweep(sweep).unwrap().spec, &place);
        let new = (submitted[sweep.0 as usize], Vec::new());
        attempts.entry(sweep).or_insert(new).1.push(place);
    }

    let mut attempts: Vec<_> = attempts.into_values().collect();
    let taken = count_taken(machines, &attempts);
    let expected = if fits_one_model(next, machines, &vec![Taken::default(); taken.len()]) {
        fits_one_model(next, machines, &taken)
    } else {
        fits(next, machines, &taken, None)
    };
    let spec: Spec = spec::check(job(0, &next.resources()).as_bytes(), &[]).unwrap();
    let starts = decide_starts(cluster, &spec, &load, 1, |_| true);
    assert_eq!(starts.is_ok(), expected, "{next:?}: {starts:?}");

    // All that are offered fit at once.
    attempts.extend(
        starts
            .unwrap_or_default()
            .into_iter()
            .map(|places| (next, places)),
    );
    count_taken(machines, &attempts);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 15, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn nothing_is_given_twice_and_what_fits_is_placed(
        machines in prop::collection::vec(prop::sample::select(vec!["", "LLLL", "LLLLLL", "sss", "LsLs", "sLLLsL"]), 1..4),
        steps in prop::collection::vec((wishes(), 0..3, any::<prop::sample::Index>()), 40),
    ) {
        let mut story = fleet(&machines);
        let mut submitted = Vec::new();
        for (wish, step, choice) in steps {
            check_fleet(&story.cluster, &machines, &submitted, wish);
            let running = members(&story.cluster);
            if step == 0 && !running.is_empty() {
                end(&mut story, choice.get(&running).0.trial.sweep);
            } else {
                story.submit(&job(submitted.len(), &wish.resources()));
                submitted.push(wish);
            }
        }
        assert_eq!(Cluster::decode(&story.cluster.encode()).unwrap(), story.cluster);
    }
}
