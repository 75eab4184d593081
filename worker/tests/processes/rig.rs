//! A slot with a real executor, controlled by a test.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::metric::Point;
use bonfire_domain::spec;
use bonfire_domain::{Attempt, AttemptId, Slot, SweepId, TrialId};
use bonfire_runtime::protocol::frames::{Begin, ExecutorMessage, ExecutorOrder, WrittenCheckpoint};
use bonfire_worker::Launch;
use bonfire_worker::{Limits, SlotConfig, SlotEvent, SlotEvents, SlotOrder, Spawner, run_slot};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// A test fails if it waits longer than this for an event.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Behaves like an executor that sends an invalid message.
pub fn send_invalid_message() -> ExitCode {
    let mut out = std::io::stdout();
    // The slot then kills this process.
    let _ = out.write_all(&[0xff; 64]).and_then(|()| out.flush());
    let _ = std::io::read_to_string(std::io::stdin());
    ExitCode::SUCCESS
}

/// The events of an attempt.
#[derive(Debug, Default)]
pub struct AttemptEvents {
    pub points: Vec<Point>,
    /// Epoch and objective of each evaluation.
    pub evaluations: Vec<(u64, f64)>,
    pub checkpoints: Vec<WrittenCheckpoint>,
    pub end: Option<AttemptEnd>,
    /// Whether the process has ended, too.
    pub died: bool,
}

pub struct Rig {
    runtime: Runtime,
    orders: mpsc::Sender<SlotOrder>,
    events: mpsc::Receiver<SlotEvents>,
    pending: std::collections::VecDeque<(Option<AttemptId>, SlotEvent)>,
    task: JoinHandle<()>,
    pub dir: tempfile::TempDir,
}

impl Rig {
    pub fn new() -> Rig {
        Rig::with("executor", 1_000)
    }

    /// A slot whose processes are this binary with the argument `arg`.
    pub fn with(arg: &str, attempts_max: u32) -> Rig {
        Rig::configured(arg, |config| config.attempts_max = attempts_max)
    }

    pub fn configured(arg: &str, change: impl FnOnce(&mut SlotConfig)) -> Rig {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let spawner = Spawner::start(runtime.handle().clone()).unwrap();

        let launch = Launch {
            program: std::env::current_exe().unwrap(),
            args: vec![arg.into()],
            envs: vec![],
            threads: 1,
        };

        let mut config = SlotConfig {
            launch,
            nice: 0,
            attempts_max: 1_000,
            idle_memory_max: u64::MAX,
        };
        change(&mut config);
        let (orders, slot_orders) = mpsc::channel(16);
        let (slot_events, events) = mpsc::channel(16);
        let slot = run_slot(Slot(0), config, spawner, slot_orders, slot_events);
        let task = runtime.spawn(slot);
        let dir = tempfile::tempdir().unwrap();

        Rig {
            runtime,
            orders,
            events,
            pending: Default::default(),
            task,
            dir,
        }
    }

    pub fn order(&self, order: SlotOrder) {
        self.orders.try_send(order).unwrap();
    }

    pub fn begin(&self, order: StartOrder) {
        self.order(self.begin_order(order, Limits::default()));
    }

    pub fn begin_order(&self, order: StartOrder, limits: Limits) -> SlotOrder {
        let spool = self.spool();
        SlotOrder::Begin {
            begin: Box::new(Begin {
                member: None,
                gpu: None,
                threads: Default::default(),
                order,
                data: Vec::new(),
                resume: None,
                program: None,
                spool,
            }),
            limits,
        }
    }

    pub fn spool(&self) -> PathBuf {
        self.dir.path().join("spool")
    }

    pub fn end(&self, save: bool) {
        self.order(SlotOrder::Executor(ExecutorOrder::End { save }));
    }

    /// The next event, and its attempt.
    #[track_caller]
    pub fn next(&mut self) -> (Option<AttemptId>, SlotEvent) {
        while self.pending.is_empty() {
            let events = &mut self.events;
            let next = self
                .runtime
                .block_on(async { tokio::time::timeout(TIMEOUT, events.recv()).await });
            self.pending.extend(
                next.expect("no event in time")
                    .expect("the slot has ended")
                    .1,
            );
        }
        self.pending.pop_front().unwrap()
    }

    /// Waits until a process is ready, and returns its id.
    #[track_caller]
    pub fn wait_ready(&mut self) -> u32 {
        match self.next().1 {
            SlotEvent::Executor(ExecutorMessage::Ready { pid }) => pid,
            other => panic!("{other:?} instead of ready"),
        }
    }

    /// Waits until an attempt has started.
    #[track_caller]
    pub fn wait_started(&mut self) {
        loop {
            match self.next().1 {
                SlotEvent::Executor(ExecutorMessage::Started { .. }) => return,
                SlotEvent::Log(line) => eprintln!("executor: {}", line.text),
                SlotEvent::Usage(_) => {}
                other => panic!("{other:?} instead of started"),
            }
        }
    }

    /// Collects the events of an attempt until its end. Other events fail the test.
    #[track_caller]
    pub fn finish(&mut self, trial: u32) -> AttemptEvents {
        let mut events = AttemptEvents::default();
        while events.end.is_none() {
            let (attempt, event) = self.next();
            assert_eq!(attempt, Some(id(trial)));
            match event {
                SlotEvent::Executor(message) => events.add(message),
                SlotEvent::Died(end) => {
                    events.died = true;
                    events.end = Some(end);
                }
                SlotEvent::Log(line) => eprintln!("executor: {}", line.text),
                SlotEvent::Usage(_) => {}
                SlotEvent::Dormant => panic!("the first slot always has a process"),
            }
        }
        events
    }
}

impl AttemptEvents {
    fn add(&mut self, message: ExecutorMessage) {
        match message {
            ExecutorMessage::Points(points) => self.points.extend(points),
            ExecutorMessage::Observed { epoch, value, .. } => self.evaluations.push((epoch, value)),
            ExecutorMessage::Checkpoint(written) => self.checkpoints.push(*written),
            ExecutorMessage::Ended(end) => self.end = Some(end),
            ExecutorMessage::Started { .. }
            | ExecutorMessage::Progress
            | ExecutorMessage::TimeUse(_)
            | ExecutorMessage::Storing(_) => {}
            other => panic!("unexpected message {other:?}"),
        }
    }

    /// How the attempt ended, as text.
    pub fn end_text(&self) -> String {
        self.end
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default()
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        let (closed, _) = mpsc::channel(1);
        self.orders = closed;
        let task = &mut self.task;
        // The slot ends its process when the channel for orders is closed.
        let _ = self
            .runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, task).await });
    }
}

pub fn id(number: u32) -> AttemptId {
    let sweep = SweepId(1);
    AttemptId {
        trial: TrialId { sweep, number },
        attempt: Attempt(1),
    }
}

/// The order to train a trial up to epoch `until`. `yaml`: the spec without its header.
pub fn start_order(number: u32, yaml: &str, until: u64, from: Option<Checkpoint>) -> StartOrder {
    let text = format!("kind: sweep\nversion: 1\n{yaml}");
    let spec = spec::check(text.as_bytes(), &[]).unwrap_or_else(|problems| panic!("{problems:?}"));
    StartOrder {
        members: Vec::new(),
        large_files_from: None,
        first_epoch: bonfire_domain::messages::order::FirstEpoch::One,
        changed_parameters: Vec::new(),
        lacks_value: false,
        user: None,
        until_step: None,
        scattered: Vec::new(),
        id: id(number),
        label: format!("test/{number}"),
        slot: Slot(0),
        spec: spec.canonical(),
        parameters: Default::default(),
        target_epoch: until,
        from,
        dataset: None,
    }
}

/// Describes a written checkpoint as the coordinator does.
pub fn published(written: &WrittenCheckpoint) -> Checkpoint {
    Checkpoint {
        step: written.step,
        epoch: written.epoch,
        attempt: written.id.attempt,
        manifest: written.manifest,
        chunks: written.chunks.clone(),
        value: written.value,
        written: bonfire_domain::WallMs(0),
    }
}

/// Whether a process is running and not a zombie.
pub fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}
