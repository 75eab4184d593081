//! The main function of an executor process. It runs one attempt at a time and ends with its agent.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use bonfire_domain::model::arguments::fill_name_and_file_patterns;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::session::checkpoint_queue::QueueRetention;
use bonfire_domain::spec::ModelSpec;
use bonfire_engine::{TrainError, numerics_class};
use bonfire_program::ProgramRunner;
use bonfire_runtime::executor::inbox::Inbox;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::executor::sigterm;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::account;
use bonfire_runtime::machine::process::{lower_priority, memory, panic_text, tree};
use bonfire_runtime::protocol::frames::{Begin, ExecutorMessage, ExecutorOrder, PrepareOrder};
use bonfire_runtime::protocol::specs::{SpecCache, with_parameters};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{dup2_stdout, getpgrp};

use super::allocator::exit_if_out_of_memory;
use super::builtin::bin_cache::BinCache;
use super::builtin::{noop, prepare, train};
use crate::gpus;

/// Runs an executor until the agent kills it or the agent exits.
pub fn executor_main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(2).collect();
    if let [first, task] = &arguments[..]
        && first == gpus::TASK_ARGUMENT
    {
        return gpus::task_main(task);
    }

    if let Ok(name) = std::env::var(account::VARIABLE)
        && let Err(error) = account::Account::enter(&name)
    {
        eprintln!("executor: cannot use the account {name}: {error}");
        return ExitCode::FAILURE;
    }

    // Without a name, tools such as `top` would show "exe", the file from which this process was
    // started.
    let _ = nix::sys::prctl::set_name(c"bonfire");
    // The kernel kills this process if the thread that started it ends without closing the pipe.
    // The error is ignored, because old kernels do not support this.
    let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    sigterm::watch();
    memory::raise_oom_score();
    exit_if_out_of_memory();

    let outbox = match take_stdout() {
        Ok(pipe) => Outbox::new(pipe),
        Err(error) => {
            eprintln!("executor: cannot open the pipe to the agent: {error}");
            return ExitCode::FAILURE;
        }
    };

    let inbox = Inbox::default();
    let orders = inbox.clone();
    let reader = std::thread::Builder::new()
        .name("orders".into())
        .spawn(move || {
            orders.fill(std::io::stdin());
            kill_group();
        });

    if let Err(error) = reader {
        eprintln!("executor: cannot start a thread: {error}");
        return ExitCode::FAILURE;
    }

    Executor {
        inbox,
        outbox,
        specs: SpecCache::default(),
        numerics: OnceCell::new(),
        programs: ProgramRunner::default(),
        bins: BinCache::default(),
    }
    .run()
}

/// Takes over stdout as the pipe to the agent. Later output to stdout goes to the log.
fn take_stdout() -> std::io::Result<File> {
    // Child processes must not inherit the pipe.
    let pipe = std::io::stdout().as_fd().try_clone_to_owned()?;
    dup2_stdout(std::io::stderr().as_fd())?;
    Ok(File::from(pipe))
}

/// Kills this process and everything that it has started, because the agent is gone.
fn kill_group() {
    // Programs may have process groups of their own.
    tree::kill_all();
    // Each executor has its own process group, so this kills this process, too.
    let _ = killpg(getpgrp(), Signal::SIGKILL);
    std::process::exit(1);
}

struct Executor {
    inbox: Inbox,
    outbox: Outbox,
    specs: SpecCache,
    /// Numerics class of this process. Determined when a trial needs it for the first time.
    numerics: OnceCell<String>,
    programs: ProgramRunner,
    /// The binned training rows of the last attempt. Empty unless that attempt trained trees.
    bins: BinCache,
}

impl Executor {
    fn run(mut self) -> ! {
        self.outbox.send(&ExecutorMessage::Ready {
            pid: std::process::id(),
        });
        loop {
            let keeps_memory = self.programs.keeps_memory() || !self.bins.is_empty();
            if keeps_memory && !self.inbox.wait_for_order(ProgramRunner::IDLE_MAX) {
                self.programs.free_memory();
                self.free_bins();
            }

            match self.inbox.next() {
                ExecutorOrder::Setup { nice, open_files } => {
                    lower_priority(nice);
                    if let Some(limit) = open_files {
                        bonfire_store::open_files::set_limit(limit);
                    }
                }
                ExecutorOrder::Begin(begin) => {
                    sigterm::forget();
                    let end = catch_panic(|| self.train(*begin));
                    self.outbox.send(&ExecutorMessage::Ended(end));
                }
                ExecutorOrder::Prepare(order) => self.prepare(&order),
                // The inbox handles these itself.
                ExecutorOrder::End { .. }
                | ExecutorOrder::Meet(_)
                | ExecutorOrder::Attach(_)
                | ExecutorOrder::Lend(_)
                | ExecutorOrder::Idle(_) => {}
            }
        }
    }

    fn train(&mut self, mut begin: Begin) -> AttemptEnd {
        let specs = self.specs.read(&begin.order).and_then(|sweep_spec| {
            let spec = with_parameters(&sweep_spec, &begin.order)?;
            Ok((spec, sweep_spec))
        });
        let (mut spec, sweep_spec) = match specs {
            Ok(specs) => specs,
            Err(detail) => return failed(Failure::Unusable, detail),
        };

        if spec.program.is_some() || !spec.model.is_trees() {
            self.free_bins();
        }
        if let Some(program) = &mut spec.program {
            fill_name_and_file_patterns(program, &begin.order.label, &begin.order.parameters);
            if let Some(local) = &begin.program {
                let inputs = local.input_placeholders(&sweep_spec);
                inputs.fill(program, &mut begin.order.parameters);
            }
        }

        let judged_metrics = sweep_spec
            .secondary_metrics()
            .into_iter()
            .map(str::to_owned)
            .collect();
        let trial = Trial {
            spec,
            judged_metrics,
            retention: Arc::new(QueueRetention::new(&sweep_spec, &begin.order).into()),
            is_reporter: Cell::new(begin.order.id.attempt.member() == 0),
            unreported: RefCell::default(),
            last_progress: Cell::new(Instant::now()),
            ending_since: OnceCell::new(),
            begin,
            inbox: &self.inbox,
            outbox: &self.outbox,
        };

        if let (Some(program), Some(local)) = (&trial.spec.program, &trial.begin.program) {
            return self.programs.run(&trial, program, &sweep_spec, local);
        }

        self.programs.free_memory();
        match trial.spec.model {
            ModelSpec::Noop { x, sleep_ms } => noop::run(&trial, x, sleep_ms),
            _ => {
                let numerics = self.numerics.get_or_init(numerics_class);
                let end = train::run(trial, numerics, &mut self.bins);
                memory::return_freed();
                end
            }
        }
    }

    fn free_bins(&mut self) {
        if !self.bins.is_empty() {
            self.bins.clear();
            memory::return_freed();
        }
    }

    fn prepare(&mut self, order: &PrepareOrder) {
        self.programs.free_memory();
        self.free_bins();

        let prepared = catch_unwind(AssertUnwindSafe(|| prepare::run(order, &self.outbox)));
        let manifest = prepared.unwrap_or_else(|panic| Err(end_after_panic(panic.as_ref())));
        memory::return_freed();

        self.outbox.send(&ExecutorMessage::Prepared {
            key: order.key,
            manifest,
        });
    }
}

/// Runs an attempt, and turns a panic into a failure of the attempt. The agent then replaces this
/// process.
fn catch_panic(attempt: impl FnOnce() -> AttemptEnd) -> AttemptEnd {
    catch_unwind(AssertUnwindSafe(attempt)).unwrap_or_else(|panic| end_after_panic(panic.as_ref()))
}

fn end_after_panic(panic: &(dyn std::any::Any + Send)) -> AttemptEnd {
    match TrainError::from_backend(panic_text(panic)) {
        TrainError::Backend(text) => failed(Failure::Panicked, text),
        out_of_gpu_memory => train::from_train_error(out_of_gpu_memory),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(attempt: impl FnOnce() -> AttemptEnd, expected: &str) {
        assert_eq!(catch_panic(attempt).to_string(), expected);
    }

    #[test]
    fn panics_end_only_the_attempt() {
        check(|| AttemptEnd::Reached, "reached its target");
        check(|| panic!("no such row"), "executor panicked: no such row");
        let row = 7;
        check(
            || panic!("no such row: {row}"),
            "executor panicked: no such row: 7",
        );
        check(|| std::panic::panic_any(7), "executor panicked: no message");
    }
}
