//! Creates sweeps and their trials, and promotes trials.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bonfire_search::SchedulerKind;

use super::diagnostics::ProgramDiagnostics;
use super::edit_history::EditHistory;
use crate::cluster::attempt::notes::AttemptNotes;
use crate::cluster::storage::large_outputs::LargeOutputs;
use crate::cluster::trial::history::History;
use crate::cluster::trial::{Trial, TrialState};
use crate::cluster::{Cluster, Outcome, Sweep, SweepState};
use crate::id::{Digest, LogIndex, SweepId, TrialId, WallMs};
use crate::messages::effect::{Effect, Refusal};
use crate::model::origin::Origin;
use crate::spec::Spec;

impl Cluster {
    pub(in crate::cluster) fn create_sweep(
        &mut self,
        request: u64,
        name: String,
        spec_text: &str,
        dataset: Option<Digest>,
        origin: Option<Origin>,
        at: WallMs,
    ) -> Outcome {
        if let Some(sweep) = self.sweep_requested(request) {
            return Ok(vec![Effect::SweepCreated { sweep: sweep.id }]);
        }
        if self.sweeps.names.contains_key(&name) {
            return Err(Refusal::NameTaken { name });
        }

        self.library.check_versions(dataset)?;
        let unreadable = |problem: String| Refusal::SpecUnreadable { problem };
        let spec = Spec::from_canonical(spec_text).map_err(|e| unreadable(e.to_string()))?;
        let files = spec.file_sources().filter_map(|source| source.version());
        self.library.check_versions(files)?;

        let kind = spec
            .search
            .as_ref()
            .map_or(SchedulerKind::None, |s| s.scheduler);
        let scheduler = spec
            .new_scheduler(kind, spec.budget())
            .map_err(|e| unreadable(e.to_string()))?;
        let sources = self.sources(&spec)?;

        let step = self.new_step(&spec)?;
        self.library.blobs.try_add_references(&spec.blobs())?;

        let id = SweepId(self.sweeps.next);
        self.sweeps.next += 1;
        let sweep = Sweep {
            id,
            name,
            request,
            spec: Arc::new(spec),
            spec_text: spec_text.into(),
            dataset,
            state: SweepState::Running,
            reason: None,
            started: at,
            ended: None,
            running_since: Some(at),
            ran_ms: 0,
            next: 0,
            sampled: 0,
            exhausted: None,
            best: None,
            scheduler,
            live: BTreeMap::new(),
            packed: History::default(),
            counts: BTreeMap::new(),
            waiting: BTreeSet::new(),
            running: BTreeSet::new(),
            requests: BTreeMap::new(),
            last_event: LogIndex::default(),
            finished_live: 0,
            metrics: BTreeMap::new(),
            sources: sources.into(),
            speculative_trials: BTreeSet::new(),
            report_times: BTreeMap::new(),
            diagnostics: ProgramDiagnostics::default(),
            edit_history: EditHistory::default(),
            large_outputs: LargeOutputs::default(),
            outranked: BTreeSet::new(),
            attempt_notes: AttemptNotes::new(),
            owner: None,
            origin,
            step,
            audit_log: Vec::new(),
            mlflow: None,
            program_replaced: None,
            earlier_commands: Vec::new(),
            interruptions: BTreeMap::new(),
            restarted_loops: BTreeSet::new(),
            observed: Default::default(),
            training: Default::default(),
            overruled: Default::default(),
            outputs: Default::default(),
            earlier_checkpoints: Default::default(),
            packages: Default::default(),
            lineage: Default::default(),
            fingerprint: Default::default(),
        };
        self.sweeps.insert(sweep, self.applied);

        self.link_step(id);
        Ok(vec![Effect::SweepCreated { sweep: id }])
    }

    pub(in crate::cluster) fn create_trials(
        &mut self,
        id: SweepId,
        first: u32,
        parameters: Vec<bonfire_search::Assignment>,
        exhausted: Option<String>,
    ) -> Outcome {
        let index = self.applied;
        let sweep = self.sweep_mut(id)?;
        if sweep.awaits_steps() {
            return Err(Refusal::wrong_state(
                "waiting for other sweeps",
                "create trials",
            ));
        }

        if first != sweep.next {
            return Err(Refusal::NotNext { next: sweep.next });
        }

        let count = parameters.len() as u32;
        if count > sweep.trials_left() {
            return Err(Refusal::LimitReached {
                limit: sweep.trials_left(),
                what: "new trials",
            });
        }

        let mut effects = Vec::with_capacity(parameters.len() * 2);
        for (number, sampled) in (first..).zip(parameters) {
            let parameters = sweep.take_stages_of_spec(number, sampled);
            let event = bonfire_search::Event::Created {
                number,
                parameters: parameters.clone(),
            };
            sweep.scheduler.observe(&event);
            let target = sweep.scheduler.first_target(number);
            sweep.add_trial(Trial::new(number, parameters, target, index));
            effects.push(Effect::SamplerEvent { sweep: id, event });
            effects.push(Effect::TrialCreated {
                trial: sweep.id_of(number),
            });
        }

        sweep.sampled += count;
        if let Some(reason) = exhausted {
            sweep.exhausted = Some(reason.into());
        }

        sweep.tell_scheduler_if_no_trials_follow();
        Ok(effects)
    }

    /// Lets a promoted trial continue.
    pub(in crate::cluster) fn promote(&mut self, trial: TrialId) -> Outcome {
        let sweep = self.sweep_mut(trial.sweep)?;
        let state = sweep.live_mut(trial.number)?.state;
        let refusal = || Refusal::wrong_state(state.name(), "promote");
        if state != TrialState::Paused || sweep.state != SweepState::Running {
            return Err(refusal());
        }

        let target = sweep.scheduler.promote(trial.number).ok_or_else(refusal)?;
        if sweep.speculative_trials.contains(&trial.number) {
            sweep.apply_promotion(trial.number, Some(target));
        } else {
            sweep.live_mut(trial.number)?.target_epoch = target;
        }

        sweep.set_state(trial.number, TrialState::Pending);
        sweep.apply_due_promotions(); // the results of this trial may promote others
        Ok(vec![Effect::TrialReady { trial, tries: 0 }])
    }
}
