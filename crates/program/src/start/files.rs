//! Fills the working directory of a program, and restores the checkpoint. The first member on a
//! machine does that for all members there.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::model::arguments::json_for_yaml;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Spec;
use bonfire_domain::text::root_cause;
use bonfire_domain::view::{parameters_json, value_json};
use bonfire_launch::parameter_file::ParameterFile;
use bonfire_runtime::protocol::spool::{note_sent, versions_below};
use serde_json::json;

use super::environment::SetupEnvironment;
use super::preloader::PythonPreloader;
use super::{ProgramLaunch, RESUME, group, run_to_end, set_path};
use crate::error::io_failed;
use crate::folder::{self, CheckpointOrigin};
use crate::here;
use crate::save::watch::checkpoint_above;
use crate::team::link::MemberLink;
use crate::team::machines::{ColocatedMembers, MemberFolders};

impl ProgramLaunch<'_> {
    /// Runs `setup` if this worker has not done so yet.
    pub(super) fn set_up(&mut self) -> Result<Option<SetupEnvironment>, AttemptEnd> {
        let Some(setup) = &self.program.setup else {
            return Ok(None);
        };
        let trial = self.trial;
        let archive = self.local.archive.as_ref();
        let mut run = |command: Command| run_to_end(trial, command, &self.secrets, || {});
        let parent = self.local.worker_dir.join("environments");
        let key_variables = self.variables.affecting_setup(self.program);
        let created = SetupEnvironment::ensure(
            &parent,
            setup,
            archive,
            &key_variables,
            &mut self.variables,
            &mut run,
        )
        .map_err(|e| self.failed_step("setup", &e))?;
        if let Some(installed) = created.installed() {
            eprintln!("installed: {installed}");
        }
        Ok(Some(created))
    }

    /// Provides the files, the data, the checkpoint and the parameters. `link` connects to the
    /// other members, which do the same meanwhile.
    pub(super) fn add_inputs(
        &mut self,
        environment: Option<&SetupEnvironment>,
        preloader: Option<&PythonPreloader>,
        mut link: Option<&mut MemberLink>,
    ) -> Result<Option<CheckpointOrigin>, AttemptEnd> {
        let trial = self.trial;
        if let Some(link) = link.as_deref_mut() {
            let folders = MemberFolders {
                spool: trial.begin.spool.clone(),
                trial: self.local.trial_dir.clone(),
            };
            self.machine =
                ColocatedMembers::find(link, folders).map_err(|e| self.end_after_link_error(e))?;
        }

        // A preloader needs the files in any case.
        if self.owns_folder() || preloader.is_some() {
            self.fill(environment, preloader)?;
        }

        self.add_kernel_tools()
            .map_err(io_failed("write cubecl.toml"))?;
        // Restored files count as written by the program, but only on the first member: the other
        // members have the same files.
        let record_files = || note_sent(&trial.begin.spool).map_err(io_failed("list the files"));
        if trial.is_reporter() {
            record_files()?;
        } else if let Some(host) = self.machine.host.as_ref().filter(|_| !self.owns_folder()) {
            let shared = self.folder.share_work_folder(&host.trial);
            shared.map_err(io_failed("use the shared working directory"))?;
        }

        if trial.is_reporter() {
            let is_split = self.machine.members < trial.begin.order.members.len();
            self.scripts.check_workdir(self.program, is_split)?;
        }

        let origin = self.restore(&mut link)?;
        if self.owns_folder() && !trial.is_reporter() {
            record_files()?;
        }

        if !self.local.data.is_empty() {
            let linked = self.folder.link_data(&self.local.data);
            linked.map_err(io_failed("link the data"))?;
            set_path(&mut self.variables, "BONFIRE_DATA", &self.folder.data);
        }

        if let Some(folder) = &self.local.data_folder {
            set_path(&mut self.variables, "BONFIRE_DATA", folder);
        }
        if let Some(folder) = &self.local.inputs_folder {
            set_path(&mut self.variables, "BONFIRE_INPUTS", folder);
        }

        if let Some(address) = &self.local.data_address {
            self.variables
                .0
                .insert("BONFIRE_FILES".to_owned(), address.clone());
        }

        self.write_parameters()?;
        self.prepare_wandb()
            .map_err(io_failed("write the parameters"))?;
        // After the restore, which may have brought the file of a fork's parent.
        if let Some(name) = self
            .program
            .parameter_file
            .as_ref()
            .filter(|_| self.owns_folder())
        {
            let path = self.folder.work.join(name);
            let resume = trial
                .begin
                .resume
                .as_ref()
                .and(self.variables.0.get(RESUME));
            let text = ParameterFile::read(&path)
                .and_then(|file| {
                    let mut values = file.resume_values(resume.map(String::as_str));
                    values.extend(parameters_json(&trial.begin.order.parameters));
                    file.with(&values)
                })
                .map_err(|problem| {
                    failed(
                        Failure::Unusable,
                        format!("parameter_file: {name} {problem}"),
                    )
                })?;
            // The file may be a link to a file that other trials use.
            fs::remove_file(&path)
                .and_then(|()| fs::write(&path, text))
                .map_err(io_failed("write parameter_file"))?;
        }

        // No program may start in a folder that is not filled yet.
        self.wait_for_all(&mut link)?;
        Ok(origin)
    }

    /// With `workdir: here`, makes the user's folder the working directory.
    pub(super) fn enter_user_folder(
        &mut self,
        restored: Option<&CheckpointOrigin>,
    ) -> Result<here::InitialFiles, AttemptEnd> {
        let Some(location) = &self.program.here else {
            return Ok(here::InitialFiles::default());
        };

        let unusable = |error: io::Error| {
            failed(
                Failure::Command,
                format!("cannot work in {}: {error}", location.folder),
            )
        };
        fs::read_dir(&location.folder).map_err(unusable)?;
        self.check_named_files(location)?;
        self.drop_missing_tmpdir(location);
        self.folder.work = location.folder.clone().into();

        if let Some(CheckpointOrigin { path, .. }) = restored {
            let own = self.folder.work.join(path);
            let _reading = self.trial.outbox.storing();
            // The user's file may be a later save, half of a save, or a save of a fork's parent.
            let matches_checkpoint_files = self
                .program
                .checkpoint_files
                .iter()
                .any(|pattern| checkpoint_above(pattern, path).is_some());
            if matches_checkpoint_files
                && here::contains_same_files(&own, &self.folder.private.join(path))
            {
                set_path(&mut self.variables, RESUME, &own);
            } else if !self
                .program
                .command
                .iter()
                .any(|word| word.contains("{resume}") || word.contains(RESUME))
            {
                let own = own.display();
                let trial = &self.trial.begin.order.label;
                self.trial.outbox.warn("changed-checkpoint", &format!("{own} is not the stored checkpoint of {trial}: the file may be a later save, half of a save, or that of another job. The command has no {{resume}}, so the program may read that file; to put the stored checkpoint there, use bonfire checkpoint export"));
            } else {
                eprintln!(
                    "{} stays as it is; {{resume}} and {RESUME} name a copy of the stored checkpoint",
                    own.display()
                );
            }
        }

        if !self.trial.is_reporter() {
            return Ok(here::InitialFiles::default());
        }

        // The restored files are not outputs.
        note_sent(&self.trial.begin.spool).map_err(io_failed("list the files"))?;
        // An earlier start may have written matches that were lost with its worker. The followers
        // of a step also need the matches that its script has found finished, and has skipped.
        let keep = self
            .program
            .keep
            .as_deref()
            .filter(|_| self.trial.id().attempt.0 == 1 && self.sweep.step.file.is_none());
        Ok(here::InitialFiles {
            keep_matches: here::keep_matches(&self.folder.work, keep.unwrap_or_default())
                .map_err(unusable)?,
            named_paths: self.local.named_by_steps.clone(),
            named_files: here::named_files(&self.folder.work, &self.local.named_by_steps),
            restored: versions_below(&self.folder.private).into_iter().collect(),
        })
    }

    /// Whether this member fills its working directory, and keeps the files there.
    pub(super) fn owns_folder(&self) -> bool {
        !self.is_shared() || self.machine.host.is_none()
    }

    pub(super) fn is_shared(&self) -> bool {
        self.scripts.shares_workdir(self.program)
    }

    fn fill(
        &self,
        environment: Option<&SetupEnvironment>,
        preloader: Option<&PythonPreloader>,
    ) -> Result<(), AttemptEnd> {
        let fill_with = |fill: &dyn Fn(&Path) -> io::Result<()>| match preloader {
            Some(preloader) => preloader.copy_files(&self.folder.work, fill),
            None => fill(&self.folder.work),
        };
        match (environment, &self.local.archive) {
            (Some(environment), _) => {
                fill_with(&|to| environment.copy_files(to)).map_err(io_failed("copy the files"))
            }
            (None, Some(archive)) => {
                fill_with(&|to| folder::unpack(archive, to)).map_err(io_failed("unpack the files"))
            }
            (None, None) => Ok(()),
        }
    }

    fn restore(
        &mut self,
        link: &mut Option<&mut MemberLink>,
    ) -> Result<Option<CheckpointOrigin>, AttemptEnd> {
        let Some(checkpoint) = &self.trial.begin.resume else {
            return Ok(None);
        };
        let step = checkpoint.manifest.step;
        let not_restored = |e: io::Error| match e.kind() {
            io::ErrorKind::Other => failed(Failure::DamagedCheckpoint { step }, root_cause(&e)),
            // The checkpoint may be intact, for example if the disk of this machine is full.
            _ => io_failed("restore the checkpoint")(e),
        };
        self.wait_for_all(link)?;
        if let Some(host) = &self.machine.host {
            let taken = self.folder.take_checkpoint(&host.spool, self.owns_folder());
            taken.map_err(not_restored)?;
        }
        // The host moves the files next.
        self.wait_for_all(link)?;
        let (path, origin) = self.folder.place_checkpoint().map_err(not_restored)?;
        set_path(&mut self.variables, RESUME, &path);
        if let Some(CheckpointOrigin { path, .. }) = &origin {
            eprintln!("restored {} of step {step}", path.display());
        }
        Ok(origin)
    }

    fn write_parameters(&mut self) -> Result<(), AttemptEnd> {
        let spec = &self.trial.spec;
        let order = &self.trial.begin.order;
        let seed = spec.program_seed(&order.parameters);
        let seed_variable = self.variables.0.entry("BONFIRE_SEED".to_owned());
        seed_variable.or_insert_with(|| seed.to_string());
        let mut params = json!({
            "seed": value_json(&seed),
            "parameters": parameters_json(&order.parameters),
            "epochs": spec.has_planned_length().then_some(spec.train.epochs),
            "trial": order.label,
            "attempt": order.id.attempt.without_member().0,
        });
        if let Some(from) = &order.from {
            params["from_epoch"] = json!(from.epoch);
        }
        if let Some(epoch) = target_from_user(spec, order) {
            params["until_epoch"] = json!(epoch);
        }
        if !self.program.checkpoint_files.is_empty() {
            // For `bonfire.log`: checkpoints find their values by the time.
            params["needs_times"] = json!(true);
        }
        if self.is_shared() {
            // For `bonfire.save`: the number of workers that share this working directory, and the
            // number of all workers.
            params["sharing"] = json!([self.machine.members, order.members.len().max(1)]);
        }
        self.extend_plan(&mut params);
        let written = fs::write(&self.folder.params, params.to_string());
        written.map_err(io_failed("write the parameters"))
    }

    /// Passes the parameters as W&B's agent does, so that they override the defaults in
    /// `wandb.config`.
    fn prepare_wandb(&mut self) -> io::Result<()> {
        let mut defaults = Vec::new();
        if self.program.wandb {
            defaults.extend([
                ("WANDB_MODE", "offline".to_owned()),
                ("WANDB_ERROR_REPORTING", "false".to_owned()),
            ]);
        }
        let parameters = parameters_json(&self.trial.begin.order.parameters);
        if !parameters.is_empty() {
            let path = self.folder.params.with_file_name("wandb.yaml");
            let lines = parameters.iter().map(|(name, value)| {
                format!("{}:\n  value: {}\n", json!(name), json_for_yaml(value))
            });
            fs::write(&path, lines.into_iter().collect::<String>())?;
            defaults.push(("WANDB_SWEEP_PARAM_PATH", path.display().to_string()));
        }
        for (name, value) in defaults {
            self.variables.0.entry(name.to_owned()).or_insert(value);
        }
        Ok(())
    }

    fn wait_for_all(&self, link: &mut Option<&mut MemberLink>) -> Result<(), AttemptEnd> {
        let all = link.as_mut().map(|link| link.exchange(&true)).transpose();
        all.map(drop).map_err(|e| self.end_after_link_error(e))
    }

    /// The member that has left reports the cause, such as a damaged checkpoint. This member must
    /// not report a failure first.
    fn end_after_link_error(&self, error: io::Error) -> AttemptEnd {
        let requested = self.trial.requested_end().map(AttemptEnd::on_order);
        requested
            .or_else(|| group::wait_for_restart(self.trial, true))
            .unwrap_or_else(|| io_failed("wait for the other workers")(error))
    }
}

/// The epoch up to which a user continues a trial whose spec plans no length.
fn target_from_user(spec: &Spec, order: &StartOrder) -> Option<u64> {
    if spec.has_planned_length() || order.target_epoch >= spec.budget() {
        return None;
    }
    // In a population, the target is only the end of an interval.
    let search = Spec::from_canonical(&order.spec).ok()?.search;
    let has_population = search.is_some_and(|search| search.scheduler.population().is_some());
    (!has_population).then_some(order.target_epoch)
}
