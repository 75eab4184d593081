//! Lends the cores of idle slots to built-in trials. The coordinator still sees these slots as
//! free.

use bonfire_runtime::protocol::frames::ExecutorOrder;

use super::SlotSupervisors;
use crate::agent::slot::SlotOrder;

impl SlotSupervisors {
    /// Shares the idle cores among the attempts that can borrow cores. Must be called after
    /// anything has begun or ended on a slot.
    pub(in crate::agent) fn lend_cores(&mut self) {
        let running = || self.attempts().filter(|attempt| attempt.end.is_none());
        let borrowers = running()
            .filter(|attempt| attempt.lent_cores.is_some())
            .count();
        let reserved: usize = running().map(|attempt| attempt.cores).sum();

        // Preparing data uses all cores of the worker.
        let is_preparing = self.supervisors.iter().any(|slot| slot.preparing.is_some());
        let idle = if is_preparing {
            0
        } else {
            self.loaders.own.worker_cores().saturating_sub(reserved)
        };

        let mut shares = equal_shares(idle, borrowers);
        for supervisor in &mut self.supervisors {
            let orders = &supervisor.orders;
            let loans = supervisor
                .attempts
                .iter_mut()
                .filter(|attempt| attempt.end.is_none())
                .filter_map(|attempt| attempt.lent_cores.as_mut());
            for (lent, share) in loans.zip(&mut shares) {
                // Half of the queue stays free for other orders, which are sent only once. A later
                // call repeats this order.
                let has_capacity = 2 * orders.capacity() > orders.max_capacity();
                let order = SlotOrder::Executor(ExecutorOrder::Lend(share));
                if *lent != share && has_capacity && orders.try_send(order).is_ok() {
                    *lent = share;
                }
            }
        }
    }
}

fn equal_shares(cores: usize, borrowers: usize) -> impl Iterator<Item = usize> {
    (0..borrowers).map(move |index| cores / borrowers + usize::from(index < cores % borrowers))
}

#[test]
fn each_idle_core_is_lent_once() {
    assert!(equal_shares(61, 3).eq([21, 20, 20]));
    assert!(equal_shares(1, 3).eq([1, 0, 0]));
    assert_eq!(equal_shares(4, 0).count(), 0);
}
