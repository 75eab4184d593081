//! Reports the resource usage of attempts (the metrics `system.*`), and collects their stack
//! traces.

use bonfire_domain::messages::stacks::ProcessStack;
use bonfire_domain::model::metric::{Point, SYSTEM_PREFIX};
use bonfire_domain::model::pace::Pace;
use bonfire_domain::spec::AttemptLimits;
use bonfire_domain::{AttemptId, Slot};
use bonfire_runtime::machine::clock;
use bonfire_runtime::protocol::frames::ExecutorOrder;
use tokio::sync::oneshot;

use super::{SlotSupervisors, send_order};
use crate::agent::slot::{SlotOrder, Usage};
use crate::gpus::Reading;

impl SlotSupervisors {
    pub(super) fn report_usage(&mut self, slot: Slot, id: AttemptId, usage: &Usage) {
        let Some(attempt) = self.attempt(slot, id) else {
            return;
        };
        let devices = attempt.devices.clone();
        let monitor = &self.health.monitor;
        let gpus: Vec<Reading> = devices.iter().map(|gpu| monitor.reading(gpu)).collect();
        self.report_system(slot, id, usage_metrics(id.attempt.member(), usage, &gpus));
        if !devices.is_empty() {
            self.send_idleness(slot, id, &devices, usage);
        }
    }

    /// Tells the executor whether the attempt computes neither on its GPUs nor on the CPU, because
    /// the executor ends an idle interactive job. A GPU whose load is unknown counts as busy.
    fn send_idleness(&mut self, slot: Slot, id: AttemptId, devices: &[String], usage: &Usage) {
        let loads = self.health.monitor.loads();
        let are_gpus_idle = devices.iter().all(|device| {
            loads
                .iter()
                .any(|gpu| gpu.device == *device && gpu.is_idle() == Some(true))
        });
        let is_idle = are_gpus_idle && !usage.is_computing();
        if let Some((orders, attempt)) = self.orders_and_attempt(slot, id)
            && attempt.folder.is_some()
            && !attempt.has_released_slot
        {
            send_order(
                orders,
                slot,
                SlotOrder::Executor(ExecutorOrder::Idle(is_idle)),
            );
        }
    }

    /// Ends the attempt if one of its processes uses a GPU that is not allocated to its trial.
    pub(super) fn check_gpus(&mut self, slot: Slot, id: AttemptId, pids: &[u32]) {
        // The members of a trial on one machine see each other's GPUs.
        let mut own_gpus: Vec<String> = self
            .attempts()
            .filter(|attempt| attempt.id.trial == id.trial)
            .flat_map(|attempt| attempt.devices.clone())
            .collect();
        own_gpus.dedup();

        let Some((pid, other)) = self.health.monitor.process_on_other_gpu(pids, &own_gpus) else {
            return;
        };

        let own_gpus = if own_gpus.is_empty() {
            "no GPU".to_owned()
        } else {
            own_gpus.join(", ")
        };
        let text = format!(
            "the trial has {own_gpus}, but its process {pid} uses {other} of {}, where other work may run out of memory: \
             the program must not change CUDA_VISIBLE_DEVICES; resources.gpu asks for GPUs",
            self.worker_name
        );

        if let Some((orders, attempt)) = self.orders_and_attempt(slot, id)
            && !attempt.has_released_slot
        {
            send_order(orders, slot, SlotOrder::Fail(text));
        }
    }

    pub(super) fn report_pace(&mut self, slot: Slot, id: AttemptId, pace: Pace) {
        let metrics = pace.metrics(id.attempt.member(), &self.worker_name);
        self.report_system(slot, id, metrics);
    }

    pub(super) fn report_system(&mut self, slot: Slot, id: AttemptId, values: Vec<(String, f64)>) {
        let Some(epoch) = self.attempt(slot, id).map(|attempt| attempt.epoch) else {
            return;
        };
        let time = clock::wall();
        let point = |(key, value)| Point {
            key,
            step: time.0 / 1_000, // seconds, because the step of a hanging trial does not advance
            epoch,
            value,
            time,
        };
        let points = values.into_iter().map(point).collect();
        self.reports.with(|reports| reports.add_points(id, points));
    }

    /// Raises each limit of an attempt to the value in `limits`, if that value is higher.
    pub(in crate::agent) fn raise_limits(&mut self, id: AttemptId, limits: AttemptLimits) {
        for slot in (0..self.supervisors.len() as u16).map(Slot) {
            // An attempt that is still loading gets its limits with the order to begin.
            if let Some((orders, attempt)) = self.orders_and_attempt(slot, id)
                && attempt.limits.raise(limits)
                && attempt.loading.is_none()
                && !attempt.has_released_slot
            {
                send_order(orders, slot, SlotOrder::Limits(attempt.limits));
            }
        }
    }

    /// Asks a slot for the stack traces of its attempt. The returned channel is closed if the
    /// attempt is gone.
    pub(in crate::agent) fn stacks(
        &mut self,
        slot: Slot,
        id: AttemptId,
    ) -> oneshot::Receiver<Vec<ProcessStack>> {
        let (reply, stacks) = oneshot::channel();
        if let Some((orders, attempt)) = self.orders_and_attempt(slot, id)
            && !attempt.has_released_slot
        {
            send_order(orders, slot, SlotOrder::Stacks(reply));
        }
        stacks
    }
}

/// The names and values of the metrics `system.*` for one measurement.
fn usage_metrics(member: u16, usage: &Usage, gpus: &[Reading]) -> Vec<(String, f64)> {
    let prefix = match member {
        0 => SYSTEM_PREFIX.to_owned(),
        member => format!("{SYSTEM_PREFIX}member.{member}."),
    };
    let mut values = vec![
        (format!("{prefix}cpu_percent"), usage.cpu_percent),
        (format!("{prefix}memory_bytes"), usage.memory_bytes as f64),
    ];

    for (number, gpu) in gpus.iter().enumerate() {
        for (name, value) in [
            ("load_percent", gpu.load_percent),
            (
                "memory_bytes",
                gpu.memory_used_bytes.map(|bytes| bytes as f64),
            ),
            ("power_watts", gpu.power_watts),
        ] {
            if let Some(value) = value {
                values.push((format!("{prefix}gpu.{number}.{name}"), value));
            }
        }
    }

    values
}
