//! Starts the faults of a scenario: random ones, and its incident.

use bonfire_domain::Slot;
use bonfire_domain::session::SessionInput;

use super::{Event, World};
use crate::outage::IncidentKind;

impl World<'_> {
    pub(super) fn inject_faults(&mut self) -> Result<(), String> {
        let faults = self.scenario.faults;
        for node in 0..self.machines.len() {
            if self.machines[node].node.is_some() && self.chance(faults.node_crash_permille) {
                self.crash_node(node);
            }
        }

        if self.machines.len() > 1 && self.chance(faults.partition_permille) {
            let node = self.draw(self.machines.len() as u64) as usize;
            let end = self.queue.now() + 1_000 + self.draw(8_000);
            self.partition = Some((node, end));
        }

        for worker in 0..self.workers.len() {
            if self.chance(faults.worker_crash_permille) {
                self.report.worker_crashes += 1;
                let down_ms = 100 + self.draw(2_000);
                self.restart_worker(worker, down_ms);
            }
            if self.chance(faults.cut_permille) {
                let ms = 1_000 + self.draw(14_000);
                self.cut(worker, ms);
            }
            // Without the first condition, the draw would change what all other seeds mean.
            if faults.tunnel_permille > 0 && self.chance(faults.tunnel_permille) {
                let ms = 1_000 + self.draw(14_000);
                self.close_tunnel(worker, ms)?;
            }
            if self.chance(faults.executor_kill_permille) {
                self.report.executor_kills += 1;
                let slot = Slot(self.draw(u64::from(self.scenario.slots)) as u16);
                self.kill_executor(worker, slot)?;
            }
        }

        if self.chance(faults.break_permille) {
            let open: Vec<u64> = self.connections.keys().copied().collect();
            if !open.is_empty() {
                let i = self.draw(open.len() as u64) as usize;
                self.break_connection(open[i])?;
            }
        }

        Ok(())
    }

    pub(super) fn start_incident(&mut self) -> Result<(), String> {
        let Some(incident) = &self.scenario.incident else {
            return Ok(());
        };
        self.costs.note_incident(&incident.workers);
        for &worker_index in &incident.workers {
            match incident.kind {
                IncidentKind::Cut => self.cut(worker_index, incident.ms),
                IncidentKind::Crash => self.restart_worker(worker_index, incident.ms),
                IncidentKind::PowerLoss => {
                    self.cut(worker_index, incident.ms);
                    self.workers[worker_index].connection = None; // nobody closes it
                    self.restart_worker(worker_index, incident.ms);
                }
                IncidentKind::TunnelAway => self.close_tunnel(worker_index, incident.ms)?,
                IncidentKind::Sleep => {
                    self.cut(worker_index, incident.ms);
                    self.workers[worker_index].sleeps_until = self.queue.now() + incident.ms;
                    self.copies.note_sleep(worker_index, incident.ms);
                }
                IncidentKind::Stop => self.step_session(worker_index, SessionInput::Shutdown)?,
            }
        }
        if incident.crashes_leader {
            let after = self.draw(incident.ms);
            self.queue.after(after, Event::CrashLeader);
        }
        Ok(())
    }
}
