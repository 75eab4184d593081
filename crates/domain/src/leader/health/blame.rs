//! Finds out whether a machine or a GPU is the cause of failures (decision 0043).
//!
//! An early failure is an incident, and its site is the worker or the GPUs where it happened. An
//! incident is confirmed when its trial runs well elsewhere, and forgotten when the trial fails
//! elsewhere, too. Only confirmed incidents lead to a quarantine, so a program that fails
//! everywhere takes no machine out of service.
//!
//! The [`Ledger`] keeps the incidents and quarantines. `failures.rs` feeds it, and defines "early"
//! and "runs well". The ledger is not replicated: a new leader starts with an empty ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::Sweep;
use crate::id::{Attempt, AttemptId, Now, SweepId, TrialId, WallMs, WorkerId};
use crate::model::fault::Failure;

/// Confirmed incidents of this many trials of one sweep quarantine a site for that sweep.
const SWEEP_QUARANTINE_TRIALS: usize = 2;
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
    /// It is not known yet whether the site or the trial is the cause.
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
    pub(in crate::leader) waits_for_other_site: bool,
    /// How long after the failure the extra attempt stops waiting. Each review sets this anew.
    pub(in crate::leader) patience_ms: u64,
    /// Only the site's GPUs are suspected, so other GPUs of the same machine count as elsewhere.
    /// This is set if those GPUs work, or if there is no other machine.
    pub(in crate::leader) blames_gpus: bool,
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

/// Confirmed incidents on one worker, and the numbers of trials and sweeps that they come from.
struct Evidence<'a> {
    incidents: Vec<&'a Incident>,
    trials: usize,
    sweeps: usize,
}

#[derive(Clone, Debug, Default)]
pub(in crate::leader) struct Ledger {
    /// The time of the last tick or failure.
    pub(in crate::leader) now: Now,
    pub(in crate::leader) incidents: BTreeMap<AttemptId, Incident>,
    quarantines: BTreeMap<(WorkerId, Option<SweepId>), Quarantine>,
    /// For each worker with incidents, the start of the latest attempt that has run well on one of
    /// its GPUs.
    last_good_starts: BTreeMap<WorkerId, WallMs>,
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

    /// Whether the trial still waits to be tried at another site.
    pub(in crate::leader) fn awaits_other_site(&self) -> bool {
        self.waits_for_other_site && self.verdict == Verdict::Open
    }

    /// Whether an attempt that started at `started` is late enough to show whether the problem is
    /// over.
    pub(in crate::leader) fn is_retested_by(&self, started: WallMs) -> bool {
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
        self.of_trial_range(trial, trial)
    }

    pub(in crate::leader) fn of_sweep(
        &self,
        sweep: SweepId,
    ) -> impl Iterator<Item = (&AttemptId, &Incident)> {
        let [first, last] = [0, u32::MAX].map(|number| TrialId { sweep, number });
        self.of_trial_range(first, last)
    }

    fn of_trial_range(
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
        self.quarantines
            .values()
            .filter(|quarantine| self.now.since(quarantine.began) < quarantine.length_ms)
    }

    /// Whether a whole worker is or was in quarantine for this sweep, and no attempt has run well
    /// on the worker since.
    pub(in crate::leader) fn has_quarantined(&self, worker: WorkerId, sweep: SweepId) -> bool {
        [None, Some(sweep)]
            .into_iter()
            .filter_map(|scope| self.quarantines.get(&(worker, scope)))
            .any(|quarantine| quarantine.charge.site.gpus.is_empty())
    }

    /// The workers with incidents or quarantines. Only for these workers does a good run tell
    /// anything new.
    pub(in crate::leader) fn workers(&self) -> BTreeSet<WorkerId> {
        let of_incidents = self.incidents.values().map(|incident| incident.site.worker);
        let quarantined = self.quarantines.keys().map(|(worker, _)| *worker);
        of_incidents.chain(quarantined).collect()
    }

    /// Whether an attempt has run well on a GPU of the incident's worker since the incident.
    pub(in crate::leader) fn has_worked_since(&self, incident: &Incident) -> bool {
        let started = self.last_good_starts.get(&incident.site.worker);
        started.is_some_and(|started| incident.is_retested_by(*started))
    }

    /// Whether there is evidence against the incident's worker besides this incident.
    /// `sweep_works` says whether other trials of the same sweep run well.
    pub(in crate::leader) fn is_suspect(
        &self,
        id: AttemptId,
        incident: &Incident,
        sweep_works: bool,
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
                (_, true) => sweep_works,
                // Another sweep has run well there. The worker may still lack something that only
                // some programs need, but that takes more than one confirmed incident to show.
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
        for (_, incident) in self
            .of_sweep(sweep)
            .filter(|(_, incident)| incident.awaits_other_site())
        {
            by_worker
                .entry(incident.site.worker)
                .or_default()
                .push(incident);
        }

        let is_recent = |incidents: &Vec<&Incident>| {
            let ages = incidents.iter().map(|incident| self.now.since(incident.at));
            let newest_age = ages.clone().min().unwrap_or(0);
            let oldest_age = ages.max().unwrap_or(0);
            let pause_ms = (oldest_age - newest_age).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
            incidents.len() >= SWEEP_QUARANTINE_TRIALS && newest_age < pause_ms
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
        let has_run_at = |site: &Site| sites.iter().any(|used| site.includes(used));
        let mut confirmed = Vec::new();
        self.incidents.retain(|failed, incident| {
            let is_same_sweep = failed.trial.sweep == id.trial.sweep;
            if failed.trial == id.trial && incident.is_undecided() {
                // If the trial has run well at the same site, its failure was only intermittent.
                let is_confirmed = incident.verdict == Verdict::Open && !has_run_at(&incident.site);
                if is_confirmed {
                    confirmed.push(*failed);
                }
                incident.verdict = Verdict::Confirmed;
                return is_confirmed;
            }

            let is_on_worker = sites.iter().any(|site| site.worker == incident.site.worker);
            if failed.trial == id.trial || !is_on_worker || !incident.is_retested_by(started) {
                return true;
            }
            match (has_run_at(&incident.site), is_same_sweep) {
                (false, _) => incident.blames_gpus |= is_same_sweep,
                (true, true) if incident.is_undecided() => incident.verdict = Verdict::Cleared,
                (true, false) if incident.verdict != Verdict::Unknown => incident.others_ran = true,
                (true, _) => return false,
            }
            true
        });

        self.quarantines.retain(|(_, sweep), quarantine| {
            let applies = sweep.is_none_or(|sweep| sweep == id.trial.sweep);
            !(applies && started > quarantine.since && has_run_at(&quarantine.charge.site))
        });

        for site in sites.iter().filter(|site| !site.gpus.is_empty()) {
            let latest = self.last_good_starts.entry(site.worker).or_insert(started);
            *latest = started.max(*latest);
        }

        confirmed
    }

    /// Settles the incidents of a trial that has ended without running well.
    pub(in crate::leader) fn record_end(&mut self, trial: TrialId, has_failed: bool) {
        let ids: Vec<AttemptId> = self
            .of_trial(trial)
            .filter(|(_, incident)| incident.is_undecided())
            .map(|(id, _)| *id)
            .collect();
        let mut undecided: Vec<(AttemptId, Incident)> = ids
            .into_iter()
            .filter_map(|id| Some((id, self.incidents.remove(&id)?)))
            .collect();
        if !has_failed {
            return;
        }
        let Some((id, mut last)) = undecided.pop() else {
            return;
        };

        let is_elsewhere = |(_, incident): &(AttemptId, Incident)| {
            incident.machine != last.machine
                || (incident.blames_gpus && !incident.site.includes(&last.site))
        };
        if !undecided.iter().any(is_elsewhere) {
            last.verdict = Verdict::Unknown;
            let is_alike = |incident: &Incident| {
                (incident.verdict, &incident.site, &incident.owner)
                    == (last.verdict, &last.site, &last.owner)
            };
            self.incidents.retain(|_, incident| !is_alike(incident));
            self.incidents.insert(id, last);
        }
    }

    /// The quarantine, if any, that this confirmed incident and the other incidents on its worker
    /// justify.
    pub(in crate::leader) fn charge(&self, id: AttemptId) -> Option<Charge> {
        let latest = self.incidents.get(&id)?;
        let worker = latest.site.worker;
        let of_all_sweeps = self.evidence_against(worker, |_, incident| !incident.others_ran);

        let (evidence, sweep, failed_trials) =
            if of_all_sweeps.trials >= QUARANTINE_TRIALS && of_all_sweeps.sweeps >= 2 {
                let Evidence { trials, sweeps, .. } = of_all_sweeps;
                (
                    of_all_sweeps,
                    None,
                    format!("{trials} trials of {sweeps} sweeps"),
                )
            } else {
                let sweep = id.trial.sweep;
                let of_sweep = self.evidence_against(worker, |other, _| other.trial.sweep == sweep);
                let trials = of_sweep.trials;
                if trials < SWEEP_QUARANTINE_TRIALS {
                    return None;
                }
                (of_sweep, Some(sweep), format!("{trials} of its trials"))
            };

        Some(Charge {
            site: Site {
                worker,
                gpus: self.blamed_gpus(&evidence.incidents),
            },
            sweep,
            reason: format!(
                "{failed_trials} failed there, but run elsewhere ({})",
                latest.error
            ),
            at: latest.at,
        })
    }

    /// The confirmed incidents on a worker for which `counts` is true.
    fn evidence_against(
        &self,
        worker: WorkerId,
        counts: impl Fn(&AttemptId, &Incident) -> bool,
    ) -> Evidence<'_> {
        let mut incidents = Vec::new();
        let mut trials = BTreeSet::new();
        let mut sweeps = BTreeSet::new();
        for (id, incident) in &self.incidents {
            if incident.verdict == Verdict::Confirmed
                && incident.site.worker == worker
                && counts(id, incident)
            {
                incidents.push(incident);
                trials.insert(id.trial);
                sweeps.insert(id.trial.sweep);
            }
        }

        Evidence {
            incidents,
            trials: trials.len(),
            sweeps: sweeps.len(),
        }
    }

    /// The GPUs that explain these incidents of one worker; empty if the whole machine is to blame.
    fn blamed_gpus(&self, incidents: &[&Incident]) -> Vec<String> {
        let used: BTreeSet<&String> = incidents
            .iter()
            .flat_map(|incident| &incident.site.gpus)
            .collect();
        let is_common = |gpu: &&&String| {
            incidents
                .iter()
                .all(|incident| incident.site.gpus.contains(*gpu))
        };
        let common: Vec<String> = used
            .iter()
            .filter(is_common)
            .map(|gpu| (*gpu).clone())
            .collect();

        let others_work = |incident: &&Incident| {
            !incident.site.gpus.is_empty() && self.has_worked_since(incident)
        };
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
        let is_forgiven = |gpu: &String| device.is_none_or(|device| gpu == device);
        self.incidents.retain(|_, Incident { site, .. }| {
            site.worker != worker || !(device.is_none() || site.gpus.iter().any(is_forgiven))
        });

        self.quarantines.retain(|(other, _), quarantine| {
            let gpus = &mut quarantine.charge.site.gpus;
            if *other != worker || gpus.is_empty() {
                return *other != worker || device.is_some();
            }
            gpus.retain(|gpu| !is_forgiven(gpu));
            !gpus.is_empty()
        });
    }

    /// Forgets old incidents and quarantines, and the undecided incidents of sweeps that do not
    /// run.
    pub(in crate::leader) fn tidy(&mut self, runs: impl Fn(SweepId) -> bool) {
        let now = self.now;
        self.incidents.retain(|id, incident| {
            now.since(incident.at) < REMEMBERED_MS
                && (!incident.is_undecided() || runs(id.trial.sweep))
        });
        self.quarantines.retain(|(_, sweep), quarantine| {
            now.since(quarantine.began) < REMEMBERED_MS && sweep.is_none_or(&runs)
        });
        let workers = self.workers();
        self.last_good_starts
            .retain(|worker, _| workers.contains(worker));
    }
}

/// Whether the machine may have caused a failure. Exceeded time or memory limits, panics and
/// non-finite values say nothing about a machine. Servers have their own rules.
pub(super) fn may_be_the_machine(sweep: &Sweep, failure: &Failure) -> bool {
    let is_possible = match failure {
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
    is_possible && !sweep.spec.is_server()
}
