//! Deterministic election timeouts. The raft crate itself would use a thread-local random
//! generator.

use raft::{RawNode, StateRole, Storage};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// Chooses the election timeout for each term and role.
///
/// The raft crate sets a random timeout in `RawNode::new`, `step`, `tick` and `campaign`.
/// [`Timeouts::apply_to`] must be called after each of them to replace it. A new timeout is only
/// chosen when the term or the role has changed. Otherwise timeouts would be shorter and closer
/// together, and elections would fail more often.
pub(crate) struct Timeouts {
    rng: ChaCha8Rng,
    ticks: u32,
    /// Term, role, and the timeout that was chosen for them.
    current: Option<(u64, StateRole, usize)>,
}

impl Timeouts {
    /// Chooses timeouts in `[ticks, 2 * ticks)`. Nodes with the same seed get different ones.
    pub(crate) fn new(seed: u64, node: u64, ticks: u32) -> Self {
        let seed = seed ^ node.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        Timeouts {
            rng: ChaCha8Rng::seed_from_u64(seed),
            ticks,
            current: None,
        }
    }

    pub(crate) fn apply_to<S: Storage>(&mut self, raw: &mut RawNode<S>) {
        let term = raw.raft.term;
        let role = raw.raft.state;
        let timeout = match self.current {
            Some((last_term, last_role, timeout)) if (last_term, last_role) == (term, role) => {
                timeout
            }
            _ => (u64::from(self.ticks) + self.rng.next_u64() % u64::from(self.ticks)) as usize,
        };
        self.current = Some((term, role, timeout));
        raw.raft.set_randomized_election_timeout(timeout);
    }
}
