//! Starts a program: prepares its files, variables, cores and container, and connects to the other
//! workers.

pub(super) mod child;
mod container;
mod environment;
mod files;
pub(super) mod group;
mod in_place;
pub(super) mod preloader;
pub(super) mod running;
mod rust;
mod script_checks;
mod torchrun;

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Command;

use bonfire_domain::model::arguments::command_of;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::{PrintedMetrics, Program, Spec, Torchrun};
use bonfire_launch::python::PROJECT_VARIABLE;
use bonfire_launch::secrets::secrets_of_program;
use bonfire_launch::variables::METRICS;
use bonfire_launch::variables::Variables;
use bonfire_launch::variables::worker_variables;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::process::SAME_BINARY;
use bonfire_runtime::machine::process::tree::kill_descendants;
use bonfire_runtime::protocol::frames::LocalProgram;
use nix::sys::signal::Signal;

use self::child::{ChildProcess, decide_end};
use self::container::ContainerLauncher;
use self::preloader::PythonPreloader;
use self::running::RunningProgram;
use self::script_checks::ScriptFindings;
use crate::affinity::ClaimedCores;
use crate::attach::AttachedClients;
use crate::error::io_failed;
use crate::folder::{AttemptFolder, CheckpointOrigin};
use crate::poll::READ_INTERVAL;
use crate::report::hook::PythonHook;
use crate::report::printed::PrintedMetricsRecorder;
use crate::report::reader::ReportReader;
use crate::report::sources::{ReportSources, first_printed_epoch};
use crate::save::saver::CheckpointSaver;
use crate::save::shards::CheckpointWriter;
use crate::save::watch::{self, CheckpointWatcher};
use crate::save::watched::WatchedCheckpoints;
use crate::step_files::StepFiles;
use crate::team::link::MemberLink;
use crate::team::machines::ColocatedMembers;
use crate::team::{LinkCancellation, TeamMembership};

pub(super) use self::container::keep_container_files;

/// Environment variable with the address for MLflow's client.
const MLFLOW_URI: &str = "MLFLOW_TRACKING_URI";
/// Environment variable with the path of the restored checkpoint.
const RESUME: &str = "BONFIRE_RESUME";

/// Collects the folder, variables and secrets of a program while one attempt prepares to start the
/// program.
struct ProgramLaunch<'a> {
    trial: &'a Trial<'a>,
    program: &'a Program,
    /// The spec with the search.
    sweep: &'a Spec,
    local: &'a LocalProgram,
    folder: AttemptFolder,
    machine: ColocatedMembers,
    /// Empty if the attempt has only one member.
    scripts: ScriptFindings,
    variables: Variables,
    /// The variables that the spec names, with the values from before bonfire added its own
    /// variables.
    spec_variables: Variables,
    secrets: Vec<String>,
}

/// Prepares and starts the program of an attempt. `sweep`: the spec with the search.
///
/// # Errors
/// How the attempt ends if the program cannot start.
pub(super) fn start<'a>(
    trial: &'a Trial<'a>,
    program: &'a Program,
    sweep: &Spec,
    local: &LocalProgram,
    preloader: Option<&mut PythonPreloader>,
) -> Result<RunningProgram<'a>, AttemptEnd> {
    let mut launch = ProgramLaunch::new(trial, program, sweep, local)?;
    let environment = launch.set_up()?;
    let image = program
        .image
        .as_deref()
        .map(|name| launch.image(name))
        .transpose()?;
    let has_checkpoints = trial.begin.resume.is_some() || !program.checkpoint_files.is_empty();
    let mut rendezvous = group::join(trial, has_checkpoints || launch.is_shared())?;
    let mut link = rendezvous
        .connections
        .as_mut()
        .and_then(|connections| connections.team.take());

    let origin = launch.add_inputs(
        environment.as_ref(),
        preloader.as_deref(),
        link.as_mut().map(|(link, _)| link),
    )?;
    let initial_files = launch.enter_user_folder(origin.as_ref())?;
    let step_files = StepFiles::start(trial, program, sweep);
    let resume = launch
        .variables
        .0
        .get(RESUME)
        .filter(|_| trial.begin.resume.is_some());
    let command = &command_of(
        program,
        sweep,
        &trial.begin.order.parameters,
        resume.map(Path::new),
        &local.input_placeholders(sweep),
    );
    if Torchrun::find(&program.command)
        .is_some_and(|torchrun| !torchrun.port_arguments().is_empty())
    {
        eprintln!("torchrun's --master-port is left out: each trial gets a port of its own");
    }

    let (connections, rendezvous_variables, ports) =
        rendezvous.release_port(trial, command, local.threads, &launch.folder.error);
    for (name, value) in rendezvous_variables {
        launch.variables.set_default(program, name, value);
    }

    if let Some(connections) = &connections {
        let written = launch.write_membership(&connections.membership);
        written.map_err(io_failed("write the member list"))?;
    }

    let group = connections.map(|connections| connections.group);
    let shards = CheckpointWriter::start(
        trial,
        launch.folder.shards.clone(),
        group,
        local.blobs.clone(),
    )
    .map_err(io_failed("start a thread"))?;

    let (watched, team) = launch
        .watch(command, origin, link)
        .map_err(io_failed("watch checkpoint.files"))?;
    let variables = &mut launch.variables.0;
    let sources = ReportSources::prepare(trial, program, sweep, &launch.folder, variables);
    launch.warn_of_overwritten();
    let cores = ClaimedCores::claim(
        local.threads,
        trial.spec.resources.gpu > 0.0,
        &local.gpu_nodes,
    );
    let (mut command, launcher) = match &image {
        Some(image) => launch.in_container(image, command, &cores)?,
        None => (launch.command(command), None),
    };

    command.current_dir(&launch.folder.work);
    cores.restrict(&mut command);
    let hook = watched.as_ref().and_then(WatchedCheckpoints::hook).cloned();
    let mut clients = AttachedClients::new();
    let child = launch.spawn(command, launcher, preloader, &cores, hook, &mut clients)?;
    let from = trial.begin.order.from.as_ref();
    trial.report_started(from.map_or(0, |from| from.step));
    trial.outbox.flush();
    let reports = ReportReader::new(
        trial,
        program,
        sweep,
        sources,
        launch.folder.metrics.clone(),
    );

    let restored = from.and(launch.variables.0.get(RESUME)).map(Path::new);
    let saver = CheckpointSaver::new(trial, &launch.folder, shards, watched, restored);
    Ok(RunningProgram {
        trial,
        program,
        is_detached: local.is_detached(),
        folder: launch.folder,
        variables: launch.variables,
        secrets: launch.secrets,
        child,
        reports,
        saver,
        team,
        _environment: environment,
        cores,
        clients,
        initial_files,
        step_files,
        _ports: ports,
    })
}

impl<'a> ProgramLaunch<'a> {
    fn new(
        trial: &'a Trial<'a>,
        program: &'a Program,
        sweep: &'a Spec,
        local: &'a LocalProgram,
    ) -> Result<ProgramLaunch<'a>, AttemptEnd> {
        let mut variables =
            Variables::new(program, &worker_variables(), local.threads).map_err(|name| {
                let kind = if program.secrets.contains(&name) {
                    "secret"
                } else {
                    "variable"
                };
                let text =
                    format!("the {kind} {name} is not set in the environment of this worker");
                failed(Failure::Unusable, text)
            })?;
        let spec_variables = variables.named(program);

        variables.let_ranks_divide(program, local.threads);
        variables.0.extend(local.gpu_variables.iter().cloned());
        // For `bonfire_gpus.py`, since the program may overwrite the variable.
        if let Some(gpus) = variables.0.get("CUDA_VISIBLE_DEVICES").cloned()
            && !gpus.is_empty()
        {
            variables.0.insert("BONFIRE_GPUS".to_owned(), gpus);
        }

        // A program may use its own MLflow server.
        if !variables.0.contains_key(MLFLOW_URI) {
            variables.0.extend(local.mlflow_variables.iter().cloned());
            // MLflow's client would refuse our address, which has no workspaces.
            variables.0.remove("MLFLOW_WORKSPACE");
            variables.exclude_from_proxy();
        }

        let mut secrets = secrets_of_program(program);
        // This address contains a secret, and MLflow's client prints it.
        let uri = local
            .mlflow_variables
            .iter()
            .find(|(name, _)| name == MLFLOW_URI);
        secrets.extend(uri.map(|(_, uri)| uri.clone()));
        secrets.extend(local.data_address.clone());
        let folder = AttemptFolder::make(&trial.begin.spool, &local.trial_dir);
        let folder = folder.map_err(io_failed("make the trial's folder"))?;
        set_path(&mut variables, "BONFIRE_PARAMS", &folder.params);
        set_path(&mut variables, METRICS, &folder.metrics);

        set_path(&mut variables, "BONFIRE_STOP", &folder.stop);
        set_path(&mut variables, "BONFIRE_SAVES", &folder.saves);
        if program.image.is_none() {
            variables.add_import_path(&local.worker_dir);
            if let Some(project) = &program.project_folder {
                set_path(&mut variables, PROJECT_VARIABLE, project.as_ref());
            }
        }

        let scripts = if trial.begin.order.members.len() > 1 {
            ScriptFindings::of(program, local.archive.as_ref())
        } else {
            ScriptFindings::default()
        };
        scripts.check()?;

        Ok(ProgramLaunch {
            trial,
            program,
            sweep,
            local,
            folder,
            machine: ColocatedMembers::alone(),
            scripts,
            variables,
            spec_variables,
            secrets,
        })
    }

    fn warn_of_overwritten(&self) {
        let mut program_variables = self.variables.clone();
        if self.local.engine.is_some() && !self.local.is_detached() {
            // Apptainer takes the home folder only from its own option.
            program_variables.0.remove("HOME");
        }
        if let Some(text) = program_variables.overwritten(&self.spec_variables)
            && self.trial.is_reporter()
        {
            self.trial.outbox.warn("env", &text);
        }
    }

    fn failed_step(&self, step: &str, error: &str) -> AttemptEnd {
        match self.trial.requested_end() {
            Some(save) => AttemptEnd::on_order(save),
            None => failed(Failure::Command, format!("{step}: {error}")),
        }
    }

    /// Starts the watcher of `checkpoint.files` and the team, where needed. Must be called before
    /// the program starts.
    ///
    /// - `restored`: the checkpoint from which the program continues.
    fn watch(
        &self,
        command: &[String],
        restored: Option<CheckpointOrigin>,
        link: Option<(MemberLink, LinkCancellation)>,
    ) -> io::Result<(Option<WatchedCheckpoints>, Option<TeamMembership>)> {
        let trial = self.trial;
        let program = self.program;
        // Otherwise the members needed the link only to restore the checkpoint.
        let link = link.filter(|_| self.is_shared() || !program.checkpoint_files.is_empty());
        let team =
            |service| link.map(|(link, phase)| TeamMembership::start(trial, link, phase, service));
        if program.checkpoint_files.is_empty() {
            return Ok((None, team(None).transpose()?));
        }

        let is_detached = self.local.is_detached();
        if !trial.is_reporter() {
            let service = watch::serve(
                trial,
                program,
                &self.folder,
                self.owns_folder() && !self.folder.is_in_place(),
                is_detached,
            )?;
            return Ok((None, team(Some(service)).transpose()?));
        }

        let team = team(None).transpose()?;
        // Other launchers start a process for each GPU.
        let processes_per_member = Torchrun::find(command)
            .and_then(|torchrun| torchrun.processes())
            .unwrap_or(trial.spec.resources.gpu as u32)
            .max(1);
        let members = trial
            .begin
            .member
            .as_ref()
            .map_or(1, |member| member.members);
        let watcher = CheckpointWatcher::start(
            trial,
            program,
            &self.folder,
            restored,
            is_detached,
            team.as_ref().map(TeamMembership::handle),
            processes_per_member.saturating_mul(members.into()),
        )?;

        let from = trial.begin.order.from.as_ref();
        let watched = WatchedCheckpoints::new(watcher, from.map(|from| from.step));
        Ok((Some(watched), team))
    }

    fn command(&self, arguments: &[String]) -> Command {
        let mut executable = arguments.first().cloned().unwrap_or_default();
        // Uses the worker's own binary, in any location. After an upgrade, the binary's path is no
        // longer valid.
        if executable == "bonfire" {
            let path = std::env::current_exe()
                .ok()
                .filter(|path| path.exists())
                .unwrap_or_else(|| SAME_BINARY.into());
            executable = path.display().to_string();
        }
        let mut command = self.variables.command(&executable);
        command.args(arguments.iter().skip(1));
        if let Some(here) = &self.program.here {
            crate::here::inherit_from_shell(&mut command, here);
        }
        command
    }

    fn spawn(
        &self,
        command: Command,
        launcher: Option<ContainerLauncher>,
        preloader: Option<&mut PythonPreloader>,
        cores: &ClaimedCores,
        hook: Option<PythonHook>,
        clients: &mut AttachedClients,
    ) -> Result<ChildProcess, AttemptEnd> {
        let metrics =
            PrintedMetrics::new(&self.program.metrics).map_err(|e| failed(Failure::Unusable, e))?;
        let mut printed = PrintedMetricsRecorder::new(
            metrics,
            first_printed_epoch(self.trial, self.program),
            &self.trial.spec.objective.metric,
        );
        printed.hook = hook;
        let file = File::options().append(true).open(&self.folder.metrics);
        let mut file = file.map_err(io_failed("open the file for metrics"))?;
        let needs_times =
            !self.program.checkpoint_files.is_empty() || self.program.metrics.contains_key("epoch");
        let on_line = move |line: &str| {
            if let Err(error) = printed.record(line, &mut file, needs_times) {
                eprintln!("cannot record a printed metric: {error}");
            }
        };

        let executable = command.get_program().to_owned();
        let trial = self.trial;
        let secrets = self.secrets.clone();
        let started = match preloader {
            _ if self.program.console => ChildProcess::start_with(
                |_| clients.start_job(trial, command),
                None,
                trial,
                secrets,
                on_line,
            ),
            Some(preloader) => {
                let fork = |output: io::PipeWriter| {
                    preloader.start_trial(
                        trial,
                        command,
                        &self.variables,
                        &cores.numbers(),
                        &output,
                    )
                };
                ChildProcess::start_with(fork, None, trial, secrets, on_line)
            }
            None => ChildProcess::start(command, launcher, trial, secrets, on_line),
        };

        started.map_err(|e| match trial.requested_end() {
            Some(save) => AttemptEnd::on_order(save),
            None => failed(
                Failure::Unusable,
                format!("cannot start {executable:?}: {e}"),
            ),
        })
    }
}

fn set_path(variables: &mut Variables, name: &str, path: &Path) {
    let path = path.display().to_string();
    variables.0.insert(name.to_owned(), path);
}

/// Runs a command until it ends, or until the attempt must end. Calls `on_wait` regularly.
fn run_to_end(
    trial: &Trial<'_>,
    command: Command,
    secrets: &[String],
    on_wait: impl Fn(),
) -> Result<(), String> {
    let mut child = ChildProcess::start(command, None, trial, secrets.to_vec(), |_| {})
        .map_err(|e| e.to_string())?;
    while !child.has_ended(trial) {
        if trial.requested_end().is_some() {
            child.signal(Signal::SIGKILL);
        }
        on_wait();
        child.wait(trial, READ_INTERVAL, false);
    }
    let (status, kernel_oom) = child.status();
    kill_descendants();
    match decide_end(&status, kernel_oom, &child.finish_log()) {
        AttemptEnd::Reached => Ok(()),
        AttemptEnd::Failed { detail, .. } => Err(detail),
        other => Err(other.to_string()),
    }
}
