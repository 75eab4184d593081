//! Tracks the external clients that wait for trials, and decides which trial each client gets. Such
//! a client runs its trial outside bonfire. An "ask" is a client's request for a trial.
//!
//! The waiting requests are not replicated: after a leader change, clients repeat their requests.

use std::collections::BTreeSet;

use bonfire_search::Assignment;

use super::sweep_end::decide_ending;
use super::{Action, Answer, Leader, Pending, Time};
use crate::cluster::{Cluster, Sweep, SweepState, Trial, TrialState};
use crate::id::{Attempt, AttemptId, LogIndex, SweepId, TrialId, WallMs};
use crate::messages::command::Command;
use crate::messages::effect::Refusal;
use crate::spec::SearchSpec;

impl Leader {
    /// The time by which the client of a trial has to report. `None` if there is no limit, or no
    /// client has the trial.
    pub fn deadline(&self, sweep: &Sweep, trial: &Trial) -> Option<WallMs> {
        if !sweep.spec.is_external() {
            return None;
        }

        let limit = sweep.spec.limits.time?;
        let record = trial.history.last().filter(|r| r.ended.is_none())?;
        let start = if self.config.outages_move_deadlines {
            trial.limit_start()?
        } else {
            record.started
        };
        Some(WallMs(start.0.saturating_add(limit.0)))
    }

    /// Handles a client's request for a trial of an external sweep. The client gets an
    /// [`Action::Answer`], now or later.
    pub(super) fn ask(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweep: SweepId,
        request: u64,
    ) -> Vec<Action> {
        let answer = |answer| {
            vec![Action::Answer {
                sweep,
                request,
                answer,
            }]
        };

        let Some(stored_sweep) = cluster.sweep(sweep) else {
            return answer(Answer::Refused(Refusal::NoSuchSweep));
        };
        if !stored_sweep.spec.is_external() {
            return answer(Answer::Refused(Refusal::NotExternal));
        }

        if let Some(trial) = stored_sweep.trial_of_request(request) {
            return answer(Answer::Given {
                trial: stored_sweep.id_of(trial.number),
                attempt: trial.attempt,
            });
        }

        if self.asks.contains(&(sweep, request)) {
            return vec![]; // the request is repeated, and will be answered once
        }
        if self.asks.len() >= self.config.asks_max {
            return answer(Answer::Busy);
        }

        self.asks.push((sweep, request));
        self.schedule(time, cluster)
    }

    /// Removes the request of a client that has stopped waiting. If a trial was already assigned to
    /// that client, another client gets the trial after the deadline.
    pub(super) fn withdraw_ask(&mut self, sweep: SweepId, request: u64) {
        self.asks.retain(|ask| *ask != (sweep, request));
    }

    /// Tells a client which trial it got, if the client is still waiting.
    pub(super) fn answer_assigned(&mut self, request: u64, id: AttemptId) -> Vec<Action> {
        let AttemptId { trial, attempt } = id;
        let sweep = trial.sweep;
        if !self.asks.contains(&(sweep, request)) {
            return vec![];
        }
        self.withdraw_ask(sweep, request);
        let answer = Answer::Given { trial, attempt };
        vec![Action::Answer {
            sweep,
            request,
            answer,
        }]
    }

    /// Tells clients that they get no trial, if their sweep was deleted, is paused or has ended.
    pub(super) fn answer_without_trial(&mut self, cluster: &Cluster) -> Vec<Action> {
        let mut actions = Vec::new();
        self.asks.retain(|(sweep, request)| {
            let id = *sweep;
            let request = *request;
            let answer = match cluster.sweep(id) {
                None => Answer::Refused(Refusal::NoSuchSweep),
                Some(sweep) if sweep.state == SweepState::Paused || sweep.state.is_terminal() => {
                    let reason = sweep.reason.clone().unwrap_or_default();
                    no_trial(sweep, reason)
                }
                Some(_) => return true, // the client keeps waiting
            };
            actions.push(Action::Answer {
                sweep: id,
                request,
                answer,
            });
            false
        });
        actions
    }

    /// Requests for this sweep that have no trial assigned yet, oldest first.
    fn unassigned_asks(&self, sweep: SweepId) -> Vec<u64> {
        let asks: Vec<u64> = self
            .asks
            .iter()
            .filter(|(id, _)| *id == sweep)
            .map(|(_, request)| *request)
            .collect();
        if asks.is_empty() {
            return asks;
        }

        let assigned: BTreeSet<u64> = self
            .pending
            .values()
            .flat_map(|p| &p.assignments)
            .filter(|(trial, _)| trial.sweep == sweep)
            .map(|(_, request)| *request)
            .collect();
        asks.into_iter()
            .filter(|request| !assigned.contains(request))
            .collect()
    }

    /// Assigns trials to waiting clients, in this order: waiting trials, trials whose client did
    /// not report in time, one promoted trial, and new trials.
    pub(super) fn assign_trials(&mut self, time: Time, sweep: &Sweep) -> Vec<Action> {
        let waiting = self.unassigned_asks(sweep.id);
        if waiting.is_empty() {
            return self.check_exhausted(sweep);
        }

        let mut waiting = waiting.into_iter();
        let mut commands = Vec::new();
        let mut pending = Pending::default();
        for trial in self.available_trials(time, sweep) {
            let Some(request) = waiting.next() else {
                break;
            };
            commands.push(assign_command(
                time,
                sweep,
                trial.number,
                trial.attempt.next(),
                request,
            ));
            pending
                .assignments
                .push((sweep.id_of(trial.number), request));
        }

        // Promote one trial at a time, because each promotion depends on the previous promotion.
        let is_promoting = self
            .pending
            .values()
            .flat_map(|p| &p.promotes)
            .any(|trial| trial.sweep == sweep.id);
        if !is_promoting
            && let Some(next) = sweep.scheduler().promotable()
            && let Some(trial) = sweep.live_trial(next.number)
            && let Some(request) = waiting.next()
        {
            let id = sweep.id_of(next.number);
            commands.push(Command::Promote {
                trial: id,
                at: time.wall,
            });
            commands.push(assign_command(
                time,
                sweep,
                next.number,
                trial.attempt.next(),
                request,
            ));
            pending.promotes.push(id);
            pending.assignments.push((id, request));
        }

        let mut actions = Vec::new();
        let has_commands = !commands.is_empty();
        if has_commands {
            actions.push(self.propose(commands, pending));
        }

        let unserved: Vec<u64> = waiting.collect();
        if unserved.is_empty() {
            return actions;
        }

        if sweep.trials_left() > 0 {
            actions.extend(self.request_trials(sweep, unserved.len() as u32));
        } else if !has_commands && !is_promoting && !self.will_change(sweep) {
            let unreported = sweep.count(TrialState::Running);
            let exhausted = sweep.exhausted.as_deref().map(str::to_owned);
            let reason = exhausted.unwrap_or_else(|| {
                format!(
                    "all {} trials have been given out, {unreported} of them have no result yet",
                    sweep.next
                )
            });
            for request in unserved {
                self.withdraw_ask(sweep.id, request);
                let answer = no_trial(sweep, reason.clone());
                actions.push(Action::Answer {
                    sweep: sweep.id,
                    request,
                    answer,
                });
            }
        }

        actions
    }

    /// The trials that can be assigned now: first waiting trials, then trials whose client did not
    /// report in time. Each group is sorted by trial number.
    fn available_trials<'a>(&self, time: Time, sweep: &'a Sweep) -> Vec<&'a Trial> {
        let assigned: BTreeSet<TrialId> = self
            .pending
            .values()
            .flat_map(|p| &p.assignments)
            .map(|(trial, _)| *trial)
            .collect();
        let overdue = |number: &&u32| {
            let trial = sweep.live_trial(**number);
            let deadline = trial.and_then(|trial| self.deadline(sweep, trial));
            deadline.is_some_and(|deadline| deadline <= time.wall)
        };

        let numbers = sweep
            .waiting()
            .iter()
            .chain(sweep.running().iter().filter(overdue));
        numbers
            .filter(|number| !assigned.contains(&sweep.id_of(**number)))
            .filter_map(|number| sweep.live_trial(*number))
            .collect()
    }

    /// Whether a client's answer may be about to change, because the sweep is ending or new trials
    /// have been proposed.
    fn will_change(&self, sweep: &Sweep) -> bool {
        let changes_sweep = |p: &Pending| p.closes == Some(sweep.id) || p.creates == Some(sweep.id);
        self.pending.values().any(changes_sweep) || decide_ending(sweep).is_some()
    }

    /// Asks the sampler whether it has more points, so that a sweep with a finite search space can
    /// end. Asks only when no trial runs or waits, and only once for each trial count.
    fn check_exhausted(&mut self, sweep: &Sweep) -> Vec<Action> {
        if !may_be_exhausted(sweep) || self.probed_samplers.get(&sweep.id) == Some(&sweep.next) {
            return vec![];
        }
        self.probed_samplers.insert(sweep.id, sweep.next);
        self.request_trials(sweep, 1)
    }

    /// Creates the suggested trials and assigns them to waiting clients, in one log entry.
    /// Suggestions without a waiting client are discarded, because later suggestions are based on
    /// more results.
    pub(super) fn create_for_clients(
        &mut self,
        time: Time,
        sweep: &Sweep,
        seen: LogIndex,
        mut parameters: Vec<Assignment>,
        exhausted: Option<String>,
    ) -> Vec<Action> {
        let waiting = self.unassigned_asks(sweep.id);
        let uses_all = parameters.len() <= waiting.len();
        parameters.truncate(waiting.len());
        let exhausted = if uses_all { exhausted } else { None };
        if parameters.is_empty() && exhausted.is_none() {
            self.suggesting.remove(&sweep.id);
            return vec![];
        }

        let mut pending = Pending {
            creates: Some(sweep.id),
            ..Pending::default()
        };
        let numbers = sweep.next..sweep.next.saturating_add(parameters.len() as u32);
        let mut commands = vec![Command::CreateTrials {
            sweep: sweep.id,
            first: sweep.next,
            seen,
            parameters,
            exhausted,
            at: time.wall,
        }];

        for (number, request) in numbers.zip(waiting) {
            commands.push(assign_command(
                time,
                sweep,
                number,
                Attempt::NONE.next(),
                request,
            ));
            pending.assignments.push((sweep.id_of(number), request));
        }
        vec![self.propose(commands, pending)]
    }

    /// Explains what an external trial is waiting for.
    pub(super) fn why_external(&self, time: Time, sweep: &Sweep, trial: &Trial) -> String {
        match trial.state {
            TrialState::Running => {
                let attempt = trial.attempt.0;
                match self.deadline(sweep, trial) {
                    None => format!("attempt {attempt} runs outside bonfire and has no result yet"),
                    Some(deadline) if deadline > time.wall => {
                        let deadline = crate::model::time::time_text(deadline);
                        format!(
                            "attempt {attempt} runs outside bonfire; its result is due by {deadline}"
                        )
                    }
                    Some(_) => format!(
                        "attempt {attempt} has no result after limits.time; the next client that asks gets this trial"
                    ),
                }
            }
            _ => "waits for a client to ask for it".to_owned(),
        }
    }
}

/// Whether no trial runs or waits, and only the sampler knows if there are more points.
pub(super) fn may_be_exhausted(sweep: &Sweep) -> bool {
    let is_busy = sweep.count(TrialState::Running) + sweep.count(TrialState::Pending) > 0;
    if is_busy || sweep.trials_left() == 0 {
        return false;
    }

    // If requirements exclude points, only the sampler knows how many are left.
    let search = sweep.spec.search.as_ref();
    let has_all_points = |search: &&SearchSpec| !search.require.constrain_parameters();
    let Some(search) = search.filter(has_all_points) else {
        return true;
    };
    let points = search.space.size();
    points.is_some_and(|points| u128::from(sweep.sampled) >= points)
}

fn assign_command(
    time: Time,
    sweep: &Sweep,
    number: u32,
    attempt: Attempt,
    request: u64,
) -> Command {
    let trial = sweep.id_of(number);
    let at = time.wall;
    let id = AttemptId { trial, attempt };
    Command::Give { request, id, at }
}

fn no_trial(sweep: &Sweep, reason: String) -> Answer {
    Answer::Nothing {
        state: sweep.state.name(),
        reason,
    }
}
