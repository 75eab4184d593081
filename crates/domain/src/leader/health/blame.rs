//! Finds out whether a machine or a GPU is the cause of failures (decision 0043).
//!
//! An early failure is an incident. It is confirmed when its trial runs well elsewhere, and
//! forgotten when that fails elsewhere, too. Only confirmed incidents lead to a quarantine, so a
//! program that fails everywhere closes nothing. `judge.rs` feeds this ledger. It is not
//! replicated: a new leader starts with an empty one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::Sweep;
use crate::id::{Attempt, AttemptId, Now, SweepId, TrialId, WallMs, WorkerId};
use crate::model::fault::Failure;

/// The confirmed incidents of so many trials keep their sweep away.
const SWEEP_TRIALS: usize = 2;
/// Those of so many trials, from more than one sweep, keep all away.
const QUARANTINE_TRIALS: usize = 3;
/// The length of the first quarantine. Each further one is twice as long, until a trial runs well
/// there.
const QUARANTINE_MS: u64 = 600_000;
const QUARANTINE_MS_MAX: u64 = 4 * 3_600_000;
/// A sweep leaves a worker alone on which two of its trials have just failed, for as long as they
/// have been failing there, within these bounds. They are short, because the cause may also be the
/// parameters of those trials.
const PAUSE_MS_MIN: u64 = 10_000;
const PAUSE_MS_MAX: u64 = 120_000;
/// Attempts whose starts are this close have met the same machine.
pub(in crate::leader) const SAME_START_MS: u64 = 1_000;
pub(in crate::leader) const REMEMBERED_MS: u64 = 24 * 3_600_000;

/// Where an attempt has run on one worker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) struct Site {
    pub(in crate::leader) worker: WorkerId,
    /// None: the whole worker.
    pub(in crate::leader) gpus: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::leader) enum Verdict {
    Open,
    /// Its trial has run well elsewhere.
    Confirmed,
    /// Another trial of its sweep has run well there since.
    Cleared,
    /// Its trial has failed for good, and was never tried elsewhere.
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
    /// Its trial had no retry left, and gets another attempt.
    pub(in crate::leader) is_excused: bool,
    /// That attempt waits for a slot elsewhere.
    pub(in crate::leader) keeps_away: bool,
    /// For how long after the failure it does, as things stand.
    pub(in crate::leader) patience_ms: u64,
    /// Other GPUs of the machine count as elsewhere, because they work, or there is no other
    /// machine.
    pub(in crate::leader) is_of_gpus: bool,
    /// More speaks against this machine than against the trial, which therefore also waits for
    /// machines that are closed or away.
    pub(in crate::leader) awaits_repair: bool,
    /// Another sweep has run well there since.
    pub(in crate::leader) others_ran: bool,
}

/// Why a site should be set aside.
#[derive(Clone, Debug)]
pub(in crate::leader) struct Charge {
    pub(in crate::leader) site: Site,
    /// Only for this sweep.
    pub(in crate::leader) sweep: Option<SweepId>,
    pub(in crate::leader) reason: String,
    /// The time of the latest failure.
    pub(in crate::leader) at: Now,
}

/// It is kept after its end, so that the next one is longer.
#[derive(Clone, Debug)]
pub(in crate::leader) struct Quarantine {
    pub(in crate::leader) charge: Charge,
    pub(in crate::leader) since: WallMs,
    pub(in crate::leader) length_ms: u64,
    began: Now,
}

#[derive(Clone, Debug, Default)]
pub(in crate::leader) struct Ledger {
    /// As of the last tick or failure.
    pub(in crate::leader) now: Now,
    pub(in crate::leader) incidents: BTreeMap<AttemptId, Incident>,
    quarantines: BTreeMap<(WorkerId, Option<SweepId>), Quarantine>,
    /// The start of the latest attempt that has run well on a GPU, for workers with incidents.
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

    /// Whether an attempt that has started at this time tells if the trouble is over.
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

    /// Those that have not ended.
    pub(in crate::leader) fn quarantines(&self) -> impl Iterator<Item = &Quarantine> {
        let all = self.quarantines.values();
        all.filter(|one| self.now.since(one.began) < one.length_ms)
    }

    /// Whether a whole worker is or was in quarantine for this sweep, and has run nothing well
    /// since.
    pub(in crate::leader) fn has_quarantined(&self, worker: WorkerId, sweep: SweepId) -> bool {
        let mut found = [None, Some(sweep)]
            .map(|scope| self.quarantines.get(&(worker, scope)))
            .into_iter()
            .flatten();
        found.any(|one| one.charge.site.gpus.is_empty())
    }

    /// The workers about which a good run says something new.
    pub(in crate::leader) fn workers(&self) -> BTreeSet<WorkerId> {
        let of_incidents = self.incidents.values().map(|one| one.site.worker);
        let quarantined = self.quarantines.keys().map(|(worker, _)| *worker);
        of_incidents.chain(quarantined).collect()
    }

    /// Whether a GPU of its worker has run an attempt well since an incident.
    pub(in crate::leader) fn has_worked_since(&self, incident: &Incident) -> bool {
        let started = self.worked.get(&incident.site.worker);
        started.is_some_and(|started| incident.is_before(*started))
    }

    /// Whether more than this incident speaks against its worker. `works`: other trials of its
    /// sweep run well.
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
                // It may lack what only some programs need.
                _ if other.others_ran => confirmed > 1,
                // Somebody who debugs a script fails again and again.
                (Verdict::Unknown, false) => other.owner != incident.owner,
                (Verdict::Open | Verdict::Confirmed, false) => true,
            }
        };
        was_quarantined(None)
            || was_quarantined(Some(sweep))
            || self.incidents.iter().any(speaks_against)
    }

    /// The incidents whose sites a sweep leaves alone for now, so that a bad machine does not take
    /// one trial after the other.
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

    /// An attempt has run well at these sites. Returns the earlier attempts of its trial whose
    /// incidents this confirms.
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
                // If it has run well at the same site, it fails only now and then.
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

    /// Decides the incidents of a trial that has ended without running well.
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

    /// What follows from this confirmed incident, and the others on its worker.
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

    /// The GPUs that explain these incidents of one worker; none if it is the machine.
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

    /// Begins a quarantine, or widens one that has not ended.
    pub(in crate::leader) fn quarantine(&mut self, charge: Charge, since: WallMs) {
        let key = (charge.site.worker, charge.sweep);
        let began = self.now;
        let length_ms = match self.quarantines.get_mut(&key) {
            None => QUARANTINE_MS,
            Some(last) if began.since(last.began) < last.length_ms => {
                last.charge = charge;
                return;
            }
            // That failure is from before the last quarantine, and the machine may be repaired.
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

    /// Forgets what speaks against a worker, or one of its GPUs.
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

    /// Forgets what is old, and the undecided incidents of sweeps that do not run.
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

/// Too much time or memory, panics and values that are not finite say nothing about a machine.
/// Servers have their own rules.
pub(super) fn may_be_the_machine(sweep: &Sweep, failure: &Failure) -> bool {
    let may_be = match failure {
        Failure::Command
        | Failure::Crashed { .. }
        | Failure::Exited { .. }
        | Failure::NoProgress
        // A script without `set -e` hides the error of its program.
        | Failure::NoObjective
        | Failure::OutOfGpuMemory => true,
        // For example, its interpreter is on a disk that is not mounted.
        Failure::Unusable => sweep.spec.program.is_some(),
        _ => false,
    };
    may_be && !sweep.spec.is_server()
}
