//! Reacts when this coordinator gains or loses leadership, and when the system clock was changed.

use bonfire_consensus::{Input as HostInput, Role};
use bonfire_domain::leader::{Leader, Time};
use bonfire_domain::messages::command::{self, Command};
use bonfire_domain::{Cluster, WallMs};

use super::{CLIENT_TAG, MainLoop};
use crate::observe::health::Component;

/// The tag of [`Command::ShiftTimes`]. Clients' tags have a number above 0 in the lower bits.
pub(super) const CLOCK_TAG: u64 = CLIENT_TAG;

/// The latest start time from which a time limit of a running sweep or attempt is measured.
fn last_start(cluster: &Cluster) -> Option<WallMs> {
    let starts = cluster.sweeps().flat_map(|sweep| {
        let running = sweep.running().iter();
        let attempts = running.filter_map(move |number| sweep.live_trial(*number)?.limit_start());
        attempts.chain(sweep.running_since)
    });
    starts.max()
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
                self.leader = Some(leader);
                // `workers_gone` holds only for workers from before this coordinator started.
                self.leader_config.workers_gone = false;

                // After a crash, the stored time may be older than the newest attempts.
                if let Some(started) = last_start(cluster) {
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
                    // The leader has already logged how long the fleet had no leader.
                    if let Some(by_ms) = self.clock.behind_ms().filter(|_| leader.is_some()) {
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

    /// Signals that startup is complete, unless a clock shift for the coordinator's downtime must
    /// be logged first.
    fn signal_ready(&mut self) {
        if !self.is_clock_shift_proposed
            && let Some(ready) = self.became_ready.take()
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

        if let Some(by_ms) = self.clock.behind_ms() {
            let mut sweeps = self.host.machine().cluster().sweeps();
            if sweeps.all(|sweep| sweep.running_since.is_none()) {
                self.clock.shift(by_ms); // no sweep measures its time
                return;
            }

            self.is_clock_shift_proposed = true;
            self.queued.push(HostInput::Propose {
                tag: CLOCK_TAG,
                data: command::encode(&[Command::ShiftTimes { by_ms }]),
            });
        }
    }

    /// Shifts the coordinator's clock together with the times of all limits.
    pub(super) fn times_shifted(&mut self, by_ms: i64) {
        // After a restart, old entries are applied again, which must not change the clock.
        if self.leader.is_some() {
            self.clock.shift(by_ms);
            self.is_clock_shift_proposed = false;
            self.signal_ready();
        }
    }
}
