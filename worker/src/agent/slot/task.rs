//! The task of a slot: waits for orders and output, and starts and ends the executor.

use std::time::Duration;

use bonfire_domain::Slot;
use bonfire_proto::backoff::BackoffSchedule;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::process::{Process, ProcessOutput};
use super::{SlotConfig, SlotEvent, SlotEvents, SlotOrder, SlotState, Spawner};

/// The number of slots that always have an executor, so that a trial starts at once. The other
/// slots start an executor when they get work.
const WARM_SLOTS: u16 = 4;
/// A slot that is not warm ends its executor after this long without work. By then, the executor
/// has ended its preloader, the process from which it forks the trials of a Python function.
const IDLE_MAX: Duration = Duration::from_secs(65);
/// Time between two checks of memory and time limits.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Pause before a process is started again. The pause doubles each time a process cannot be
/// started, up to the maximum.
const RESTART_PAUSES: BackoffSchedule =
    BackoffSchedule::new(Duration::from_millis(100), Duration::from_secs(5));
/// Maximum time for a killed process to release its GPU.
const GPU_RELEASE_MAX: Duration = Duration::from_secs(10);

/// Runs a slot until the channel for its orders is closed. Then ends the slot's process.
pub async fn run_slot(
    slot: Slot,
    config: SlotConfig,
    spawner: Spawner,
    mut orders: mpsc::Receiver<SlotOrder>,
    events: mpsc::Sender<SlotEvents>,
) {
    let mut state = SlotState::new(slot, config);
    let mut check = tokio::time::interval(CHECK_INTERVAL);
    check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut failed_starts: u32 = 0;
    let mut start_at = Instant::now();
    let mut last_work = Instant::now();

    let is_warm = slot.0 < WARM_SLOTS;
    if !is_warm {
        state.unsent_events.push((None, SlotEvent::Dormant));
    }

    loop {
        let needs_process = is_warm || state.has_work();
        if needs_process {
            last_work = Instant::now();
        }
        if !state.unsent_events.is_empty() {
            state.try_send_events(&events);
        }

        let is_agent_busy = !state.unsent_events.is_empty();
        let SlotState {
            process,
            unsent_events,
            ..
        } = &mut state;
        let has_process = process.is_some();

        let output = tokio::select! {
            biased;
            order = orders.recv() => match order {
                Some(order) => {
                    state.log_stacks_before(&order).await;
                    state.handle_order(order);
                    None
                }
                None => break,
            },
            permit = events.reserve(), if is_agent_busy => match permit {
                Ok(permit) => { permit.send((slot, std::mem::take(unsent_events))); None }
                Err(_) => break,
            },
            output = next_output(process), if has_process && !is_agent_busy => Some(output),
            () = tokio::time::sleep_until(start_at), if needs_process && !has_process => {
                let started = Process::start(&spawner, &state.launch(), state.config.nice).await;
                match started {
                    Ok(process) => {
                        state.set_process(process);
                        failed_starts = 0;
                    }
                    Err(error) => {
                        tracing::error!(slot = slot.0, %error, "cannot start an executor");
                        state.fail_start(&error);
                        failed_starts = failed_starts.saturating_add(1);
                    }
                }
                // Avoids a tight loop if processes end at once.
                start_at = Instant::now() + RESTART_PAUSES.nth(failed_starts);
                None
            }
            _ = check.tick(), if has_process => {
                state.check_limits(is_agent_busy).await;
                state.must_replace |= !needs_process && last_work.elapsed() >= IDLE_MAX;
                None
            }
        };

        if let Some(output) = output {
            state.handle_output(output);
        }

        if state.must_replace {
            state.must_replace = false;
            match state.process.take() {
                // The GPU's memory must be free before the agent learns that the slot is free.
                Some(process) if state.is_single_use => {
                    let _ = tokio::time::timeout(GPU_RELEASE_MAX, process.kill_and_wait()).await;
                }
                Some(process) => process.kill_in_background(),
                None => {}
            }
            start_at = Instant::now();
        }
    }

    if let Some(process) = state.process {
        process.kill_and_wait().await;
    }
}

async fn next_output(process: &mut Option<Process>) -> ProcessOutput {
    match process {
        Some(process) => process.next_output().await,
        None => std::future::pending().await,
    }
}
