//! Finds out whether a machine or a GPU is the cause of failures (decision 0043).
//!
//! An early failure is an incident. An incident is confirmed when its trial runs well elsewhere,
//! and forgotten when the trial fails elsewhere, too. Only confirmed incidents lead to a
//! quarantine, so a program that fails everywhere takes no machine out of service. `failures.rs`
//! feeds this ledger. The ledger is not replicated: a new leader starts with an empty ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::Sweep;
use crate::id::{Attempt, AttemptId, Now, SweepId, TrialId, WallMs, WorkerId};
use crate::model::fault::Failure;

/// Confirmed incidents of this many trials of one sweep quarantine a site for that sweep.
const SWEEP_TRIALS: usize = 2;
/// Confirmed incidents of this many trials, from more than one sweep, quarantine a site for all
/// sweeps.
const QUARANTINE_TRIALS: usize = 3;
/// The length of a site's first quarantine. Each further quarantine is twice as long, until a trial
/// runs well at the site.
const QUARANTINE_MS: u64 = 600_000;
const QUARANTINE_MS_MAX: u64 = 4 * 3_600_000;
/// A sweep avoids a worker on which two of its trials have just failed. The pause lasts as long as
/// the trials have been failing there, within these bounds. The bounds are short, because the
/// parameters of those trials may be the real cause.
const PAUSE_MS_MIN: u64 = 10_000;
const PAUSE_MS_MAX: u64 = 120_000;
/// Attempts that start within this time of each other count as having found the machine in the same
/// state.
pub(in crate::leader) const SAME_START_MS: u64 = 1_000;
pub(in crate::leader) const REMEMBERED_MS: u64 = 24 * 3_600_000;

/// Where an attempt has run on one worker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) struct Site {
    pub(in crate::leader) worker: WorkerId,
    /// Empty if the site is the whole worker.
    pub(in crate::leader) gpus: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::leader) enum Verdict {
    Open,
    /// The trial has run well elsewhere.
    Confirmed,
    /// Another trial of the same sweep has since run well at the site.
    Cleared,
    /// The trial has failed permanently, and was never tried elsewhere.
    Unknown,
}

#[derive(Clone, Debug)]
pub(in crate::leader) struct Incident {
    pub(in crate::leader) site: Site,
    pub(in crate::leader) machine: String,
    pub(in crate::leader) owner: Option<Arc<str>>,
    pub(in crate::leader) started: WallMs,
    pub(in crate::leader) lasted_ms: u64,
    pub(in crate::leader) at: Now,
    pub(in crate::leader) error: String,
    pub(in crate::leader) verdict: Verdict,
    /// The trial had no retry left, but gets another attempt.
    pub(in crate::leader) is_excused: bool,
    /// The trial's extra attempt waits for a slot elsewhere.
    pub(in crate::leader) keeps_away: bool,
    /// For how long after the failure the extra attempt waits, as currently decided.
    pub(in crate::leader) patience_ms: u64,
    /// Other GPUs of the same machine count as elsewhere, because those GPUs work or because there
    /// is no other machine.
    pub(in crate::leader) is_of_gpus: bool,
    /// The evidence points to the machine rather than the trial, so the trial also waits for
    /// machines that are cordoned or unreachable.
    pub(in crate::leader) awaits_repair: bool,
    /// Another sweep has since run well at the site.
    pub(in crate::leader) others_ran: bool,
}

/// Why a site should be quarantined.
#[derive(Clone, Debug)]
pub(in crate::leader) struct Charge {
    pub(in crate::leader) site: Site,
    /// If set, the quarantine only applies to this sweep.
    pub(in crate::leader) sweep: Option<SweepId>,
    pub(in crate::leader) reason: String,
    /// The time of the latest failure.
    pub(in crate::leader) at: Now,
}

/// A quarantine of a site. The record outlives the quarantine, so that the next quarantine can be
/// longer.
#[derive(Clone, Debug)]
pub(in crate::leader) struct Quarantine {
    pub(in crate::leader) charge: Charge,
    pub(in crate::leader) since: WallMs,
    pub(in crate::leader) length_ms: u64,
    began: Now,
}

#[derive(Clone, Debug, Default)]
pub(in crate::leader) struct Ledger {
    /// The time of the last tick or failure.
    pub(in crate::leader) now: Now,
    pub(in crate::leader) incidents: BTreeMap<AttemptId, Incident>,
    quarantines: BTreeMap<(WorkerId, Option<SweepId>), Quarantine>,
    /// For each worker with incidents, the start of the latest attempt that has run well on one of
    /// its GPUs.
    worked: BTreeMap<WorkerId, WallMs>,
}

impl Site {
    /// Whether what happens at `other` says something about this site.
    pub(in crate::leader) fn includes(&self, other: &Site) -> bool {
        let is_shared = |gpu: &String| other.gpus.contains(gpu);
        self.worker == other.worker && (self.gpus.is_empty() || self.gpus.iter().any(is_shared))
    }
}

impl Incident {
    pub(in crate::leader) fn is_undecided(&self) -> bool {
        matches!(self.verdict, Verdict::Open | Verdict::Cleared)
    }

    pub(in crate::leader) fn is_waiting(&self) -> bool {
        self.keeps_away && self.verdict == Verdict::Open
    }

    /// Whether an attempt that started at `started` is late enough to show whether the problem is
    /// over.
    pub(in crate::leader) fn is_before(&self, started: WallMs) -> bool {
        self.started.0 <= started.0.saturating_add(SAME_START_MS)
    }
}

impl Ledger {
    pub(in crate::leader) fn is_empty(&self) -> bool {
        self.incidents.is_empty() && self.quarantines.is_empty()
    }

    pub(in crate::leader) fn of_trial(
        &self,
        trial: TrialId,
    ) -> impl Iterator<Item = (&AttemptId, &Incident)> {
        self.between(trial, trial)
    }

    pub(in crate::leader) fn of_sweep(
        &self,
        sweep: SweepId,
    ) -> impl Iterator<Item = (&AttemptId, &Incident)> {
        let [first, last] = [0, u32::MAX].map(|number| TrialId { sweep, number });
        self.between(first, last)
    }

    fn between(
        &self,
        first: TrialId,
        last: TrialId,
    ) -> impl Iterator<Item = (&AttemptId, &Incident)> {
        let id = |trial, attempt| AttemptId { trial, attempt };
        let ids = id(first, Attempt::NONE)..=id(last, Attempt(u32::MAX));
        self.incidents.range(ids)
    }

    /// The quarantines that have not ended.
    pub(in crate::leader) fn quarantines(&self) -> impl Iterator<Item = &Quarantine> {
        let all = self.quarantines.values();
        all.filter(|one| self.now.since(one.began) < one.length_ms)
    }

    /// Whether a whole worker is or was in quarantine for this sweep, and no attempt has run well
    /// on the worker since.
    pub(in crate::leader) fn has_quarantined(&self, worker: WorkerId, sweep: SweepId) -> bool {
        let mut found = [None, Some(sweep)]
            .map(|scope| self.quarantines.get(&(worker, scope)))
            .into_iter()
            .flatten();
        found.any(|one| one.charge.site.gpus.is_empty())
    }

    /// The workers with incidents or quarantines. Only for these workers does a good run tell
    /// anything new.
    pub(in crate::leader) fn workers(&self) -> BTreeSet<WorkerId> {
        let of_incidents = self.incidents.values().map(|one| one.site.worker);
        let quarantined = self.quarantines.keys().map(|(worker, _)| *worker);
        of_incidents.chain(quarantined).collect()
    }

    /// Whether an attempt has run well on a GPU of the incident's worker since the incident.
    pub(in crate::leader) fn has_worked_since(&self, incident: &Incident) -> bool {
        let started = self.worked.get(&incident.site.worker);
        started.is_some_and(|started| incident.is_before(*started))
    }

    /// Whether there is evidence against the incident's worker besides this incident. `works` says
    /// whether other trials of the same sweep run well.
    pub(in crate::leader) fn is_suspect(
        &self,
        id: AttemptId,
        incident: &Incident,
        works: bool,
    ) -> bool {
        let worker = incident.site.worker;
        let sweep = id.trial.sweep;
        let was_quarantined = |scope| self.quarantines.contains_key(&(worker, scope));

        let mut confirmed = 0;
        let speaks_against = |(other_id, other): (&AttemptId, &Incident)| {
            if other.site.worker != worker || other_id.trial == id.trial {
                return false;
            }
            confirmed += usize::from(other.verdict == Verdict::Confirmed);
            match (other.verdict, other_id.trial.sweep == sweep) {
                (Verdict::Cleared, _) => false,
                (Verdict::Confirmed, true) => true,
                (_, true) => works,
                // The worker may lack something that only some programs need.
                _ if other.others_ran => confirmed > 1,
                // A user who debugs a script causes one failure after another, so only other users'
                // failures count.
                (Verdict::Unknown, false) => other.owner != incident.owner,
                (Verdict::Open | Verdict::Confirmed, false) => true,
            }
        };

        was_quarantined(None)
            || was_quarantined(Some(sweep))
            || self.incidents.iter().any(speaks_against)
    }

    /// The incidents whose sites a sweep avoids for now, so that a bad machine does not fail one
    /// trial after another.
    pub(in crate::leader) fn pauses(&self, sweep: SweepId) -> Vec<&Incident> {
        let mut by_worker: BTreeMap<WorkerId, Vec<&Incident>> = BTreeMap::new();
        for (_, one) in self.of_sweep(sweep).filter(|(_, one)| one.is_waiting()) {
            by_worker.entry(one.site.worker).or_default().push(one);
        }

        let is_recent = |all: &Vec<&Incident>| {
            let ages = all.iter().map(|one| self.now.since(one.at));
            let latest = ages.clone().min().unwrap_or(0);
            let first = ages.max().unwrap_or(0);
            all.len() >= SWEEP_TRIALS && latest < (first - latest).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX)
        };
        by_worker
            .into_values()
            .filter(is_recent)
            .flatten()
            .collect()
    }

    /// Records that an attempt has run well at these sites. Returns the trial's earlier attempts
    /// whose incidents are now confirmed.
    pub(in crate::leader) fn record_success(
        &mut self,
        id: AttemptId,
        sites: &[Site],
        started: WallMs,
    ) -> Vec<AttemptId> {
        let has_run_at = |site: &Site| sites.iter().any(|own| site.includes(own));
        let mut confirmed = Vec::new();
        self.incidents.retain(|failed, one| {
            let is_same_sweep = failed.trial.sweep == id.trial.sweep;
            if failed.trial == id.trial && one.is_undecided() {
                // If the trial has run well at the same site, its failure was only intermittent.
                let is_confirmed = one.verdict == Verdict::Open && !has_run_at(&one.site);
                confirmed.extend(is_confirmed.then_some(*failed));
                one.verdict = Verdict::Confirmed;
                return is_confirmed;
            }

            let is_on_worker = sites.iter().any(|site| site.worker == one.site.worker);
            if failed.trial == id.trial || !is_on_worker || !one.is_before(started) {
                return true;
            }
            match (has_run_at(&one.site), is_same_sweep) {
                (false, _) => one.is_of_gpus |= is_same_sweep,
                (true, true) if one.is_undecided() => one.verdict = Verdict::Cleared,
                (true, false) if one.verdict != Verdict::Unknown => one.others_ran = true,
                (true, _) => return false,
            }
            true
        });

        self.quarantines.retain(|(_, sweep), one| {
            let applies = sweep.is_none_or(|sweep| sweep == id.trial.sweep);
            !(applies && started > one.since && has_run_at(&one.charge.site))
        });

        for site in sites.iter().filter(|site| !site.gpus.is_empty()) {
            let latest = self.worked.entry(site.worker).or_insert(started);
            *latest = started.max(*latest);
        }

        confirmed
    }

    /// Settles the incidents of a trial that has ended without running well.
    pub(in crate::leader) fn record_end(&mut self, trial: TrialId, has_failed: bool) {
        let own = self.of_trial(trial).filter(|(_, one)| one.is_undecided());
        let ids: Vec<AttemptId> = own.map(|(id, _)| *id).collect();
        let take = |id: AttemptId| Some((id, self.incidents.remove(&id)?));
        let mut own: Vec<(AttemptId, Incident)> = ids.into_iter().filter_map(take).collect();
        let Some((id, mut last)) = own.pop().filter(|_| has_failed) else {
            return;
        };

        let is_elsewhere = |(_, one): &(AttemptId, Incident)| {
            one.machine != last.machine || (one.is_of_gpus && !one.site.includes(&last.site))
        };
        if !own.iter().any(is_elsewhere) {
            last.verdict = Verdict::Unknown;
            let is_alike = |one: &Incident| {
                (one.verdict, &one.site, &one.owner) == (last.verdict, &last.site, &last.owner)
            };
            self.incidents.retain(|_, one| !is_alike(one));
            self.incidents.insert(id, last);
        }
    }

    /// The quarantine, if any, that this confirmed incident and the other incidents on its worker
    /// justify.
    pub(in crate::leader) fn charge(&self, id: AttemptId) -> Option<Charge> {
        let latest = self.incidents.get(&id)?;
        let confirmed = |counts: &dyn Fn(&AttemptId, &Incident) -> bool| {
            let mut all: Vec<(&AttemptId, &Incident)> = self.incidents.iter().collect();
            all.retain(|(id, one)| {
                one.verdict == Verdict::Confirmed
                    && one.site.worker == latest.site.worker
                    && counts(id, one)
            });
            let trials: BTreeSet<_> = all.iter().map(|(id, _)| id.trial).collect();
            let sweeps: BTreeSet<_> = trials.iter().map(|trial| trial.sweep).collect();
            let all: Vec<&Incident> = all.into_iter().map(|(_, one)| one).collect();
            (all, trials.len(), sweeps.len())
        };
        let (mut all, trials, sweeps) = confirmed(&|_, one| !one.others_ran);

        let mut sweep = None;
        let mut who = format!("{trials} trials of {sweeps} sweeps");
        if trials < QUARANTINE_TRIALS || sweeps < 2 {
            let (own, trials, _) = confirmed(&|other, _| other.trial.sweep == id.trial.sweep);
            if trials < SWEEP_TRIALS {
                return None;
            }
            all = own;
            sweep = Some(id.trial.sweep);
            who = format!("{trials} of its trials");
        }

        Some(Charge {
            site: Site {
                worker: latest.site.worker,
                gpus: self.blamed_gpus(&all),
            },
            sweep,
            reason: format!("{who} failed there, but run elsewhere ({})", latest.error),
            at: latest.at,
        })
    }

    /// The GPUs that explain these incidents of one worker; empty if the whole machine is to blame.
    fn blamed_gpus(&self, incidents: &[&Incident]) -> Vec<String> {
        let used: BTreeSet<&String> = incidents.iter().flat_map(|one| &one.site.gpus).collect();
        let is_common = |gpu: &&&String| incidents.iter().all(|one| one.site.gpus.contains(*gpu));
        let common: Vec<String> = used
            .iter()
            .filter(is_common)
            .map(|gpu| (*gpu).clone())
            .collect();

        let others_work = |one: &&Incident| !one.site.gpus.is_empty() && self.has_worked_since(one);
        if common.is_empty() && incidents.iter().all(others_work) {
            used.into_iter().cloned().collect()
        } else {
            common
        }
    }

    /// Begins a quarantine, or widens a quarantine that has not ended.
    pub(in crate::leader) fn quarantine(&mut self, charge: Charge, since: WallMs) {
        let key = (charge.site.worker, charge.sweep);
        let began = self.now;
        let length_ms = match self.quarantines.get_mut(&key) {
            None => QUARANTINE_MS,
            Some(last) if began.since(last.began) < last.length_ms => {
                last.charge = charge;
                return;
            }
            // The failure happened before the last quarantine, and the machine may have been
            // repaired since.
            Some(last) if charge.at < last.began => return,
            Some(last) => (2 * last.length_ms).min(QUARANTINE_MS_MAX),
        };

        let quarantine = Quarantine {
            charge,
            since,
            length_ms,
            began,
        };
        self.quarantines.insert(key, quarantine);
    }

    /// Forgets the incidents and quarantines of a worker, or of one of its GPUs.
    pub(in crate::leader) fn forgive(&mut self, worker: WorkerId, device: Option<&str>) {
        let is_meant = |gpu: &String| device.is_none_or(|device| gpu == device);
        self.incidents.retain(|_, Incident { site, .. }| {
            site.worker != worker || !(device.is_none() || site.gpus.iter().any(is_meant))
        });

        self.quarantines.retain(|(other, _), one| {
            let gpus = &mut one.charge.site.gpus;
            if *other != worker || gpus.is_empty() {
                return *other != worker || device.is_some();
            }
            gpus.retain(|gpu| !is_meant(gpu));
            !gpus.is_empty()
        });
    }

    /// Forgets old incidents and quarantines, and the undecided incidents of sweeps that do not
    /// run.
    pub(in crate::leader) fn tidy(&mut self, runs: impl Fn(SweepId) -> bool) {
        let now = self.now;
        self.incidents.retain(|id, one| {
            now.since(one.at) < REMEMBERED_MS && (!one.is_undecided() || runs(id.trial.sweep))
        });
        self.quarantines.retain(|(_, sweep), one| {
            now.since(one.began) < REMEMBERED_MS && sweep.is_none_or(&runs)
        });
        let workers = self.workers();
        self.worked.retain(|worker, _| workers.contains(worker));
    }
}

/// Whether the machine may have caused a failure. Exceeded time or memory limits, panics and
/// non-finite values say nothing about a machine. Servers have their own rules.
pub(super) fn may_be_the_machine(sweep: &Sweep, failure: &Failure) -> bool {
    let may_be = match failure {
        Failure::Command
        | Failure::Crashed { .. }
        | Failure::Exited { .. }
        | Failure::NoProgress
        // A script without `set -e` hides the error of its program.
        | Failure::NoObjective
        | Failure::OutOfGpuMemory => true,
        // For example, the program's interpreter is on a disk that is not mounted.
        Failure::Unusable => sweep.spec.program.is_some(),
        _ => false,
    };
    may_be && !sweep.spec.is_server()
}
