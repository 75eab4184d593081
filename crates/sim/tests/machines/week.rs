//! A week of four machines with four GPUs each, in which something is broken most of the time.

use std::collections::BTreeSet;

use bonfire_domain::cluster::{SweepState, TrialState};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::room::Room;
use super::{GPU, HOUR, array};

/// Three users submit work for about two thirds of the GPUs. One program in ten fails everywhere.
fn submit_some(room: &mut Room, rng: &mut ChaCha8Rng) {
    let mut below = |count: u64| rng.next_u64() % count;
    for _ in 0..6 {
        if below(100) < 60 {
            let user = ["ann", "bob", "eve"][below(3) as usize];
            let seconds = (below(10) > 0).then_some(300 + below(2 * HOUR));
            let rest = match below(10) {
                0 => array(12),
                1 => "resources: { gpu: 2 }".to_owned(),
                2 => "resources: { gpu: 2, workers: 3 }".to_owned(),
                _ => GPU.to_owned(),
            };
            room.submit(user, seconds, &rest);
        }
        room.pass(HOUR / 6);
    }
}

fn check_week(seed: u64) {
    let mut room = Room::new(4, 4);
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    room.step_s = 100;
    let mut seen = BTreeSet::new();
    for hour in 0..7 * 24 {
        match hour {
            // It boots without its data mount.
            24 => {
                room.break_machine(1);
                room.restart(1, true);
            }
            54 => room.machines[1].failing.clear(),
            72 => room.lose_gpu(2, Some("cuda:1")),
            110 => room.lose_gpu(2, None),
            100 => room.close(0, None, true),
            103 => room.restart(0, true),
            106 => room.change_leader(),
            112 => room.resume(0, None),
            _ => {}
        }

        room.starts.clear();
        submit_some(&mut room, &mut rng);
        let is_barred = |(machine, gpu): &(usize, String)| {
            (*machine == 0 && (100..112).contains(&hour))
                || (*machine == 2 && gpu == "cuda:1" && (72..110).contains(&hour))
        };
        assert!(
            !room.starts.iter().any(is_barred),
            "seed {seed}, hour {hour}"
        );
        seen.extend(room.set_aside());
    }

    while room
        .coordinator
        .cluster
        .sweeps()
        .any(|one| !one.state.is_terminal())
    {
        assert!(room.now_s < 9 * 24 * HOUR, "seed {seed}: it does not end");
        room.pass(HOUR);
    }

    room.check();
    assert!(seen.contains("m1 quarantined"), "seed {seed}: {seen:?}");
    seen.retain(|line| !line.starts_with("m1"));
    let expected = ["m0 draining", "m2 cuda:1 unhealthy"];
    assert_eq!(
        seen.into_iter().collect::<Vec<_>>(),
        expected,
        "seed {seed}"
    );

    for (sweep, seconds) in room.coordinator.cluster.sweeps().zip(&room.jobs) {
        let trials = sweep.trials();
        let what = || format!("seed {seed}, {}: {:?}", sweep.name, trials[0].history);
        if seconds.is_some() {
            assert_eq!(sweep.count(TrialState::Completed), sweep.next, "{}", what());
        } else {
            assert_eq!(sweep.state, SweepState::Failed, "{}", what());
            assert!(trials.iter().all(|one| one.attempt.0 <= 4), "{}", what());
        }
    }
}

/// `BONFIRE_SIM_WEEKS` asks for more than one.
#[test]
fn in_a_week_with_a_bad_machine_a_lost_gpu_and_a_drain_every_correct_job_completes() {
    let seeds = std::env::var("BONFIRE_SIM_WEEKS").map_or(1, |count| count.parse().unwrap());
    (0..seeds).for_each(check_week);
}
