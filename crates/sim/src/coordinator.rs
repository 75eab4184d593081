//! A coordinator without a log or a network: the real cluster, leader and samplers, where a command
//! is applied as soon as it is proposed.

use std::collections::VecDeque;

use bonfire_domain::leader::{Action, Input, Time};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::messages::order::Order;
use bonfire_domain::{Cluster, Leader, LeaderConfig, LogIndex, Suggester, WorkerId};

pub struct Coordinator {
    pub cluster: Cluster,
    pub leader: Leader,
    /// What the leader has not handled yet.
    pub inbox: VecDeque<Input>,
    actions: VecDeque<Action>,
    suggester: Suggester,
}

impl Coordinator {
    pub fn new(config: LeaderConfig) -> Coordinator {
        let cluster = Cluster::new();
        Coordinator {
            leader: Leader::new(Time::default(), config, &cluster).0,
            cluster,
            inbox: VecDeque::new(),
            actions: VecDeque::new(),
            suggester: Suggester::new(),
        }
    }

    /// Lets the leader work until it has an order for a worker. `None`: it has handled all inputs,
    /// also those that follow from them.
    pub fn next_order(&mut self, time: Time) -> Option<(WorkerId, Order)> {
        loop {
            let Some(action) = self.actions.pop_front() else {
                let input = self.inbox.pop_front()?;
                self.actions = self.leader.step(time, &self.cluster, input).into();
                continue;
            };
            match action {
                Action::Order { worker, order } => return Some((worker, order)),
                Action::Propose { tag, commands } => self.apply(Some(tag), commands),
                Action::Suggest {
                    sweep,
                    first,
                    count,
                    seen,
                } => {
                    let (parameters, exhausted) = self.suggester.suggest(sweep, first, count);
                    self.inbox.push_back(Input::Suggested {
                        sweep,
                        first,
                        seen,
                        parameters,
                        exhausted,
                    });
                }
                // There are neither files nor clients.
                Action::DeleteBlobs { .. } | Action::Answer { .. } => {}
            }
        }
    }

    /// Applies one entry of the log. `tag`: that of the leader's proposal.
    pub fn apply(&mut self, tag: Option<u64>, commands: Vec<Command>) {
        let index = LogIndex(self.cluster.applied().0 + 1);
        let apply = |command| self.cluster.apply(index, command);
        let effects: Vec<Effect> = commands.into_iter().flat_map(apply).collect();
        for effect in &effects {
            match effect {
                Effect::SweepCreated { sweep } => {
                    self.suggester.rebuild_sweep(&self.cluster, *sweep);
                }
                Effect::SamplerEvent { sweep, event } => self.suggester.learn(*sweep, index, event),
                _ => {}
            }
        }
        self.inbox.push_back(Input::Applied { tag, effects });
    }
}
