//! Tests of when the process of a slot is replaced.

use bonfire_domain::{Attempt, SweepId, TrialId};

use super::*;

fn state() -> SlotState {
    let config = SlotConfig {
        launch: Launch::of_this_binary(1),
        nice: 0,
        attempts_max: 1,
        idle_memory_max: u64::MAX,
    };
    SlotState::new(Slot(0), config)
}

#[test]
fn process_that_ends_fails_the_preparation_that_follows_another_one() {
    let mut state = state();
    let [first, second] = [b"first", b"other"].map(|key| Digest::of(key));
    state.preparing = Some(second);
    let manifest = Ok(String::new());
    let key = first;
    state.handle_message(ExecutorMessage::Prepared { key, manifest });
    state.unsent_events.clear();
    state.end_attempt(AttemptEnd::Stopped);
    let event = state.unsent_events.pop().unwrap().1;
    assert!(matches!(
        event,
        SlotEvent::Executor(ExecutorMessage::Prepared { key, manifest: Err(_) }) if key == second
    ));
}

#[test]
fn process_that_was_killed_gets_no_further_attempt() {
    let mut state = state();
    let sweep = SweepId(1);
    let number = 1;
    let attempt = Attempt(1);
    let trial = TrialId { sweep, number };
    state.current = Some(CurrentAttempt {
        id: AttemptId { trial, attempt },
        limits: Limits::default(),
        termination: super::termination::Termination::default(),
        started: Instant::now(),
        waits_since: None,
        last_progress: Instant::now(),
        requested_end: None,
        last_busy: Instant::now(),
        is_multi_worker: false,
        usage: UsageMeter::default(),
        program: None,
    });
    state.kill_reason = Some(KillReason::TimeLimit);
    state.handle_message(ExecutorMessage::Ended(AttemptEnd::Reached));
    assert!(state.must_replace && state.kill_reason.is_none());
}

#[test]
fn features_on_a_gpu_share_their_process_with_nothing() {
    let mut state = state();
    let variables = vec![("CUDA_VISIBLE_DEVICES".to_owned(), "3".to_owned())];
    state.select_process(Some(variables));
    state.preparing = Some(Digest::of(b"features"));
    assert!(state.must_replace && state.launch().envs.len() == 1);
    // The attempt was stopped, and the next one needs no GPU.
    state.must_replace = false;
    state.select_process(None);
    assert!(state.must_replace && state.preparing.is_none());
    state.preparing = Some(Digest::of(b"rows"));
    assert!(state.launch().envs.is_empty());
}
