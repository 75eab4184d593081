//! Simulated clients, which submit sweeps, pause and resume them, and read the state. A submission
//! is repeated until it is answered.
//!
//! All commands and reads go through one log. So their history is linearizable if each result is at
//! least as new as the newest one that any client had seen when the call started.

use std::collections::BTreeMap;

use bonfire_domain::cluster::{SweepState, TrialState};
use bonfire_domain::messages::command::{Command, SweepAction, TrialAction};
use bonfire_domain::messages::effect::Effect;

use super::{Event, World};
use crate::outage::DELETED;
use crate::scenario::PlantedBug;

/// The calls of all clients, and the newest result that one of them has seen.
#[derive(Default)]
pub(crate) struct Clients {
    /// Number of calls so far. The last call has this tag.
    started: u64,
    open: BTreeMap<u64, Call>,
    /// The newest log index that a client has seen.
    newest_seen: u64,
}

struct Call {
    /// The result must be at least this new.
    min_index: u64,
    /// The spec that is submitted.
    spec_index: Option<usize>,
}

impl Clients {
    /// Starts a call and returns its tag.
    pub(super) fn start(&mut self, spec_index: Option<usize>) -> u64 {
        self.started += 1;
        let call = Call {
            min_index: self.newest_seen,
            spec_index,
        };
        self.open.insert(self.started, call);
        self.started
    }

    /// Ends a call whose result has this log index. Returns the submitted spec.
    fn finish(&mut self, tag: u64, index: u64) -> Result<Option<usize>, String> {
        let Some(call) = self.open.remove(&tag) else {
            return Ok(None);
        };
        if index < call.min_index {
            let newest = call.min_index;
            return Err(format!(
                "I17: a client got a result of index {index} after another one had seen {newest}"
            ));
        }
        self.newest_seen = self.newest_seen.max(index);
        Ok(call.spec_index)
    }
}

impl World<'_> {
    /// Sends a client's command to a node that considers itself the leader. Returns false if there
    /// is none.
    fn send_command(
        &mut self,
        spec_index: Option<usize>,
        command: Command,
    ) -> Result<bool, String> {
        let Some(node_index) = self.some_leader() else {
            return Ok(false);
        };
        let tag = self.clients.start(spec_index);
        self.propose(node_index, tag, command)?;
        Ok(true)
    }

    pub(super) fn propose(
        &mut self,
        node_index: usize,
        tag: u64,
        command: Command,
    ) -> Result<(), String> {
        let time = self.time();
        let machine = &mut self.machines[node_index];
        let Some(node) = machine.node.as_mut() else {
            return Ok(());
        };
        let requests = node.propose(time, &mut machine.log, tag, command);
        self.handle_requests(node_index, requests)
    }

    pub(super) fn submit(&mut self, spec_index: usize) -> Result<(), String> {
        let spec = &self.specs[spec_index];
        let name = format!("{}-{spec_index}", spec.name);
        if self.acknowledged.contains(&name) {
            return Ok(());
        }
        // Repeated with the same request until it is acknowledged.
        self.queue.after(2_000, Event::Submit { spec_index });
        let command = self
            .submission_of_steps()
            .unwrap_or_else(|| Command::SubmitSweep {
                request: spec_index as u64 + 1,
                name: name.clone(),
                spec: spec.canonical(),
                dataset: None,
                origin: Default::default(),
                at: self.time().wall,
            });
        let is_sent = self.send_command(Some(spec_index), command)?;
        if is_sent && self.has_bug(PlantedBug::AnswersEarly) {
            self.acknowledged.insert(name);
        }
        Ok(())
    }

    pub(super) fn control(&mut self, action: SweepAction) -> Result<(), String> {
        let name = format!("{}-0", self.specs[0].name);
        let sweep = self.cluster().and_then(|c| c.sweep_named(&name));
        let is_resume = action == SweepAction::Resume;
        if let Some(sweep) = sweep {
            let command = Command::ControlSweep {
                sweep,
                action: action.clone(),
                at: self.time().wall,
            };
            self.send_command(None, command)?;
        }
        // The user repeats the command until the sweep continues.
        let is_paused = |sweep| {
            let sweep = self.cluster().map(|cluster| cluster.sweep(sweep));
            sweep.is_none_or(|sweep| sweep.is_some_and(|s| s.state == SweepState::Paused))
        };
        if is_resume && sweep.is_none_or(is_paused) {
            self.queue.after(3_000, Event::Control { action });
        }
        Ok(())
    }

    /// Now and then, deletes the sweeps that are only there for their blobs, and continues paused
    /// jobs in place.
    pub(super) fn act_as_owner(&mut self) -> Result<(), String> {
        let at = self.time().wall;
        let mut commands = Vec::new();
        for sweep in self.cluster().iter().flat_map(|cluster| cluster.sweeps()) {
            if sweep.spec.name == DELETED
                && sweep.state.is_terminal()
                && self.acknowledged.contains(&sweep.name)
            {
                commands.push(Command::ControlSweep {
                    sweep: sweep.id,
                    action: SweepAction::Delete,
                    at,
                });
            } else if sweep.state == SweepState::Running && sweep.spec.runs_in_place() {
                for trial in sweep
                    .live()
                    .filter(|trial| trial.state == TrialState::Paused)
                {
                    commands.push(Command::ControlTrial {
                        trial: sweep.id_of(trial.number),
                        action: TrialAction::Resume,
                        at,
                    });
                }
            }
        }

        for command in commands {
            if self.draw(20) > 0 {
                continue;
            }
            if let Command::ControlTrial { trial, .. } = command
                && let Some(paused) = self
                    .cluster()
                    .and_then(|cluster| Some(cluster.trial(trial)?.attempt))
            {
                self.costs.note_consent(trial, paused);
                self.report.continued_by_owner += 1;
            }
            self.send_command(None, command)?;
        }

        Ok(())
    }

    /// A client's command was applied at this log index.
    pub(super) fn finish_command(
        &mut self,
        tag: u64,
        index: u64,
        effects: &[Effect],
    ) -> Result<(), String> {
        self.deployment.answered(tag);
        let Some(spec_index) = self.clients.finish(tag, index)? else {
            return Ok(());
        };
        if let Some(Effect::Refused(refusal)) =
            effects.iter().find(|e| matches!(e, Effect::Refused(_)))
        {
            return Err(format!("I1: a repeated submission was refused: {refusal}"));
        }
        self.acknowledged
            .insert(format!("{}-{spec_index}", self.specs[spec_index].name));
        Ok(())
    }

    /// A client reads the state from a node that considers itself the leader.
    pub(super) fn read(&mut self) -> Result<(), String> {
        self.queue.after(150, Event::Read);
        let time = self.time();
        let Some(node_index) = self.some_leader() else {
            return Ok(());
        };
        let tag = self.clients.start(None);
        if self.has_bug(PlantedBug::ReadsWithoutQuorum) {
            return self.finish_read(node_index, tag);
        }
        let machine = &mut self.machines[node_index];
        let requests = match machine.node.as_mut() {
            Some(node) => node.read(time, &mut machine.log, tag),
            None => Vec::new(),
        };
        self.handle_requests(node_index, requests)
    }

    /// Answers a read from the current state of a node.
    pub(super) fn finish_read(&mut self, node: usize, tag: u64) -> Result<(), String> {
        let applied = self.machines[node].node.as_ref().map_or(0, |n| n.index());
        self.clients.finish(tag, applied)?;
        self.report.reads += 1;
        Ok(())
    }
}
