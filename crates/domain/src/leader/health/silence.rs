//! Decides how long the leader waits for a silent worker (decision 0047).
//!
//! A worker process that dies closes its connection, so its trials can move at once. Any other
//! silence may be a network problem, while the worker keeps training.

use std::collections::BTreeSet;

use super::liveness::Contact;
use crate::cluster::{Cluster, WorkerState};
use crate::id::{AttemptId, Now, WorkerId};
use crate::leader::member_ends::judge_loss;
use crate::leader::{Action, Leader, Loss, Time};
use crate::messages::command::Command;
use crate::model::fault::{AttemptEnd, LostCause};
use crate::model::time::time_text;

/// The minimum time that a worker gets to reconnect. If a coordinator between the worker and the
/// leader has hung, the last message may already be old when the stream breaks.
const RECONNECT_MS_MIN: u64 = 2_000;
/// How long after a cut of the network a program may still fail because of that cut. PyTorch waits
/// ten minutes for a collective call of NCCL, and one more minute before it ends the process.
const LATE_FAILURE_MS: u64 = 720_000;

impl Leader {
    /// Marks silent workers, and gives up on the workers and members that have been silent for too
    /// long.
    pub(in crate::leader) fn review_silence(
        &mut self,
        time: Time,
        cluster: &Cluster,
    ) -> Vec<Action> {
        let timeouts = self.config.timeouts;
        let mut unresponsive = Vec::new();
        let mut silent_count = 0;
        for worker in cluster.workers() {
            let contact = self
                .contacts
                .entry(worker.id())
                .or_insert_with(|| Contact::absent(time.now));
            contact.is_silent |= time.now.since(contact.last_message) >= timeouts.silent_ms;
            silent_count += usize::from(contact.is_silent && contact.closed_after_ms.is_none());
            if !contact.answers() {
                unresponsive.push(worker);
            }
        }

        // It is an outage if at least half of the fleet is silent.
        if silent_count >= 2 && 2 * silent_count >= cluster.workers().count() {
            // After an outage, the workers return seconds apart, so it counts for a while longer.
            self.outage_end = Now(time.now.0.saturating_add(self.config.start_grace_ms));
        }
        self.is_outage = time.now < self.outage_end;

        unresponsive
            .into_iter()
            .filter_map(|worker| self.review_worker(time, cluster, worker))
            .collect()
    }

    fn review_worker(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: &WorkerState,
    ) -> Option<Action> {
        let id = worker.id();
        if self.has_pending_worker_change(id) {
            return None;
        }

        let contact = self.contact(id)?;
        let silent_ms = time.now.since(contact.last_message);
        let (limit_ms, loss) = self.silence_limit(contact);
        let loss = if silent_ms >= limit_ms {
            loss
        } else if silent_ms >= self.config.timeouts.replaceable_ms
            && contact.closed_after_ms.is_none()
        {
            let (replaceable, others): (Vec<_>, Vec<_>) = worker
                .attempts()
                .map(|(_, member)| member)
                .partition(|member| self.is_replaceable(time, cluster, *member));
            if replaceable.is_empty() {
                return None;
            }
            if !others.is_empty() {
                return Some(self.give_up_members(time, cluster, id, replaceable));
            }
            Loss::Silent {
                ms: self.config.timeouts.replaceable_ms,
            }
        } else {
            return None;
        };

        let mut record = None;
        if !contact.is_replaced {
            record = self.record_loss(time, cluster, worker, loss);
            self.record_stranded(time, cluster, worker);
        }

        Some(self.remove(time, cluster, id, record))
    }

    /// After how much silence a worker counts as lost, and the reason to record for the loss.
    fn silence_limit(&self, contact: &Contact) -> (u64, Loss) {
        let timeouts = self.config.timeouts;
        if contact.is_given_up {
            return (0, Loss::GivenUp);
        }
        if let Some(closed_after_ms) = contact.closed_after_ms {
            let min_ms = timeouts.lost_ms.min(closed_after_ms + RECONNECT_MS_MIN);
            return (timeouts.closed_ms.max(min_ms), Loss::Disconnected);
        }

        let ms = if contact.is_replaced {
            timeouts.replaceable_ms
        } else if self.is_outage {
            timeouts.outage_ms
        } else {
            timeouts.lost_ms
        };

        let loss = if contact.info.is_some() {
            Loss::Silent { ms }
        } else {
            Loss::NeverConnected
        };
        (ms, loss)
    }

    /// Whether a member on a silent worker is a server, or belongs to an elastic trial that has
    /// enough other members.
    fn is_replaceable(&self, time: Time, cluster: &Cluster, member: AttemptId) -> bool {
        let Some(spec) = cluster.sweep(member.trial.sweep).map(|sweep| &sweep.spec) else {
            return false;
        };
        // A program that runs in place cannot restart while one of its members may still be
        // running.
        if spec.runs_in_place() {
            return false;
        }

        let members_min = spec.resources.min_workers();
        let has_enough_others = || {
            let members = cluster.fleet().members(member);
            let steady = members
                .iter()
                .filter(|(_, slot)| self.is_steady(time, slot.worker));
            steady.count() >= usize::from(members_min)
        };
        spec.is_server() || (members_min < spec.resources.workers && has_enough_others())
    }

    /// Whether a worker answers, and has not just come back from a silence.
    fn is_steady(&self, time: Time, worker: WorkerId) -> bool {
        let is_long_ago = |returned| time.now.since(returned) >= self.config.start_grace_ms;
        self.contact(worker)
            .is_some_and(|contact| contact.answers() && contact.returned.is_none_or(is_long_ago))
    }

    /// Why the failure of a multi-worker attempt should not count: one of its workers is silent, or
    /// was silent a short time ago. A program's own connections may time out before the leader
    /// gives up on that worker, or minutes after the worker is back.
    pub(super) fn silence_in_group(
        &self,
        time: Time,
        cluster: &Cluster,
        id: AttemptId,
    ) -> Option<String> {
        let members = cluster.fleet().members(id);
        let workers: BTreeSet<WorkerId> = members.iter().map(|(_, slot)| slot.worker).collect();
        if workers.len() <= 1 {
            return None;
        }

        // Only the attempt that ran during the cut may fail late, so a cut excuses one failure.
        let started = cluster.current(id)?.limit_start().unwrap_or(time.wall);
        let late_ms = LATE_FAILURE_MS.min(time.wall.0.saturating_sub(started.0));
        let was_silent = |worker: &&WorkerId| {
            self.contact(**worker).is_some_and(|contact| {
                let is_recent = |returned| time.now.since(returned) < late_ms;
                contact.is_silent
                    || contact.returned.is_some_and(is_recent)
                    || (contact.connected && !self.is_steady(time, **worker))
            })
        };

        let silent = workers.iter().find(was_silent)?;
        Some(format!(
            "its worker {} was silent",
            cluster.worker(*silent)?.info.name
        ))
    }

    fn give_up_members(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        members: Vec<AttemptId>,
    ) -> Action {
        let at = time.wall;
        let mut commands = self.excuse_peers_of(cluster, worker);
        commands.extend(judge_loss(
            cluster,
            worker,
            &members,
            &AttemptEnd::Lost(LostCause::WorkerGone),
            at,
        ));
        commands.push(Command::LoseMembers {
            worker,
            members,
            at,
        });
        self.change_worker(worker, commands)
    }

    /// Ends the wait for a worker, if it is silent.
    pub(in crate::leader) fn give_up(&mut self, worker: WorkerId) {
        if let Some(contact) = self.contacts.get_mut(&worker) {
            contact.is_given_up = contact.is_silent;
        }
    }

    /// If the leader waits for a silent worker, explains for how long and how to end the wait.
    pub fn why_silent(&self, cluster: &Cluster, worker: WorkerId) -> Option<String> {
        let contact = self.contact(worker).filter(|contact| contact.is_silent)?;
        let name = &cluster.worker(worker)?.info.name;
        let (limit_ms, _) = self.silence_limit(contact);
        let seconds = limit_ms / 1_000;
        let since = contact
            .last_heard
            .map(|at| format!(" since {} UTC", &time_text(at)[11..19]))
            .unwrap_or_default();

        let others = if self.is_outage {
            ", like at least half of the fleet"
        } else {
            ""
        };
        Some(format!(
            "{name} has been silent{since}{others}. Its trials may still run, and are given up after {seconds} s of silence; \
             to stop waiting: bonfire fleet drain {name}"
        ))
    }
}
