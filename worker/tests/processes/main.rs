//! Tests with real executor processes. With the argument `executor`, the test binary is an executor
//! itself.
//!
//! It supports the part of libtest's command line that cargo and nextest use.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod lifecycle;
mod rig;
mod training;

use std::process::ExitCode;

type Test = (&'static str, fn());

const TESTS: &[Test] = &[
    (
        "lifecycle::noop_trial_reports_its_values",
        lifecycle::noop_trial_reports_its_values,
    ),
    (
        "lifecycle::process_is_reused_for_the_next_attempt",
        lifecycle::process_is_reused_for_the_next_attempt,
    ),
    (
        "lifecycle::noop_trial_continues_from_its_checkpoint",
        lifecycle::noop_trial_continues_from_its_checkpoint,
    ),
    (
        "lifecycle::checkpoints_are_written_as_often_as_the_spec_says",
        lifecycle::checkpoints_are_written_as_often_as_the_spec_says,
    ),
    (
        "lifecycle::attempt_ends_at_once_when_told_to",
        lifecycle::attempt_ends_at_once_when_told_to,
    ),
    (
        "lifecycle::order_to_end_counts_before_the_process_is_ready",
        lifecycle::order_to_end_counts_before_the_process_is_ready,
    ),
    (
        "lifecycle::process_is_replaced_after_a_failure",
        lifecycle::process_is_replaced_after_a_failure,
    ),
    (
        "lifecycle::process_is_replaced_after_its_last_attempt",
        lifecycle::process_is_replaced_after_its_last_attempt,
    ),
    (
        "lifecycle::process_with_too_much_memory_is_replaced",
        lifecycle::process_with_too_much_memory_is_replaced,
    ),
    (
        "lifecycle::executor_has_a_higher_niceness_than_the_worker",
        lifecycle::executor_has_a_higher_niceness_than_the_worker,
    ),
    (
        "lifecycle::attempt_of_a_killed_process_is_lost",
        lifecycle::attempt_of_a_killed_process_is_lost,
    ),
    (
        "lifecycle::limits_end_an_attempt",
        lifecycle::limits_end_an_attempt,
    ),
    (
        "lifecycle::closed_pipe_ends_the_process_group",
        lifecycle::closed_pipe_ends_the_process_group,
    ),
    (
        "lifecycle::invalid_message_ends_the_attempt",
        lifecycle::invalid_message_ends_the_attempt,
    ),
    (
        "training::resumed_trial_is_bit_identical",
        training::resumed_trial_is_bit_identical,
    ),
    (
        "training::trial_that_trains_longer_continues_at_the_same_step",
        training::trial_that_trains_longer_continues_at_the_same_step,
    ),
    (
        "training::damaged_chunk_is_an_error",
        training::damaged_chunk_is_an_error,
    ),
    (
        "training::checkpoint_is_written_before_the_end",
        training::checkpoint_is_written_before_the_end,
    ),
    (
        "training::non_finite_loss_ends_the_trial",
        training::non_finite_loss_ends_the_trial,
    ),
];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.first().map(String::as_str) {
        Some("executor") => return bonfire_worker::executor_main(),
        Some("invalid") => return rig::send_invalid_message(),
        _ => {}
    }

    let has = |flag: &str| args.iter().any(|arg| arg == flag);
    let exact = has("--exact");
    let names: Vec<&String> = args
        .iter()
        .filter(|arg| !arg.starts_with('-') && *arg != "terse")
        .collect();
    let wanted = |name: &str| {
        names.is_empty()
            || names.iter().any(|n| {
                if exact {
                    *n == name
                } else {
                    name.contains(n.as_str())
                }
            })
    };

    // There are no ignored tests.
    let tests = TESTS
        .iter()
        .filter(|(name, _)| wanted(name) && !has("--ignored"));
    for (name, test) in tests {
        if has("--list") {
            println!("{name}: test");
        } else {
            test();
            println!("test {name} ... ok");
        }
    }

    ExitCode::SUCCESS
}
