//! Collects the [holds](crate::model::hold) on workers and GPUs, and keeps trials away from them.
//!
//! Cordons and reported health conditions always apply. A hold that the leader has only inferred
//! from failures is ignored if a trial could run nowhere else.

use std::borrow::Cow;
use std::vec::IntoIter;

use super::blame::{Incident, Site, Verdict};
use crate::cluster::{Cluster, Sweep, slots_of};
use crate::id::{SlotId, SweepId, TrialId, WallMs};
use crate::leader::{HoldDocument, Leader};
use crate::messages::command::Admission;
use crate::messages::order::HealthConditionKind;
use crate::model::hold::{Cordon, Hold, HoldKind, machine_of};
use crate::model::place::Place;
use crate::placement::Load;

/// The most holds that are named in the reason why a trial waits.
const NAMED_MAX: usize = 3;

/// The slots that a trial avoids because it has failed early there.
pub(in crate::leader) struct Exclusions {
    /// The trial does not start on these slots.
    barred: Vec<SlotId>,
    /// The trial takes these slots last.
    last_resort: Vec<SlotId>,
}

/// All holds, including the holds on unreachable workers. Without a leader, only the holds that
/// users have set are known.
pub fn holds<'a>(cluster: &'a Cluster, leader: Option<&'a Leader>) -> Vec<Hold<'a>> {
    let mut holds: Vec<Hold<'a>> = cluster.cordons().iter().map(Cordon::hold).collect();
    for worker in cluster.workers() {
        holds.extend(match &worker.admission {
            Admission::Open => None,
            Admission::Draining => Some(Hold::new(&worker.info, HoldKind::Draining, "")),
            Admission::Quarantined { reason } => {
                Some(Hold::new(&worker.info, HoldKind::Quarantined, reason))
            }
        });
    }
    if let Some(leader) = leader {
        holds.extend(leader.health_conditions(cluster));
        holds.extend(leader.quarantines(cluster));
    }
    holds
}

impl Leader {
    /// The holds for the health conditions that workers report.
    pub(in crate::leader) fn health_conditions<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> Vec<Hold<'a>> {
        let mut holds = Vec::new();
        let workers = self
            .health
            .troubled
            .iter()
            .filter_map(|id| cluster.worker(*id).zip(self.contact(*id)));
        for (worker, contact) in workers {
            for health_condition in &contact.status.health_conditions {
                let kind = match health_condition.kind {
                    HealthConditionKind::Broken => HoldKind::Unhealthy,
                    HealthConditionKind::Occupied => HoldKind::Occupied,
                    HealthConditionKind::Checking => HoldKind::Checking,
                    HealthConditionKind::NoDriver => HoldKind::NoDriver,
                    HealthConditionKind::NoEngine => HoldKind::NoEngine,
                };
                holds.push(Hold {
                    device: health_condition.device.as_deref(),
                    ..Hold::new(&worker.info, kind, &health_condition.text)
                });
            }
        }
        holds
    }

    fn quarantines<'a>(&'a self, cluster: &'a Cluster) -> Vec<Hold<'a>> {
        let mut holds = Vec::new();
        for one in self.health.ledger.quarantines() {
            let site = &one.charge.site;
            let sweep = one.charge.sweep;
            let Some(worker) = cluster.worker(site.worker) else {
                continue;
            };
            let kind = sweep.map_or(HoldKind::Quarantined, |_| HoldKind::Avoided);
            let gpus = site.gpus.iter().map(|gpu| Some(gpu.as_str()));
            for device in gpus.chain(site.gpus.is_empty().then_some(None)) {
                holds.push(Hold {
                    device,
                    sweep,
                    since: Some(one.since),
                    until: Some(WallMs(one.since.0 + one.length_ms)),
                    ..Hold::new(&worker.info, kind, &one.charge.reason)
                });
            }
        }
        holds
    }

    /// The slots that are cordoned or have a health condition. A running health check does not
    /// count, because it ends in a moment.
    pub(in crate::leader) fn unusable_slots(&self, cluster: &Cluster) -> Vec<SlotId> {
        let cordons = cluster.cordons().iter().map(Cordon::hold);
        let health_conditions = self.health_conditions(cluster).into_iter();
        let holds = cordons.chain(health_conditions.filter(|hold| hold.kind != HoldKind::Checking));
        holds.flat_map(|hold| slots_held(cluster, &hold)).collect()
    }

    /// Whether any worker or GPU is cordoned, unhealthy or unreachable, and may come back.
    pub(in crate::leader) fn expects_repair(&self, cluster: &Cluster) -> bool {
        !cluster.cordons().is_empty()
            || !self.unusable_slots(cluster).is_empty()
            || cluster.workers().any(|w| w.admission != Admission::Open)
            || self.unreachable_workers(cluster).next().is_some()
    }

    /// The slots that pools should not count as capacity.
    pub(in crate::leader) fn slots_set_aside(&self, cluster: &Cluster) -> Vec<SlotId> {
        let mut slots = self.unusable_slots(cluster);
        let quarantines = self.health.ledger.quarantines();
        for one in quarantines.filter(|one| one.charge.sweep.is_none()) {
            slots.extend(slots_at(cluster, &one.charge.site));
        }
        slots
    }

    /// The slots that the sweep cannot use, plus the quarantined slots as far as the sweep can run
    /// without them.
    fn slots_out(&self, cluster: &Cluster, sweep: &Sweep) -> Vec<SlotId> {
        let mut slots = self.unusable_slots(cluster);
        if sweep.spec.has_image() {
            let health_conditions = self
                .health_conditions(cluster)
                .into_iter()
                .filter(|hold| hold.kind == HoldKind::NoEngine);
            let workers = health_conditions.filter_map(|hold| cluster.worker(hold.worker));
            slots.extend(workers.flat_map(|worker| slots_of(worker, |_| true)));
        }

        for one in self.health.ledger.quarantines() {
            if one.charge.sweep.is_none_or(|id| id == sweep.id) {
                let count = slots.len();
                slots.extend(slots_at(cluster, &one.charge.site));
                if !self.can_start_without(cluster, sweep, &slots) {
                    slots.truncate(count);
                }
            }
        }

        slots
    }

    /// Whether a sweep can still run if this site is quarantined, too.
    pub(in crate::leader) fn can_spare(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        site: &Site,
    ) -> bool {
        let slots = [self.slots_out(cluster, sweep), slots_at(cluster, site)].concat();
        self.can_start_without(cluster, sweep, &slots)
    }

    /// The slots of the machines or GPUs of these incidents; `None` if the sweep cannot run without
    /// these slots and no incident waits for a repair.
    pub(in crate::leader) fn slots_at_incidents(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        incidents: &[&Incident],
    ) -> Option<Vec<SlotId>> {
        let mut slots = Vec::new();
        for one in incidents.iter().filter(|one| one.is_of_gpus) {
            slots.extend(slots_at(cluster, &one.site));
        }

        for worker in cluster.workers() {
            let machine = machine_of(&worker.info);
            let is_here = |one: &&Incident| !one.is_of_gpus && one.machine == machine;
            if incidents.iter().any(is_here) {
                slots.extend(slots_of(worker, |_| true));
            }
        }

        let all = [&self.slots_out(cluster, sweep)[..], &slots[..]].concat();
        let awaits_repair = incidents.iter().any(|one| one.awaits_repair);
        (awaits_repair || self.can_start_without(cluster, sweep, &all)).then_some(slots)
    }

    /// The open incidents of a trial, if the trial waits for another machine; otherwise empty.
    fn awaited(&self, trial: TrialId) -> Vec<&Incident> {
        let all = self.health.ledger.of_trial(trial).map(|(_, one)| one);
        let mut open: Vec<&Incident> = all.filter(|one| one.verdict == Verdict::Open).collect();
        if !open.last().is_some_and(|last| last.is_waiting()) {
            open.clear();
        }
        open
    }

    /// The slots on which no trial of a sweep may start now.
    pub(in crate::leader) fn barred_slots(&self, cluster: &Cluster, sweep: &Sweep) -> Vec<SlotId> {
        let mut slots = self.slots_out(cluster, sweep);
        let health_conditions = self.health_conditions(cluster).into_iter();
        for hold in health_conditions.filter(|hold| hold.kind == HoldKind::Checking) {
            slots.extend(slots_held(cluster, &hold));
        }

        if self.health.ledger.of_sweep(sweep.id).next().is_some() {
            let only = sweep
                .waiting()
                .first()
                .filter(|_| sweep.waiting().len() == 1);
            // If only one trial wants slots, its exclusions apply to the whole sweep, so that the
            // sweep can reserve other slots.
            let incidents = match only.filter(|_| sweep.trials_left() == 0) {
                Some(number) => self.awaited(sweep.id_of(*number)),
                None => self.health.ledger.pauses(sweep.id),
            };
            if !incidents.is_empty() {
                let more = self.slots_at_incidents(cluster, sweep, &incidents);
                slots.extend(more.unwrap_or_default());
            }
        }

        slots
    }

    /// The load with the barred slots of a sweep marked as taken.
    pub(in crate::leader) fn load_with_holds<'l>(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &'l Load,
    ) -> Cow<'l, Load> {
        let mut load = Cow::Borrowed(load);
        for slot in self.barred_slots(cluster, sweep) {
            load.to_mut().block(slot);
        }
        load
    }

    /// Whether a sweep may be barred from slots that other sweeps with the same requirements can
    /// use.
    pub(in crate::leader) fn has_own_holds(&self, sweep: SweepId) -> bool {
        let ledger = &self.health.ledger;
        ledger.of_sweep(sweep).any(|(_, one)| one.is_waiting())
            || ledger
                .quarantines()
                .any(|one| one.charge.sweep == Some(sweep))
    }

    /// The sites that a job's only trial must avoid, each with whether the trial waits for a
    /// repair; empty for a search. Jobs of one queue with the same excluded sites fit the same
    /// slots.
    pub(in crate::leader) fn sites_excluded_by_job(&self, sweep: &Sweep) -> Vec<(Site, bool)> {
        let site = |one: &Incident| {
            let mut site = one.site.clone();
            site.gpus.retain(|_| one.is_of_gpus);
            (site, one.awaits_repair)
        };
        match sweep.spec.search {
            None => self.awaited(sweep.id_of(0)).into_iter().map(site).collect(),
            Some(_) => Vec::new(),
        }
    }

    /// The slots that a trial avoids; `None` unless the trial has failed early.
    pub(in crate::leader) fn exclusions(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        number: u32,
    ) -> Option<Exclusions> {
        let trial = sweep.id_of(number);
        self.health.ledger.of_trial(trial).next()?;
        let awaited = Some(self.awaited(trial)).filter(|all| !all.is_empty());
        let barred = awaited.and_then(|all| self.slots_at_incidents(cluster, sweep, &all));
        let sites = self.health.ledger.of_trial(trial).map(|(_, one)| &one.site);
        let on_gpus = sites.filter(|site| !site.gpus.is_empty());
        Some(Exclusions {
            barred: barred.unwrap_or_default(),
            last_resort: on_gpus.flat_map(|site| slots_at(cluster, site)).collect(),
        })
    }

    /// Names the holds on the workers and GPUs that a sweep could use.
    pub(in crate::leader) fn why_set_aside(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
    ) -> Option<String> {
        let mut holds = holds(cluster, Some(self));
        holds.retain(|hold| {
            let worker = cluster.worker(hold.worker);
            hold.kind != HoldKind::NoDriver
                && (hold.kind != HoldKind::NoEngine || sweep.spec.has_image())
                && hold.sweep.is_none_or(|id| id == sweep.id)
                && (hold.device.is_none() || sweep.spec.resources.gpu > 0.0)
                && worker.is_some_and(|worker| self.check_fit(sweep, worker).is_ok())
        });

        let line = |hold: &Hold<'_>| HoldDocument::of(cluster, hold).line(hold.name);
        let mut lines: Vec<String> = holds.iter().take(NAMED_MAX).map(line).collect();
        if holds.len() > NAMED_MAX {
            lines.push("bonfire fleet list shows more".to_owned());
        }
        (!lines.is_empty()).then(|| lines.join("; "))
    }

    /// Names a trial of the sweep that waits for another machine.
    pub(in crate::leader) fn why_excluded(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
    ) -> Option<String> {
        let mut incidents = self.health.ledger.of_sweep(sweep.id);
        let (id, one) = incidents
            .find(|(id, one)| one.is_waiting() && sweep.waiting().contains(&id.trial.number))?;
        let trial = sweep.label_of(id.trial.number);
        let name = &cluster.worker(one.site.worker)?.info.name;
        let what = if one.is_of_gpus { "GPU" } else { "machine" };
        Some(format!(
            "{trial} failed on {name} ({}), and is tried on another {what} in case that one is the cause; it waits up to {} minutes for \
             one, so cancel it if the error is its own",
            one.error,
            one.patience_ms / 60_000
        ))
    }
}

impl Exclusions {
    /// Lets `take` choose from the free places that are not barred. The places that it does not
    /// take stay in `free`.
    pub(in crate::leader) fn choose(
        &self,
        free: &mut IntoIter<Vec<Place>>,
        take: impl FnOnce(&mut IntoIter<Vec<Place>>) -> Option<Vec<Place>>,
    ) -> Option<Vec<Place>> {
        let uses = |places: &[Place], slots: &[SlotId]| {
            let mut own = places.iter().flat_map(Place::slot_ids);
            own.any(|slot| slots.contains(&slot))
        };
        let (barred, mut others): (Vec<Vec<Place>>, Vec<Vec<Place>>) =
            free.partition(|places| uses(places, &self.barred));
        others.sort_by_key(|places| uses(places, &self.last_resort));
        let mut others = others.into_iter();
        let taken = take(&mut others);
        *free = others.chain(barred).collect::<Vec<_>>().into_iter();
        taken
    }
}

fn slots_held(cluster: &Cluster, hold: &Hold<'_>) -> Vec<SlotId> {
    let worker = cluster.worker(hold.worker);
    let slots = worker.map(|worker| slots_of(worker, |device| hold.covers(&[device])));
    slots.unwrap_or_default()
}

fn slots_at(cluster: &Cluster, site: &Site) -> Vec<SlotId> {
    let is_chosen =
        |device: &str| site.gpus.is_empty() || site.gpus.iter().any(|gpu| gpu == device);
    let worker = cluster.worker(site.worker);
    let slots = worker.map(|worker| slots_of(worker, is_chosen));
    slots.unwrap_or_default()
}
