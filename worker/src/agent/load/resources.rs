//! Assigns cores and GPUs of this machine to attempts, and finds the rank of each member of an
//! attempt.

use bonfire_domain::messages::order::{Member, StartOrder};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::model::unschedulable::Unschedulable;
use bonfire_domain::model::worker::SlotInfo;
use bonfire_domain::placement::{is_mig_slice, slots_needed, trains_on_gpu};
use bonfire_domain::spec::{EngineSpec, ModelSpec, Spec, Torchrun};
use bonfire_domain::{Slot, WorkerId};
use bonfire_runtime::machine;
use bonfire_runtime::protocol::frames::{LocalGpu, LocalProgram, MemberInfo, Threads};

use super::{Loader, LoaderRequest};
use crate::gpus;
use crate::launch::THREADS_VARIABLE;

impl Loader {
    pub fn worker_cores(&self) -> usize {
        self.host.cores
    }

    /// The cores that come with the slots of an attempt, or of one of its members.
    pub fn cores_of(&self, order: &StartOrder, spec: &Spec) -> usize {
        let slots = self.slots_from(order, order.slot, spec);
        machine::threads(self.host.cores, &self.host.slots, &slots)
    }

    pub(super) fn threads_of(&self, order: &StartOrder, spec: &Spec) -> Threads {
        if spec.program.is_some() || spec.data.is_none() || trains_on_gpu(spec) {
            return Threads::OfProcess;
        }
        // The sweep may search over the model, so apply the trial's parameters. If they are wrong,
        // the executor reports that.
        let Ok(trial) = spec.with_parameters(&order.parameters) else {
            return Threads::OfProcess;
        };

        let own = self.cores_of(order, spec);
        if trial.train.engine == EngineSpec::Torch
            || matches!(trial.model, ModelSpec::Custom { .. })
        {
            return Threads::Fixed(own);
        }
        Threads::Elastic {
            own,
            worker_cores: self.host.cores,
        }
    }

    /// The GPU on which a built-in model trains. `None` for a program, and for a model that has not
    /// asked for a GPU.
    ///
    /// # Errors
    /// The model cannot use the GPU of its slot. The model must not fall back to the CPU.
    pub(super) fn gpu_of(
        &self,
        order: &StartOrder,
        spec: &Spec,
    ) -> Result<Option<LocalGpu>, AttemptEnd> {
        if !trains_on_gpu(spec) {
            return Ok(None);
        }

        let device = self.device_of(order.slot).to_owned();
        let gpu = self.host.gpus.iter().find(|gpu| gpu.device == device);
        let problem = gpu.and_then(|gpu| gpu.support.problem.clone());
        let Some(local) = self.gpu_at(order.slot) else {
            let problem = problem.unwrap_or_default();
            return Err(failed(
                Failure::Unusable,
                Unschedulable::UnusableGpu { device, problem },
            ));
        };

        // A usable GPU has a problem only if CUDA has failed on it.
        if let Some(problem) = problem {
            let text = format!(
                "{device} trains with Vulkan instead of CUDA, and so without tensor cores: {problem}"
            );
            self.warner(order)("vulkan", text);
        }
        Ok(Some(local))
    }

    /// The GPU of a slot, if built-in models can use that GPU. Only attempts that ask for a GPU get
    /// such a slot. Such an attempt takes the whole GPU, and the GPU's share of the cores.
    pub(super) fn gpu_at(&self, slot: Slot) -> Option<LocalGpu> {
        let host = &self.host;
        let device = self.device_of(slot);
        let gpu = host.gpus.iter().find(|gpu| gpu.device == device)?;
        let mut local = gpu.for_builtin_models.clone()?;
        let mut used = host.slots.to_vec();
        used.retain(|slot| slot.device == device);
        let threads = machine::threads(host.cores, &host.slots, &used);
        let threads = (THREADS_VARIABLE.to_owned(), threads.to_string());
        local.variables.push(threads);
        Some(local)
    }

    fn device_of(&self, slot: Slot) -> &str {
        let slot = self.host.slots.get(usize::from(slot.0));
        slot.map_or("", |slot| &slot.device)
    }

    /// The members of an attempt on this machine that see each other's GPUs, including this member.
    /// A process with a MIG slice sees no other GPU. So if any local member has a slice, the result
    /// contains only this member.
    fn local_members<'a>(&self, order: &'a StartOrder) -> Vec<&'a Member> {
        let mut local: Vec<&Member> = order
            .members
            .iter()
            .filter(|member| member.slot.worker == self.host.worker)
            .collect();
        if local
            .iter()
            .any(|member| is_mig_slice(self.device_of(member.slot.slot)))
        {
            local.retain(|member| member.slot.slot == order.slot);
        }
        local
    }

    /// The slots of the member whose first slot is `first`. The slots are adjacent, unless the
    /// order lists them in `scattered`.
    fn slots_from(&self, order: &StartOrder, first: Slot, spec: &Spec) -> Vec<SlotInfo> {
        let worker_slots = &self.host.slots;
        if let Some(listed) = order
            .scattered
            .iter()
            .find(|listed| listed.first() == Some(&first))
        {
            return listed
                .iter()
                .filter_map(|slot| worker_slots.get(usize::from(slot.0)))
                .cloned()
                .collect();
        }

        let first = usize::from(first.0);
        let count = slots_needed(spec, worker_slots, first).unwrap_or(1);
        worker_slots
            .get(first..first + count)
            .unwrap_or_default()
            .to_vec()
    }

    /// The GPUs of an attempt, or of one of its members, such as `cuda:0`.
    pub fn gpus_of(&self, order: &StartOrder, spec: &Spec) -> Vec<String> {
        let mut devices: Vec<String> = self
            .slots_from(order, order.slot, spec)
            .into_iter()
            .map(|slot| slot.device)
            .collect();
        devices.retain(|device| self.host.gpus.iter().any(|gpu| gpu.device == *device));
        devices.dedup();
        devices
    }

    /// Assigns cores and GPUs to a program.
    pub(super) async fn assign_resources(
        &self,
        order: &StartOrder,
        spec: &Spec,
        local: &mut LocalProgram,
    ) -> Result<(), AttemptEnd> {
        let host = &self.host;
        let slots_from = |slot: Slot| self.slots_from(order, slot, spec);
        local.gpus = self.gpus_of(order, spec);
        local.gpu_nodes = host
            .gpus
            .iter()
            .filter(|gpu| local.gpus.contains(&gpu.device))
            .filter_map(gpus::Gpu::numa_node)
            .collect();
        local.threads = self.cores_of(order, spec);

        // Only a program that the worker builds, outside a container, gets the worker's CUDA
        // settings. Other programs bring their own CUDA, as PyTorch and images do.
        if let Some(gpu) = self.gpu_at(order.slot)
            && spec.build().is_some()
            && !spec.has_image()
        {
            local.kernel_variables = gpu.variables;
            // Users must not be able to change the worker's cache of compiled kernels.
            local
                .kernel_variables
                .retain(|(name, _)| local.account.is_none() || !name.contains("CACHE"));
        }

        // Each member sees the GPUs of all members on this machine, and selects its own GPU by its
        // local rank.
        let mut slots: Vec<SlotInfo> = Vec::new();
        for member in self.local_members(order) {
            slots.extend(slots_from(member.slot.slot));
        }

        // With torchrun, a member sees only its own GPUs, because each torchrun counts the local
        // ranks of its processes from 0.
        let program = spec.program.as_ref();
        let is_torchrun = program.is_some_and(|program| Torchrun::find(&program.command).is_some());
        if slots.is_empty() || is_torchrun {
            slots = slots_from(order.slot);
        }

        let mut devices: Vec<&str> = slots.iter().map(|slot| &*slot.device).collect();
        devices.dedup();
        let wants_numbers = spec.resources.gpu_numbers;
        let (variables, is_gpu_naming_as_asked) =
            gpus::current_variables(&devices, &host.gpus, wants_numbers).await;
        local.gpu_variables = variables;

        if is_gpu_naming_as_asked {
            return Ok(());
        }

        let text = format!(
            "resources.gpu_numbers: a trial got UUIDs for {}, because CUDA's numbers are not certain on a machine with MIG or a lost GPU; \
             choose other workers with resources.labels",
            devices.join(", ")
        );
        let slot = order.slot;
        let id = order.id;
        let topic = "gpu-numbers".to_owned();
        self.send(LoaderRequest::Warn {
            slot,
            id,
            topic,
            text,
        })
        .await
    }

    /// The rank of this member in an attempt on several workers. `None` if the attempt runs on a
    /// single worker.
    pub(super) async fn member_info(&self, order: &StartOrder) -> Option<MemberInfo> {
        let host = &self.host;
        let worker = self.host.worker;
        let to_u16 = |count: usize| u16::try_from(count).unwrap_or(u16::MAX);
        let mut machines: Vec<WorkerId> = order
            .members
            .iter()
            .map(|member| member.slot.worker)
            .collect();
        machines.dedup(); // members on the same machine follow each other
        let local: Vec<u16> = self
            .local_members(order)
            .into_iter()
            .map(|member| member.number)
            .collect();

        let id = order.id.attempt.member();
        Some(MemberInfo {
            id,
            members: to_u16(order.members.len()),
            local_rank: to_u16(local.iter().position(|other| *other == id)?),
            local_members: to_u16(local.len()),
            machine: to_u16(machines.iter().position(|other| *other == worker)?),
            machines: to_u16(machines.len()),
            host: host.address.find().await,
            ports: host.ports,
            encrypts: host.encrypts,
        })
    }
}
