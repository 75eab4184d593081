//! Handles connections, heartbeats and events of workers, and removes workers that are lost.

use crate::cluster::{Cluster, EventTiming, WorkerState};
use crate::id::{AttemptId, Now, WallMs, WorkerId};
use crate::leader::member_ends::{judge_loss, judge_member_end};
use crate::leader::{Action, Leader, Pending, Time, orders};
use crate::messages::command::{Admission, Command};
use crate::messages::order::{Order, WorkerEvent, WorkerStatus};
use crate::model::allocation::JOB_LABEL;
use crate::model::fault::{AttemptEnd, LostCause};
use crate::model::worker::WorkerInfo;

/// What the leader knows about the connection of a worker.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct Contact {
    pub connected: bool,
    /// The description that the worker sent when it connected.
    pub info: Option<WorkerInfo>,
    /// When the worker last sent a message. A new leader starts with a time in the future, which
    /// gives workers longer to connect.
    pub last_message: Now,
    /// The wall-clock time of the last message, to show to users; `None` if this leader has never
    /// heard from the worker.
    pub last_heard: Option<WallMs>,
    /// Whether the worker has sent nothing for
    /// [`WorkerTimeouts::silent_ms`](crate::model::worker_timeouts::WorkerTimeouts::silent_ms).
    pub is_silent: bool,
    /// When the worker's last silence ended.
    pub returned: Option<Now>,
    /// How long after its last message the worker's stream closed. Only set if the stream closed
    /// before the worker counted as silent.
    pub closed_after_ms: Option<u64>,
    /// Whether an operator has ended the wait for the worker.
    pub is_given_up: bool,
    pub status: WorkerStatus,
    pub disk_full_since: Option<Now>,
    /// Whether the worker runs as a job of a cluster.
    pub is_job: bool,
    /// Whether another worker has started in this worker's data directory since this worker's last
    /// heartbeat.
    pub is_replaced: bool,
    /// The earlier worker process whose cordons this worker takes over when it joins.
    pub predecessor: Option<WorkerId>,
    /// The lost worker that is no longer listed once this worker joins.
    pub lost_predecessor: Option<WorkerId>,
}

impl Contact {
    pub(in crate::leader) fn absent(last_message: Now) -> Contact {
        Contact {
            last_message,
            ..Contact::default()
        }
    }

    pub fn answers(&self) -> bool {
        self.connected && !self.is_silent
    }

    fn record_message(&mut self, time: Time) {
        if self.is_silent {
            self.returned = Some(time.now);
        }
        self.last_message = time.now;
        self.last_heard = Some(time.wall);
        self.is_silent = false;
        self.is_given_up = false;
    }
}

impl Leader {
    pub fn contact(&self, worker: WorkerId) -> Option<&Contact> {
        self.contacts.get(&worker)
    }

    pub(in crate::leader) fn connected(
        &mut self,
        time: Time,
        cluster: &Cluster,
        info: WorkerInfo,
        status: WorkerStatus,
    ) -> Vec<Action> {
        let worker = info.worker;
        let has_joined = cluster.worker(worker).is_some_and(|w| w.info == info);
        let earlier = self.contact(worker);
        let contact = Contact {
            connected: true,
            info: Some(info.clone()),
            is_silent: earlier.is_some_and(|earlier| earlier.is_silent),
            returned: earlier.and_then(|earlier| earlier.returned),
            status: status.clone(),
            is_job: info.labels.contains_key(JOB_LABEL),
            predecessor: self.cordoned_predecessor(cluster, &info, status.replaces),
            lost_predecessor: self.lost_predecessor(cluster, &info, status.replaces),
            ..Contact::absent(time.now)
        };
        if let Some(predecessor) = contact.lost_predecessor {
            self.forget_loss(predecessor);
        }
        self.contacts.insert(worker, contact);

        self.record_return(time, &info, status.replaces);
        let mut actions = Vec::new();
        if let Some(replaced) = status.replaces {
            self.forget_loss(replaced);
            if self.can_be_removed(cluster, replaced) {
                actions.push(self.remove(time, cluster, replaced, None));
            } else if let Some(contact) = self.contacts.get_mut(&replaced) {
                // Only mark the replaced worker. Its connection may be dead, but it may also be
                // alive, if the new worker's data directory is a copy of its own.
                contact.is_replaced = true;
            }
        }

        if !has_joined {
            actions.push(self.join(time, cluster, info, status.first_unacknowledged));
        }

        actions.extend(self.heartbeat(time, cluster, worker, status));
        actions.extend(self.schedule(time, cluster));
        actions
    }

    /// Handles a heartbeat: repeats lost orders, stops old attempts, and lets a drained worker
    /// leave.
    pub(in crate::leader) fn heartbeat(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        mut status: WorkerStatus,
    ) -> Vec<Action> {
        let Some(contact) = self.contacts.get_mut(&worker) else {
            return vec![];
        };

        contact.record_message(time);
        contact.is_replaced = false;
        contact.status = status.clone();
        let since = contact.disk_full_since.unwrap_or(time.now);
        contact.disk_full_since = status.disk_full.then_some(since);
        let info = contact.info.clone();
        self.health.record_heartbeat(time, worker, &status);

        let must_join = match cluster.worker(worker) {
            // The worker was declared lost. A leaving worker only joins again so that the ends of
            // its attempts can be acknowledged.
            None => !status.leaving || !status.attempts.is_empty(),
            // The worker's join was based on an old heartbeat. So the leader expects an event that
            // the worker no longer has.
            Some(state) => state.next_event < status.first_unacknowledged,
        };
        if must_join
            && !self.has_pending_worker_change(worker)
            && let Some(info) = info
        {
            return vec![self.join(time, cluster, info, status.first_unacknowledged)];
        }

        let confirmations = self.confirm_ends(time, cluster, worker, &status);
        match cluster.worker(worker) {
            None => self.hide_resumable(cluster, worker, &mut status),
            Some(_) if !self.has_pending_worker_change(worker) => {
                self.stranded.remove(&worker);
            }
            Some(_) => {}
        }

        let mut actions = orders::reconcile(cluster, worker, &status);
        if let Some(state) = cluster.worker(worker) {
            actions.extend(orders::raise_limits(cluster, state));
            for upload in &status.uploading {
                if upload.has_released_slot && state.holders().any(|(_, id)| id == upload.id) {
                    let command = Command::ReleaseSlot {
                        worker,
                        id: upload.id,
                        at: time.wall,
                    };
                    actions.push(self.propose(vec![command], Pending::default()));
                }
            }
        }

        actions.extend(confirmations);
        actions.extend(self.connect_ready(cluster, &status));
        if status.leaving {
            actions.extend(self.drain(time, cluster, worker, &status));
        }

        actions
    }

    /// Whether a command that adds, removes or drains this worker is proposed but not applied yet.
    pub(in crate::leader) fn has_pending_worker_change(&self, worker: WorkerId) -> bool {
        self.pending.values().any(|p| p.worker == Some(worker))
    }

    /// Proposes the commands that add, remove or drain a worker.
    pub(super) fn change_worker(&mut self, worker: WorkerId, commands: Vec<Command>) -> Action {
        let pending = Pending {
            worker: Some(worker),
            ..Pending::default()
        };
        self.propose(commands, pending)
    }

    fn join(
        &mut self,
        time: Time,
        cluster: &Cluster,
        info: WorkerInfo,
        first_unacknowledged: u64,
    ) -> Action {
        let worker = info.worker;
        let mut commands = self.rejoin_commands(time, cluster, &info);
        let join = Command::Join {
            info,
            first_unacknowledged,
            at: time.wall,
        };
        commands.insert(0, join);
        self.change_worker(worker, commands)
    }

    /// Drains a worker that wants to leave, and lets it exit when it has no attempts left.
    fn drain(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        status: &WorkerStatus,
    ) -> Vec<Action> {
        let Some(state) = cluster.worker(worker) else {
            return vec![Action::Order {
                worker,
                order: Order::Leave,
            }];
        };

        let is_busy = !status.attempts.is_empty() || state.attempts().next().is_some();
        match state.admission {
            _ if self.has_pending_worker_change(worker) => vec![],
            Admission::Draining if !is_busy => vec![Action::Order {
                worker,
                order: Order::Leave,
            }],
            Admission::Draining => vec![],
            _ => {
                let command = Command::Admit {
                    worker,
                    admission: Admission::Draining,
                    at: time.wall,
                };
                vec![self.change_worker(worker, vec![command])]
            }
        }
    }

    /// Whether a worker is disconnected and not being removed already. A connected worker is alive,
    /// even if another worker claims to replace it.
    fn can_be_removed(&self, cluster: &Cluster, worker: WorkerId) -> bool {
        let connected = self.contacts.get(&worker).is_some_and(|c| c.connected);
        cluster.worker(worker).is_some() && !connected && !self.has_pending_worker_change(worker)
    }

    pub(in crate::leader) fn disconnected(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
    ) -> Vec<Action> {
        let Some(contact) = self.contacts.get_mut(&worker) else {
            return vec![];
        };

        contact.connected = false;
        let silent_ms = time.now.since(contact.last_message);
        contact.closed_after_ms = (silent_ms < self.config.timeouts.silent_ms).then_some(silent_ms);

        if contact.status.leaving && contact.status.attempts.is_empty() {
            // The worker has left as planned, so there is no need to wait for it.
            if let Some(info) = contact.info.clone() {
                self.record_absent(time, info);
            }
            self.forget_loss(worker);
            return vec![self.lose(time, cluster, worker)];
        }
        vec![]
    }

    /// Removes a worker that has not left as planned. `record` lists the worker as a dead machine.
    pub(super) fn remove(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        record: Option<Command>,
    ) -> Action {
        // Read the label from the cluster: a new leader's contact has no description of a worker
        // that has not connected to it.
        let is_job = |state: &WorkerState| state.info.labels.contains_key(JOB_LABEL);
        let at = time.wall;
        let cause = if cluster.worker(worker).is_some_and(is_job) {
            LostCause::JobEnded
        } else {
            LostCause::WorkerGone
        };
        let command = Command::Lose { worker, cause, at };

        let members: Vec<AttemptId> = cluster.attempts_on(worker).collect();
        for &id in &members {
            self.record_end_with_job(time, cluster, worker, id);
        }

        let mut commands = self.excuse_peers_of(cluster, worker);
        commands.extend(self.guard_in_place_loss(cluster, worker));
        commands.extend(judge_loss(
            cluster,
            worker,
            &members,
            &AttemptEnd::Lost(cause),
            at,
        ));
        commands.extend(record);
        commands.push(command);
        self.change_worker(worker, commands)
    }

    /// Removes a worker that is known to have exited.
    pub(in crate::leader) fn lose(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
    ) -> Action {
        let at = time.wall;
        let commands = self
            .guard_in_place_loss(cluster, worker)
            .into_iter()
            .chain([Command::Lose {
                worker,
                cause: LostCause::WorkerGone,
                at,
            }]);
        self.change_worker(worker, commands.collect())
    }

    /// Postpones an event whose blobs cannot be confirmed now, so that the worker's later events
    /// can proceed.
    pub(in crate::leader) fn postpone_event(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        sequence: u64,
        event: WorkerEvent,
    ) -> Vec<Action> {
        if let Some(contact) = self.contacts.get_mut(&worker) {
            contact.record_message(time);
        }

        // Two kinds of events change nothing, so their blobs do not matter: a repeated event, and a
        // checkpoint of an outdated attempt.
        let timing = cluster
            .worker(worker)
            .map(|w| w.timing_of(sequence, &event));
        let is_outdated = matches!(&event, WorkerEvent::Checkpointed { id, .. } if cluster.current(*id).is_none());
        if timing == Some(EventTiming::Past) || is_outdated {
            return self.events(time, cluster, worker, vec![(sequence, event)]);
        }

        let is_postponed = |state: &WorkerState| state.postponed.contains_key(&sequence);
        if cluster.worker(worker).is_some_and(is_postponed) {
            return vec![];
        }

        let command = Command::PostponeEvent {
            worker,
            sequence,
            attempt: event.attempt(),
        };
        vec![self.propose(vec![command], Pending::default())]
    }

    /// Proposes the events of one message as one log entry.
    pub(in crate::leader) fn events(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        events: Vec<(u64, WorkerEvent)>,
    ) -> Vec<Action> {
        if let Some(contact) = self.contacts.get_mut(&worker) {
            contact.record_message(time);
        }

        // This worker was declared lost, so its attempts seem to have ended. But it may get them
        // back before these events are applied. Drop the events: the worker sends them again.
        if self.may_get_attempts_back(cluster, worker) {
            return vec![];
        }

        let mut pending = Pending::default();
        let mut commands = Vec::with_capacity(events.len());
        let is_ending_job = |contact: &Contact| contact.is_job && contact.status.leaving;
        for (sequence, mut event) in events {
            // `check_progress` may turn a yielded attempt into a failure. Such a failure says
            // nothing about the machine.
            let has_yielded =
                matches!(&event, WorkerEvent::Ended { end, .. } if *end == AttemptEnd::Yielded);
            self.check_progress(time, cluster, worker, &mut event);

            if let WorkerEvent::Ended { id, end } = &mut event
                && self.contacts.get(&worker).is_some_and(is_ending_job)
            {
                if let AttemptEnd::Lost(cause) = end {
                    *cause = LostCause::JobEnded;
                }
                self.record_end_with_job(time, cluster, worker, *id);
            }

            let timing = cluster
                .worker(worker)
                .map(|w| w.timing_of(sequence, &event));
            // The attempt's slot counts as free from now on. Servers are left out, because they may
            // restart on the same slot.
            if let WorkerEvent::Ended { id, .. } = event
                && timing != Some(EventTiming::BehindPostponed)
                && let Some(slot) = cluster.current(id).and_then(|trial| trial.slot)
                && id.attempt.member() == 0
                && let Some(sweep) = cluster.sweep(id.trial.sweep)
                && !sweep.spec.is_server()
            {
                pending.ends.push((id.trial, slot));
            }

            pending.published.extend(self.published_blobs(&event));
            if let WorkerEvent::Ended { id, end } = &mut event {
                commands.extend(judge_member_end(cluster, *id, end, time.wall));
                if !has_yielded {
                    commands.extend(self.judge_end(time, cluster, worker, *id, end));
                }
                commands.extend(self.guard_in_place_end(cluster, worker, *id, end, &commands));
            }

            commands.push(Command::Report {
                worker,
                sequence,
                event,
                at: time.wall,
            });
        }

        if commands.is_empty() {
            return vec![];
        }

        let mut actions = vec![self.propose(commands, pending)];
        // An attempt that ends frees its slot, so the next attempt can be proposed right away.
        actions.extend(self.schedule(time, cluster));
        actions
    }
}
