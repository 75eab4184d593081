//! Orders to workers, and how workers describe themselves and what they run.

use bonfire_domain::messages::order::{
    FirstEpoch, GpuLoad, Listening, Member, Order, Peer, StartOrder, Unreachable, Uploading,
    WorkerStatus,
};
use bonfire_domain::model::allocation::JobTime;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::spec::{AttemptLimits, Millis};
use bonfire_domain::{AttemptId, Slot, SlotId, WorkerId};

use super::{
    CHUNKS_MAX, DETAIL_BYTES_MAX, LABEL_BYTES_MAX, LABELS_MAX, MEMBERS_MAX, NAME_BYTES_MAX,
    RUNNING_MAX, SLOTS_MAX, SPEC_BYTES_MAX, WireError, assignment, assignment_map, attempt_id,
    check_max, digest, digest_bytes, digest_or_none, text, truncate,
};
use crate::pb;
use pb::to_worker::Message;

impl From<Order> for Message {
    fn from(order: Order) -> Message {
        match order {
            Order::Start(order) => Message::Start((*order).into()),
            Order::Stop { id, save } => Message::Stop(pb::Stop {
                attempt: Some(id.into()),
                save,
                after_failure: false,
            }),
            Order::StopAfterFailure { id } => Message::Stop(pb::Stop {
                attempt: Some(id.into()),
                save: false,
                after_failure: true,
            }),
            Order::Acknowledge { sequence } => Message::Acknowledge(sequence),
            Order::UploadAgain { id, chunks } => Message::UploadAgain(pb::UploadAgain {
                attempt: Some(id.into()),
                chunks: chunks.into_iter().map(digest_bytes).collect(),
            }),
            Order::Leave => Message::Leave(pb::Leave {}),
            Order::Stay => Message::Stay(pb::Stay {}),
            Order::Meet { id, peers } => Message::Meet(pb::Meet {
                attempt: Some(id.into()),
                peers: peers.into_iter().map(Into::into).collect(),
            }),
            Order::TakeBack { id } => Message::TakeBack(id.into()),
            Order::Discard { id } => Message::Discard(id.into()),
            Order::RaiseLimits { id, limits } => Message::RaiseLimits(pb::RaiseLimits {
                attempt: Some(id.into()),
                time_ms: limits.time.map(|time| time.0),
                no_progress_ms: limits.no_progress.map(|time| time.0),
            }),
            Order::Attach { id, request } => Message::Attach(pb::Attach {
                attempt: Some(id.into()),
                request,
            }),
            Order::Stacks { id, request } => Message::CollectStacks(pb::CollectStacks {
                attempt: Some(id.into()),
                request,
            }),
        }
    }
}

impl From<StartOrder> for pb::Start {
    fn from(order: StartOrder) -> pb::Start {
        let slots = |slots: &Vec<Slot>| pb::start::Slots {
            slots: slots.iter().map(|slot| u32::from(slot.0)).collect(),
        };
        pb::Start {
            scattered: order.scattered.iter().map(slots).collect(),
            attempt: Some(order.id.into()),
            label: order.label,
            slot: u32::from(order.slot.0),
            spec_json: order.spec,
            parameters: assignment_map(order.parameters),
            target_epoch: order.target_epoch,
            from: order.from.map(Into::into),
            dataset: order.dataset.map(digest_bytes).unwrap_or_default(),
            members: order.members.into_iter().map(Into::into).collect(),
            large_files_from: order.large_files_from,
            first_epoch: match order.first_epoch {
                FirstEpoch::One => pb::start::FirstEpoch::One,
                FirstEpoch::Zero => pb::start::FirstEpoch::Zero,
                FirstEpoch::Unknown => pb::start::FirstEpoch::Unknown,
            } as i32,
            changed_parameters: order.changed_parameters,
            lacks_value: order.lacks_value,
            until_step: order.until_step,
            user: order.user,
        }
    }
}

impl TryFrom<pb::Start> for StartOrder {
    type Error = WireError;
    fn try_from(m: pb::Start) -> Result<StartOrder, WireError> {
        let id = attempt_id("start.attempt", m.attempt)?;
        let slot = to_u16("start.slot", m.slot)?;
        check_max("start.members", m.members.len(), MEMBERS_MAX)?;
        let first_epoch = match m.first_epoch() {
            pb::start::FirstEpoch::One => FirstEpoch::One,
            pb::start::FirstEpoch::Zero => FirstEpoch::Zero,
            pb::start::FirstEpoch::Unknown => FirstEpoch::Unknown,
        };
        let members = m.members.into_iter().map(TryInto::try_into);
        check_max("start.scattered", m.scattered.len(), SLOTS_MAX)?;

        Ok(StartOrder {
            id,
            scattered: m
                .scattered
                .iter()
                .map(scattered_slots)
                .collect::<Result<_, _>>()?,
            label: text("start.label", m.label, NAME_BYTES_MAX)?,
            slot: Slot(slot),
            spec: text("start.spec_json", m.spec_json, SPEC_BYTES_MAX)?,
            parameters: assignment("start.parameters", m.parameters)?,
            target_epoch: m.target_epoch,
            from: m.from.map(TryInto::try_into).transpose()?,
            dataset: digest_or_none("start.dataset", &m.dataset)?,
            members: members.collect::<Result<_, _>>()?,
            large_files_from: m.large_files_from,
            first_epoch,
            changed_parameters: m.changed_parameters,
            lacks_value: m.lacks_value,
            until_step: m.until_step,
            user: m.user,
        })
    }
}

/// Converts the slots of a member whose slots are not adjacent.
fn scattered_slots(m: &pb::start::Slots) -> Result<Vec<Slot>, WireError> {
    check_max("start.scattered.slots", m.slots.len(), SLOTS_MAX)?;
    m.slots
        .iter()
        .map(|slot| to_u16("start.scattered.slots", *slot).map(Slot))
        .collect()
}

impl From<Member> for pb::Member {
    fn from(member: Member) -> pb::Member {
        pb::Member {
            number: member.number.into(),
            worker: member.slot.worker.0,
            slot: member.slot.slot.0.into(),
        }
    }
}

impl TryFrom<pb::Member> for Member {
    type Error = WireError;
    fn try_from(m: pb::Member) -> Result<Member, WireError> {
        let slot = Slot(to_u16("start.members.slot", m.slot)?);
        Ok(Member {
            number: to_u16("start.members.number", m.number)?,
            slot: SlotId {
                worker: WorkerId(m.worker),
                slot,
            },
        })
    }
}

/// Converts the number of a slot or member.
fn to_u16(field: &'static str, value: u32) -> Result<u16, WireError> {
    check_max(field, value as usize, u16::MAX.into())?;
    Ok(value as u16)
}

pub(super) fn raise_limits(m: pb::RaiseLimits) -> Result<Order, WireError> {
    let limits = AttemptLimits {
        is_from_fleet: false,
        time: m.time_ms.map(Millis),
        no_progress: m.no_progress_ms.map(Millis),
    };
    let id = attempt_id("raise_limits.attempt", m.attempt)?;
    Ok(Order::RaiseLimits { id, limits })
}

pub(super) fn meet(m: pb::Meet) -> Result<Order, WireError> {
    let id = attempt_id("meet.attempt", m.attempt)?;
    check_max("meet.peers", m.peers.len(), MEMBERS_MAX)?;
    let peers = m.peers.into_iter().map(TryInto::try_into);
    Ok(Order::Meet {
        id,
        peers: peers.collect::<Result<_, _>>()?,
    })
}

impl From<Peer> for pb::meet::Peer {
    fn from(peer: Peer) -> pb::meet::Peer {
        pb::meet::Peer {
            number: peer.number.into(),
            address: peer.address,
        }
    }
}

impl TryFrom<pb::meet::Peer> for Peer {
    type Error = WireError;
    fn try_from(m: pb::meet::Peer) -> Result<Peer, WireError> {
        Ok(Peer {
            number: to_u16("meet.peers.number", m.number)?,
            address: text("meet.peers.address", m.address, NAME_BYTES_MAX)?,
        })
    }
}

pub(super) fn stop(m: pb::Stop) -> Result<Order, WireError> {
    let id = attempt_id("stop.attempt", m.attempt)?;
    Ok(if m.after_failure {
        Order::StopAfterFailure { id }
    } else {
        Order::Stop { id, save: m.save }
    })
}

pub(super) fn upload_again(m: pb::UploadAgain) -> Result<Order, WireError> {
    let id = attempt_id("upload_again.attempt", m.attempt)?;
    check_max("upload_again.chunks", m.chunks.len(), CHUNKS_MAX)?;
    let chunks = m
        .chunks
        .iter()
        .map(|chunk| digest("upload_again.chunks", chunk))
        .collect::<Result<_, _>>()?;
    Ok(Order::UploadAgain { id, chunks })
}

impl From<WorkerInfo> for pb::WorkerInfo {
    fn from(info: WorkerInfo) -> pb::WorkerInfo {
        pb::WorkerInfo {
            worker: info.worker.0,
            name: info.name,
            slots: info
                .slots
                .into_iter()
                .map(|slot| pb::SlotInfo {
                    device: slot.device,
                })
                .collect(),
            labels: info.labels,
            memory_bytes: info.memory,
            version: info.version,
            numerics: info.numerics,
        }
    }
}

impl TryFrom<pb::WorkerInfo> for WorkerInfo {
    type Error = WireError;
    fn try_from(m: pb::WorkerInfo) -> Result<WorkerInfo, WireError> {
        check_max("worker.slots", m.slots.len(), SLOTS_MAX)?;
        check_max("worker.labels", m.labels.len(), LABELS_MAX)?;
        for (name, value) in &m.labels {
            check_max("worker.labels.name", name.len(), NAME_BYTES_MAX)?;
            check_max("worker.labels.value", value.len(), LABEL_BYTES_MAX)?;
        }
        let slots = m.slots.into_iter().map(|slot| {
            Ok(SlotInfo {
                device: text("worker.slots.device", slot.device, NAME_BYTES_MAX)?,
            })
        });
        Ok(WorkerInfo {
            worker: WorkerId(m.worker),
            slots: slots.collect::<Result<_, WireError>>()?,
            name: text("worker.name", m.name, NAME_BYTES_MAX)?,
            labels: m.labels,
            memory: m.memory_bytes,
            version: text("worker.version", m.version, NAME_BYTES_MAX)?,
            numerics: text("worker.numerics", m.numerics, DETAIL_BYTES_MAX)?,
        })
    }
}

impl From<WorkerStatus> for pb::WorkerStatus {
    fn from(status: WorkerStatus) -> pb::WorkerStatus {
        let (gpus, gpus_without_load): (Vec<GpuLoad>, Vec<GpuLoad>) = status
            .gpus
            .into_iter()
            .partition(|gpu| gpu.load_percent.is_some());
        let (preparing, loading) = super::loading::separate(status.loading);
        pb::WorkerStatus {
            attempts: status.attempts.into_iter().map(Into::into).collect(),
            leaving: status.leaving,
            first_unacknowledged: status.first_unacknowledged,
            replaces: status.replaces.map(|worker| worker.0),
            preparing,
            loading,
            uploading: status.uploading.into_iter().map(Into::into).collect(),
            troubles: status
                .health_conditions
                .into_iter()
                .map(Into::into)
                .collect(),
            disk_full: status.disk_full,
            disk_error: truncate(status.disk_error, DETAIL_BYTES_MAX),
            unstored_outputs: truncate(status.unstored_outputs, DETAIL_BYTES_MAX),
            runs: status.runs.into_iter().map(Into::into).collect(),
            unstarted: status.unstarted.into_iter().map(Into::into).collect(),
            waiting_for_disk: status
                .waiting_for_disk
                .into_iter()
                .map(Into::into)
                .collect(),
            unreachable: status.unreachable.into_iter().map(Into::into).collect(),
            listening: status.listening.into_iter().map(Into::into).collect(),
            gpus: gpus.into_iter().map(Into::into).collect(),
            gpus_without_load: gpus_without_load.into_iter().map(Into::into).collect(),
            job_time: status
                .job_time
                .map(|JobTime { left_ms, total_ms }| pb::JobTime { left_ms, total_ms }),
        }
    }
}

impl TryFrom<pb::WorkerStatus> for WorkerStatus {
    type Error = WireError;
    fn try_from(m: pb::WorkerStatus) -> Result<WorkerStatus, WireError> {
        check_max("status.attempts", m.attempts.len(), RUNNING_MAX)?;
        check_max("status.preparing", m.preparing.len(), RUNNING_MAX)?;
        check_max("status.loading", m.loading.len(), RUNNING_MAX)?;
        check_max("status.listening", m.listening.len(), RUNNING_MAX)?;
        check_max(
            "status.gpus",
            m.gpus.len() + m.gpus_without_load.len(),
            SLOTS_MAX,
        )?;
        check_max("status.uploading", m.uploading.len(), RUNNING_MAX)?;
        check_max("status.runs", m.runs.len(), RUNNING_MAX)?;
        check_max("status.unstarted", m.unstarted.len(), RUNNING_MAX)?;
        check_max(
            "status.waiting_for_disk",
            m.waiting_for_disk.len(),
            RUNNING_MAX,
        )?;
        check_max("status.unreachable", m.unreachable.len(), RUNNING_MAX)?;

        let mut gpus: Vec<GpuLoad> = convert_all(m.gpus)?;
        for gpu in m.gpus_without_load {
            gpus.push(GpuLoad {
                load_percent: None,
                ..gpu.try_into()?
            });
        }

        Ok(WorkerStatus {
            attempts: attempt_ids("status.attempts", m.attempts)?,
            leaving: m.leaving,
            first_unacknowledged: m.first_unacknowledged,
            replaces: m.replaces.map(WorkerId),
            loading: super::loading::join(m.preparing, m.loading)?,
            job_time: m
                .job_time
                .map(|pb::JobTime { left_ms, total_ms }| JobTime { left_ms, total_ms }),
            uploading: convert_all(m.uploading)?,
            health_conditions: super::health_condition::health_conditions(m.troubles)?,
            disk_full: m.disk_full,
            disk_error: text("status.disk_error", m.disk_error, DETAIL_BYTES_MAX)?,
            unstored_outputs: text(
                "status.unstored_outputs",
                m.unstored_outputs,
                DETAIL_BYTES_MAX,
            )?,
            runs: convert_all(m.runs)?,
            unstarted: attempt_ids("status.unstarted", m.unstarted)?,
            waiting_for_disk: attempt_ids("status.waiting_for_disk", m.waiting_for_disk)?,
            unreachable: convert_all(m.unreachable)?,
            listening: convert_all(m.listening)?,
            gpus,
        })
    }
}

fn attempt_ids(
    field: &'static str,
    attempts: Vec<pb::TrialAttempt>,
) -> Result<Vec<AttemptId>, WireError> {
    attempts
        .into_iter()
        .map(|attempt| attempt_id(field, Some(attempt)))
        .collect()
}

fn convert_all<M, T: TryFrom<M, Error = WireError>>(messages: Vec<M>) -> Result<Vec<T>, WireError> {
    messages.into_iter().map(T::try_from).collect()
}

impl From<Uploading> for pb::Uploading {
    fn from(upload: Uploading) -> pb::Uploading {
        pb::Uploading {
            attempt: Some(upload.id.into()),
            left_bytes: upload.left_bytes,
            has_released_slot: upload.has_released_slot,
        }
    }
}

impl TryFrom<pb::Uploading> for Uploading {
    type Error = WireError;
    fn try_from(m: pb::Uploading) -> Result<Uploading, WireError> {
        Ok(Uploading {
            id: attempt_id("uploading.attempt", m.attempt)?,
            left_bytes: m.left_bytes,
            has_released_slot: m.has_released_slot,
        })
    }
}

impl From<Unreachable> for pb::Unreachable {
    fn from(member: Unreachable) -> pb::Unreachable {
        pb::Unreachable {
            attempt: Some(member.id.into()),
            address: truncate(member.address, NAME_BYTES_MAX),
            error: truncate(member.error, NAME_BYTES_MAX),
        }
    }
}

impl TryFrom<pb::Unreachable> for Unreachable {
    type Error = WireError;
    fn try_from(m: pb::Unreachable) -> Result<Unreachable, WireError> {
        Ok(Unreachable {
            id: attempt_id("unreachable.attempt", m.attempt)?,
            address: text("unreachable.address", m.address, NAME_BYTES_MAX)?,
            error: text("unreachable.error", m.error, NAME_BYTES_MAX)?,
        })
    }
}

impl From<GpuLoad> for pb::GpuLoad {
    fn from(gpu: GpuLoad) -> pb::GpuLoad {
        pb::GpuLoad {
            device: gpu.device,
            load_percent: gpu.load_percent.unwrap_or(0),
            memory_used_bytes: gpu.memory_used_bytes,
            memory_bytes: gpu.memory_bytes,
            has_foreign_process: gpu.has_foreign_process,
        }
    }
}

impl TryFrom<pb::GpuLoad> for GpuLoad {
    type Error = WireError;
    fn try_from(m: pb::GpuLoad) -> Result<GpuLoad, WireError> {
        Ok(GpuLoad {
            device: text("gpu.device", m.device, NAME_BYTES_MAX)?,
            load_percent: Some(m.load_percent),
            memory_used_bytes: m.memory_used_bytes,
            memory_bytes: m.memory_bytes,
            has_foreign_process: m.has_foreign_process,
        })
    }
}

impl From<Listening> for pb::Listening {
    fn from(member: Listening) -> pb::Listening {
        pb::Listening {
            attempt: Some(member.id.into()),
            address: member.address,
            known_members: member.known_members.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<pb::Listening> for Listening {
    type Error = WireError;
    fn try_from(m: pb::Listening) -> Result<Listening, WireError> {
        let id = attempt_id("listening.attempt", m.attempt)?;
        check_max(
            "listening.known_members",
            m.known_members.len(),
            MEMBERS_MAX,
        )?;
        let known_members = m
            .known_members
            .into_iter()
            .map(|number| to_u16("listening.known_members", number));
        Ok(Listening {
            id,
            address: text("listening.address", m.address, NAME_BYTES_MAX)?,
            known_members: known_members.collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests;
