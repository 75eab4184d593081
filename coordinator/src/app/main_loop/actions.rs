//! Starts the actions of the `Leader`, without waiting for their results.

use bonfire_consensus::Input as HostInput;
use bonfire_domain::leader::Action;
use bonfire_domain::stored;
use bonfire_proto::ToWorker;

use super::{CLIENT_TAG, MainLoop};
use crate::app::LoopMessage;
use crate::app::waiting_clients::AskKey;

impl MainLoop {
    pub(super) fn start_actions(&mut self, actions: Vec<Action>) {
        for action in actions {
            self.event_logger.log_action(&action);
            match action {
                Action::Propose { tag, commands } => {
                    debug_assert_eq!(tag & CLIENT_TAG, 0, "the leader uses tags without this bit");
                    self.raft_inputs.push(HostInput::Propose {
                        tag,
                        data: stored::encode_entry(&commands),
                    });
                }
                Action::Order { worker, order } => {
                    let Some(stream) = self.worker_streams.get(&worker) else {
                        continue;
                    };
                    match stream.orders.try_send(ToWorker::Order(order)) {
                        Ok(()) => self.metrics.orders.inc(),
                        // After the worker's next heartbeat, the leader sends missing orders again.
                        Err(_) => self.metrics.orders_dropped.inc(),
                    };
                }
                Action::Suggest {
                    sweep,
                    first,
                    count,
                    seen,
                } => {
                    let cluster = self.host.machine().cluster();
                    self.suggesters.suggest(cluster, sweep, first, count, seen);
                }
                Action::Answer {
                    sweep,
                    request,
                    answer,
                } => {
                    let cluster = self.host.machine().cluster();
                    if let Some(leader) = &self.leader {
                        let key = AskKey { sweep, request };
                        self.waiting_clients.answer(cluster, leader, key, answer);
                    }
                }
                Action::DeleteBlobs { chunks: digests } => {
                    let _ = self.messages.send(LoopMessage::DeleteBlobs(digests));
                }
            }
        }
    }
}
