//! Collects the [holds](crate::model::hold) on workers and GPUs, and keeps trials away from them.
//!
//! Cordons, reported health conditions and the need for an upgrade always apply. Other holds the
//! leader only infers from incidents, which are early failures (see `blame.rs`). Such a hold is
//! ignored if a trial could run nowhere else.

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
const NAMED_HOLDS_MAX: usize = 3;

/// The slots that a trial avoids because it has failed early there.
pub(in crate::leader) struct Exclusions {
    /// The trial does not start on these slots.
    barred: Vec<SlotId>,
    /// The trial takes these slots last.
    last_resort: Vec<SlotId>,
}

/// A worker or GPU on which a job must not start.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) struct ExcludedSite {
    site: Site,
    awaits_repair: bool,
}

/// All holds, including the holds on unreachable workers. Without a leader, only the holds in the
/// replicated state are known.
pub fn holds<'a>(cluster: &'a Cluster, leader: Option<&'a Leader>) -> Vec<Hold<'a>> {
    let mut holds: Vec<Hold<'a>> = cluster.cordons().iter().map(Cordon::hold).collect();
    for worker in cluster.workers() {
        match &worker.admission {
            Admission::Open => {}
            Admission::Draining => holds.push(Hold::new(&worker.info, HoldKind::Draining, "")),
            Admission::Quarantined { reason } => {
                holds.push(Hold::new(&worker.info, HoldKind::Quarantined, reason));
            }
        }
    }
    holds.extend(outdated_workers(cluster));
    if let Some(leader) = leader {
        holds.extend(leader.health_conditions(cluster));
        holds.extend(leader.quarantines(cluster));
    }
    holds
}

fn outdated_workers(cluster: &Cluster) -> impl Iterator<Item = Hold<'_>> {
    let reason = "it is of the previous release, so it finishes its trials and gets no new ones; \
                  restart it with the coordinator's version of bonfire";
    cluster
        .workers()
        .filter(|worker| worker.info.needs_upgrade())
        .map(|worker| Hold::new(&worker.info, HoldKind::Outdated, reason))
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
            .unhealthy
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
        for quarantine in self.health.ledger.quarantines() {
            let site = &quarantine.charge.site;
            let sweep = quarantine.charge.sweep;
            let Some(worker) = cluster.worker(site.worker) else {
                continue;
            };

            let kind = sweep.map_or(HoldKind::Quarantined, |_| HoldKind::Avoided);
            let devices: Vec<Option<&str>> = if site.gpus.is_empty() {
                vec![None]
            } else {
                site.gpus.iter().map(|gpu| Some(gpu.as_str())).collect()
            };
            for device in devices {
                holds.push(Hold {
                    device,
                    sweep,
                    since: Some(quarantine.since),
                    until: Some(WallMs(quarantine.since.0 + quarantine.length_ms)),
                    ..Hold::new(&worker.info, kind, &quarantine.charge.reason)
                });
            }
        }
        holds
    }

    /// The slots that are cordoned, outdated or have a health condition. A running health check
    /// does not count, because it ends in a moment.
    pub(in crate::leader) fn unusable_slots(&self, cluster: &Cluster) -> Vec<SlotId> {
        let cordons = cluster.cordons().iter().map(Cordon::hold);
        let health_conditions = self.health_conditions(cluster).into_iter();
        let holds = cordons
            .chain(outdated_workers(cluster))
            .chain(health_conditions.filter(|hold| hold.kind != HoldKind::Checking));
        holds.flat_map(|hold| slots_held(cluster, &hold)).collect()
    }

    /// Whether any worker or GPU is cordoned, outdated, unhealthy or unreachable, and may come
    /// back.
    pub(in crate::leader) fn expects_repair(&self, cluster: &Cluster) -> bool {
        !cluster.cordons().is_empty()
            || !self.unusable_slots(cluster).is_empty()
            || cluster.workers().any(|w| w.admission != Admission::Open)
            || self.absent_workers(cluster).next().is_some()
    }

    /// The slots that pools should not count as capacity.
    pub(in crate::leader) fn slots_set_aside(&self, cluster: &Cluster) -> Vec<SlotId> {
        let mut slots = self.unusable_slots(cluster);
        for quarantine in self.health.ledger.quarantines() {
            if quarantine.charge.sweep.is_none() {
                slots.extend(slots_at(cluster, &quarantine.charge.site));
            }
        }
        slots
    }

    /// The slots that the sweep cannot use, plus the quarantined slots. A quarantine is left out if
    /// the sweep could not run without its slots.
    fn unavailable_slots(&self, cluster: &Cluster, sweep: &Sweep) -> Vec<SlotId> {
        let mut slots = self.unusable_slots(cluster);
        if sweep.spec.has_image() {
            let health_conditions = self
                .health_conditions(cluster)
                .into_iter()
                .filter(|hold| hold.kind == HoldKind::NoEngine);
            let workers = health_conditions.filter_map(|hold| cluster.worker(hold.worker));
            slots.extend(workers.flat_map(|worker| slots_of(worker, |_| true)));
        }

        for quarantine in self.health.ledger.quarantines() {
            if quarantine.charge.sweep.is_none_or(|id| id == sweep.id) {
                let count = slots.len();
                slots.extend(slots_at(cluster, &quarantine.charge.site));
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
        let slots = [
            self.unavailable_slots(cluster, sweep),
            slots_at(cluster, site),
        ]
        .concat();
        self.can_start_without(cluster, sweep, &slots)
    }

    /// The slots of the machines or GPUs of these incidents, which the sweep should avoid. `None`
    /// if the sweep cannot run without these slots, unless an incident waits for a repair.
    pub(in crate::leader) fn slots_at_incidents(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        incidents: &[&Incident],
    ) -> Option<Vec<SlotId>> {
        let mut slots = Vec::new();
        for incident in incidents.iter().filter(|incident| incident.blames_gpus) {
            slots.extend(slots_at(cluster, &incident.site));
        }

        for worker in cluster.workers() {
            let machine = machine_of(&worker.info);
            let is_on_machine =
                |incident: &&Incident| !incident.blames_gpus && incident.machine == machine;
            if incidents.iter().any(is_on_machine) {
                slots.extend(slots_of(worker, |_| true));
            }
        }

        let all = [&self.unavailable_slots(cluster, sweep)[..], &slots[..]].concat();
        let awaits_repair = incidents.iter().any(|incident| incident.awaits_repair);
        (awaits_repair || self.can_start_without(cluster, sweep, &all)).then_some(slots)
    }

    /// The open incidents of a trial, if the trial waits for another machine; otherwise empty.
    fn blocking_incidents(&self, trial: TrialId) -> Vec<&Incident> {
        let mut open: Vec<&Incident> = self
            .health
            .ledger
            .of_trial(trial)
            .map(|(_, incident)| incident)
            .filter(|incident| incident.verdict == Verdict::Open)
            .collect();
        if !open.last().is_some_and(|last| last.awaits_other_site()) {
            open.clear();
        }
        open
    }

    /// The slots on which no trial of a sweep may start now.
    pub(in crate::leader) fn barred_slots(&self, cluster: &Cluster, sweep: &Sweep) -> Vec<SlotId> {
        let mut slots = self.unavailable_slots(cluster, sweep);
        let health_conditions = self.health_conditions(cluster).into_iter();
        for hold in health_conditions.filter(|hold| hold.kind == HoldKind::Checking) {
            slots.extend(slots_held(cluster, &hold));
        }

        if self.health.ledger.of_sweep(sweep.id).next().is_some() {
            // If only one trial wants slots, its exclusions apply to the whole sweep, so that the
            // sweep can reserve other slots.
            let has_single_trial = sweep.waiting().len() == 1 && sweep.trials_left() == 0;
            let incidents = match sweep.waiting().first() {
                Some(number) if has_single_trial => self.blocking_incidents(sweep.id_of(*number)),
                _ => self.health.ledger.pauses(sweep.id),
            };
            if !incidents.is_empty() {
                let excluded = self.slots_at_incidents(cluster, sweep, &incidents);
                slots.extend(excluded.unwrap_or_default());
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
        ledger
            .of_sweep(sweep)
            .any(|(_, incident)| incident.awaits_other_site())
            || ledger
                .quarantines()
                .any(|quarantine| quarantine.charge.sweep == Some(sweep))
    }

    /// The sites that a job's only trial must avoid; empty for a search. Jobs of one queue with the
    /// same excluded sites fit the same slots.
    pub(in crate::leader) fn sites_excluded_by_job(&self, sweep: &Sweep) -> Vec<ExcludedSite> {
        if sweep.spec.has_several_trials() {
            return Vec::new();
        }
        self.blocking_incidents(sweep.id_of(0))
            .into_iter()
            .map(ExcludedSite::of)
            .collect()
    }

    /// The slots that a trial avoids; `None` unless the trial has failed early.
    pub(in crate::leader) fn exclusions(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        number: u32,
    ) -> Option<Exclusions> {
        let trial = sweep.id_of(number);
        self.health.ledger.of_trial(trial).next()?; // `None` without an incident

        let incidents = self.blocking_incidents(trial);
        let barred = if incidents.is_empty() {
            Vec::new()
        } else {
            self.slots_at_incidents(cluster, sweep, &incidents)
                .unwrap_or_default()
        };
        let last_resort = self
            .health
            .ledger
            .of_trial(trial)
            .map(|(_, incident)| &incident.site)
            .filter(|site| !site.gpus.is_empty())
            .flat_map(|site| slots_at(cluster, site))
            .collect();

        Some(Exclusions {
            barred,
            last_resort,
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
        let mut lines: Vec<String> = holds.iter().take(NAMED_HOLDS_MAX).map(line).collect();
        if holds.len() > NAMED_HOLDS_MAX {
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
        let (id, incident) = incidents.find(|(id, incident)| {
            incident.awaits_other_site() && sweep.waiting().contains(&id.trial.number)
        })?;
        let trial = sweep.label_of(id.trial.number);
        let name = &cluster.worker(incident.site.worker)?.info.name;
        let what = if incident.blames_gpus {
            "GPU"
        } else {
            "machine"
        };
        Some(format!(
            "{trial} failed on {name} ({}), and is tried on another {what} in case that one is the cause; it waits up to {} minutes for \
             one, so cancel it if the error is its own",
            incident.error,
            incident.patience_ms / 60_000
        ))
    }
}

impl ExcludedSite {
    fn of(incident: &Incident) -> ExcludedSite {
        let mut site = incident.site.clone();
        if !incident.blames_gpus {
            site.gpus.clear();
        }
        ExcludedSite {
            site,
            awaits_repair: incident.awaits_repair,
        }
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
            places
                .iter()
                .flat_map(Place::slot_ids)
                .any(|slot| slots.contains(&slot))
        };
        let (barred, mut allowed): (Vec<Vec<Place>>, Vec<Vec<Place>>) =
            free.partition(|places| uses(places, &self.barred));
        allowed.sort_by_key(|places| uses(places, &self.last_resort));
        let mut allowed = allowed.into_iter();
        let taken = take(&mut allowed);
        *free = allowed.chain(barred).collect::<Vec<_>>().into_iter();
        taken
    }
}

fn slots_held(cluster: &Cluster, hold: &Hold<'_>) -> Vec<SlotId> {
    cluster
        .worker(hold.worker)
        .map(|worker| slots_of(worker, |device| hold.covers(&[device])))
        .unwrap_or_default()
}

fn slots_at(cluster: &Cluster, site: &Site) -> Vec<SlotId> {
    let is_chosen =
        |device: &str| site.gpus.is_empty() || site.gpus.iter().any(|gpu| gpu == device);
    cluster
        .worker(site.worker)
        .map(|worker| slots_of(worker, is_chosen))
        .unwrap_or_default()
}
