//! Reacts when this coordinator gains or loses leadership, and when the system clock was changed.
//!
//! The coordinator's own clock stands still while no coordinator runs. A *clock shift* sets it to
//! the system clock, and moves the start times of running time limits by the same amount (see
//! [`crate::observe::clock`]).

use bonfire_consensus::{Input as HostInput, Role};
use bonfire_domain::leader::{Leader, Time};
use bonfire_domain::messages::command::Command;
use bonfire_domain::stored;
use bonfire_domain::{Cluster, WallMs};

use super::{CLIENT_TAG, EventLogger, MainLoop};
use crate::observe::health::Component;

/// The tag of the proposal [`Command::ShiftTimes`]. No client gets this tag, because clients' tags
/// begin at `CLIENT_TAG | 1`.
pub(super) const CLOCK_TAG: u64 = CLIENT_TAG;

/// The time limits of running sweeps and attempts each have a start time. Returns the latest.
fn latest_limit_start(cluster: &Cluster) -> Option<WallMs> {
    cluster
        .sweeps()
        .flat_map(|sweep| {
            sweep
                .running()
                .iter()
                .filter_map(move |number| sweep.live_trial(*number)?.limit_start())
                .chain(sweep.running_since)
        })
        .max()
}

impl MainLoop {
    pub(super) fn become_role(&mut self, time: Time, role: Role) {
        match role {
            Role::Leader { term } => {
                let cluster = self.host.machine().cluster();
                self.term = term;
                if let Some(group) = &self.group {
                    group.leader.send_replace(Some(group.id));
                }

                self.suggesters.clear();
                let (leader, actions) = Leader::new(time, self.leader_config, cluster);
                self.event_logger = EventLogger::take_over(cluster, &leader);
                self.leader = Some(leader);
                // `workers_gone` says that the previous leader's workers have exited. That is only
                // known for the first leadership after this coordinator's start.
                self.leader_config.workers_gone = false;

                // The clock continues from a time that is stored regularly. After a crash, that
                // time may be before the start of the newest attempts.
                if let Some(started) = latest_limit_start(cluster) {
                    self.clock.advance_to(started);
                }

                // The new leader's first commands contain times from before the clock shift, so
                // they must come before the shift in the log.
                self.start_actions(actions);
                self.follow_system_clock();

                self.publish_state();
                self.health.clear_problem(Component::Leadership);
                self.signal_ready();
            }
            Role::Follower { leader, .. } => {
                if let Some(group) = &self.group {
                    group.leader.send_replace(leader);
                    self.has_lost_lead |= self.leader.is_some();
                    // The leader has already put the clock shift into the log, so a follower only
                    // corrects its own clock.
                    if let Some(by_ms) = self.clock.behind_ms()
                        && leader.is_some()
                    {
                        self.clock.shift(by_ms);
                    }
                }

                self.leader = None;
                self.suggesters.clear();
                self.waiting_clients.reject_all();
                self.health
                    .set_problem(Component::Leadership, "this coordinator does not lead");
            }
        }
    }

    /// Signals that startup is complete. If a clock shift is still on its way through the log, the
    /// signal is left to `handle_times_shifted`.
    fn signal_ready(&mut self) {
        if !self.is_clock_shift_proposed
            && let Some(ready) = self.ready_sender.take()
        {
            let _ = ready.send(Ok(()));
        }
    }

    /// If the coordinator's clock differs from the system clock, proposes to shift the times of all
    /// limits. The clocks differ if the system clock was changed, or if no coordinator ran for a
    /// while.
    pub(super) fn follow_system_clock(&mut self) {
        if self.leader.is_none() || self.is_clock_shift_proposed {
            return;
        }

        let Some(by_ms) = self.clock.behind_ms() else {
            return;
        };

        let cluster = self.host.machine().cluster();
        if cluster.sweeps().all(|sweep| sweep.running_since.is_none()) {
            self.clock.shift(by_ms); // no sweep measures its time
            return;
        }

        self.is_clock_shift_proposed = true;
        self.raft_inputs.push(HostInput::Propose {
            tag: CLOCK_TAG,
            data: stored::encode_entry(&[Command::ShiftTimes { by_ms }]),
        });
    }

    /// Shifts the coordinator's clock together with the times of all limits.
    pub(super) fn handle_times_shifted(&mut self, by_ms: i64) {
        // After a restart, old entries are applied again, which must not change the clock.
        if self.leader.is_some() {
            self.clock.shift(by_ms);
            self.is_clock_shift_proposed = false;
            self.signal_ready();
        }
    }
}
