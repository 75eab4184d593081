//! The command line: commands, output, exit codes, and the local fleet of `run` and `up`.
//!
//! It uses the other crates and makes no decisions that belong there.

mod apply;
mod args;
mod connect;
mod dataset;
mod deployment;
mod fleet;
mod mlflow;
mod model;
mod output;
mod serve;
mod sweep;
mod trial;

/// For custom models, see `docs/reference/your-own-model.md`.
// In a project with its own model, this dependency keeps Cargo from passing over our patch for a
// newer version.
#[cfg(feature = "cuda")]
use cubecl_llvm as _;

pub use bonfire_worker::{
    About, InputShape, Model, NetInput, OwnMetric, Target, burn, kernels, register,
};
use std::process::ExitCode;
use std::time::Duration;

use bonfire_client::Error;
use bonfire_domain::model::password;
use clap::CommandFactory;

use args::{Cli, Command, CoordinatorCommand, ImportCommand, OutputForm, WorkerCommand};
use output::errors::{Exit, Outcome};
use output::log::Role;

/// Time for background tasks to end after a command is done.
const SHUTDOWN_MAX: Duration = Duration::from_secs(1);
/// Workers and commands mostly wait, so they need no thread for each core of a large machine.
const ASYNC_THREADS_MAX: usize = 8;
/// Threads for blocking calls take turns. With tokio's 10 seconds, the checks of an idle worker
/// would keep dozens of them alive.
const THREAD_IDLE_MAX: Duration = Duration::from_secs(1);

/// Runs the command line.
pub fn main() -> ExitCode {
    // Workers start thousands of executors, so these skip everything else.
    if std::env::args_os()
        .nth(1)
        .is_some_and(|command| command == "executor")
    {
        return bonfire_worker::executor_main();
    }
    if let Some(code) = bonfire_worker::run_as_first_process() {
        return code;
    }
    let cli = match args::parse() {
        Ok(cli) => cli,
        Err(error) => return report_arguments(&error),
    };
    output::configure(cli.global.output, cli.global.quiet);
    let outcome = run_command(&cli).and_then(|exit| output::check_written().map(|()| exit));
    output::log::flush();
    match outcome {
        Ok(exit) => ExitCode::from(exit.code()),
        Err(failure) => {
            let exit = Exit::from(failure.kind);
            output::error(&failure.hint_list().with_flags(&connect::flags(&cli.global)));
            output::log::flush();
            ExitCode::from(exit.code())
        }
    }
}

/// Prints what is wrong with the arguments, or the help or the version, which are no errors.
fn report_arguments(error: &clap::Error) -> ExitCode {
    let text = error.to_string();
    if error.use_stderr() && args::asks_for_json_lines(std::env::args_os()) {
        output::configure(OutputForm::Jsonl, false);
        output::error(&Error::invalid(text.trim_start_matches("error: ")));
    } else if error.use_stderr() && password::hide_in(&text) != text {
        output::say(text.trim_end());
    } else {
        let _ = error.print(); // with colours; a closed pipe is no error
    }
    ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(Exit::Invalid.code()))
}

fn log_role(command: &Command) -> Role {
    match command {
        Command::Up(_) => Role::Fleet,
        Command::Coordinator(args) if args.command.is_none() => Role::Fleet,
        Command::Worker(args) if args.command.is_none() => Role::Fleet,
        Command::Coordinator(_) | Command::Worker(_) => Role::Maintenance,
        Command::Serve(_) => Role::ModelServer,
        _ => Role::Command,
    }
}

fn run_command(cli: &Cli) -> Outcome {
    // These commands run a coordinator for months.
    if matches!(cli.command, Command::Coordinator(_) | Command::Up(_)) {
        bonfire_runtime::machine::process::memory::use_one_heap();
    }
    let cannot_start = |error| Error::failed(format!("cannot start: {error}"));
    output::log::start(log_role(&cli.command)).map_err(cannot_start)?;

    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let serves_many = matches!(cli.command, Command::Serve(_) | Command::Coordinator(_));
    if !serves_many
        && std::thread::available_parallelism().is_ok_and(|cores| cores.get() > ASYNC_THREADS_MAX)
    {
        builder.worker_threads(ASYNC_THREADS_MAX);
    }
    let runtime = builder
        .thread_keep_alive(THREAD_IDLE_MAX)
        .enable_all()
        .build()
        .map_err(cannot_start)?;
    let outcome = runtime.block_on(dispatch(cli));
    runtime.shutdown_timeout(SHUTDOWN_MAX);
    outcome
}

async fn dispatch(cli: &Cli) -> Outcome {
    let global = &cli.global;
    match &cli.command {
        Command::Run(args) => sweep::run::run(global, args).await,
        Command::Up(args) => fleet::up::up(global, args).await,
        Command::Open(args) => fleet::open::run(global, args).await,
        Command::Import(ImportCommand::Mlflow(args)) => mlflow::import(global, args).await,
        Command::Gc(args) => mlflow::gc::run(global, args).await,
        Command::Generate(args) => model::generate(global, args).await,
        Command::Compare(args) => sweep::compare::compare(global, args).await,
        Command::Predict(args) => model::predict(global, args).await,
        Command::Evaluate(args) => model::evaluate(global, args).await,
        Command::Explain(args) => model::explain(global, args).await,
        Command::Serve(args) => serve::serve(global, args).await,
        Command::Model(command) => model::run(global, command, deployment::prepare_for).await,
        Command::Deploy(args) => model::deploy(global, args, deployment::prepare_for).await,
        Command::Rollout(command) => model::control_rollout(global, command).await,
        Command::Apply(args) => apply::apply(global, args).await,
        Command::Deployment(command) => deployment::run(global, command).await,
        Command::Package(args) => model::package::package(global, args).await,
        Command::Coordinator(args) => match &args.command {
            None => fleet::up::coordinator(global, args).await,
            Some(CoordinatorCommand::Backup { file }) => fleet::backup::backup(global, file).await,
            Some(CoordinatorCommand::Restore { file, store }) => {
                fleet::restore::restore(global, file, store.as_deref()).await
            }
        },
        Command::Worker(args) => match &args.command {
            None => fleet::up::worker(global, args).await,
            Some(WorkerCommand::Check { gpus, speed }) => {
                fleet::worker_check::check(gpus, *speed).await
            }
            Some(WorkerCommand::InstallNvrtc) => fleet::install_nvrtc::install().await,
        },
        Command::Validate(args) => apply::validate(global, args).await,
        Command::Sweep(command) => sweep::run(global, command).await,
        Command::Trial(command) => trial::run(global, command).await,
        Command::Checkpoint(command) => model::checkpoint::run(global, command).await,
        Command::Dataset(command) => dataset::run(global, command).await,
        Command::Feature(command) => dataset::feature::run(global, command).await,
        Command::HandOver { step } => model::hand_over::run(step).await,
        Command::Top => fleet::top::run(global).await,
        Command::Queue(args) => fleet::queue::run(global, args).await,
        Command::Fleet(command) => fleet::run(global, command).await,
        Command::Token(command) => fleet::token::run(global, command).await,
        Command::Init(args) => sweep::init::init(args).await,
        Command::Sim(args) => sweep::sim::sim(args),
        Command::Trace(args) => sweep::sim::trace(args),
        Command::Schema(args) => apply::schema(args),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "bonfire", &mut script);
            output::print(&String::from_utf8_lossy(&script));
            Ok(Exit::Done)
        }
        Command::Executor => Err(Error::invalid("executor must be the first argument")),
    }
}
