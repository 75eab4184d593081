//! Links that fall silent without closing, as TCP shows them to both ends.
//!
//! Messages wait until the cut is over, and so does the end of a connection. Each side gives the
//! connection up by itself when its pings get no answer.

use super::{Event, FromWorker, World};

/// If only one direction is cut, the other works for this long. Then TCP sends nothing new, because
/// no acknowledgement arrives.
const ONE_WAY_MS: u64 = 1_000;
/// The least times after which pings end a connection. Up to two seconds are added, depending on
/// the last message.
const WORKER_PING_MS: u64 = 4_000;
const NODE_PING_MS: u64 = 8_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    ToNode,
    ToWorker,
}

/// The latest cut of a worker's machine.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cut {
    start: u64,
    end: u64,
    /// The direction in which packets still pass.
    open: Option<Direction>,
}

impl World<'_> {
    /// Cuts a worker off for this time, in one direction or in both.
    pub(super) fn cut(&mut self, worker_index: usize, ms: u64) {
        if self.silence_left_ms(worker_index) > 0 {
            return;
        }

        self.report.cuts += 1;
        let start = self.queue.now();
        let open =
            [None, Some(Direction::ToNode), Some(Direction::ToWorker)][self.draw(3) as usize];
        self.cuts[worker_index] = Cut {
            start,
            end: start + ms,
            open,
        };

        let Some(connection) = self.workers[worker_index].connection else {
            return;
        };

        for (least_ms, event) in [
            (
                WORKER_PING_MS,
                Event::WorkerPingFails {
                    worker_index,
                    connection,
                },
            ),
            (NODE_PING_MS, Event::NodePingFails { connection }),
        ] {
            let after = least_ms + self.draw(2_000);
            if after < ms {
                self.queue.after(after, event);
            }
        }
    }

    /// Closes both ends of a worker's connection, and lets no new one open for this time.
    pub(super) fn close_tunnel(&mut self, worker_index: usize, ms: u64) -> Result<(), String> {
        if self.silence_left_ms(worker_index) > 0 {
            return Ok(());
        }

        let start = self.queue.now();
        self.cuts[worker_index] = Cut {
            start,
            end: start + ms,
            open: None,
        };
        match self.workers[worker_index].connection {
            Some(connection) => self.break_connection(connection),
            None => Ok(()),
        }
    }

    pub(super) fn silence_left_ms(&self, worker_index: usize) -> u64 {
        self.cuts[worker_index].end.saturating_sub(self.queue.now())
    }

    /// How long a message waits that is sent now.
    pub(super) fn held_ms(&self, worker_index: usize, direction: Direction) -> u64 {
        let cut = self.cuts[worker_index];
        if cut.open == Some(direction) && self.queue.now() < cut.start + ONE_WAY_MS {
            return 0;
        }
        self.silence_left_ms(worker_index)
    }

    pub(super) fn fail_worker_ping(&mut self, worker_index: usize, connection: u64) {
        if self.workers[worker_index].connection == Some(connection) {
            self.send(worker_index, FromWorker::Closed);
            self.close_at_worker(worker_index, connection);
        }
    }
}
