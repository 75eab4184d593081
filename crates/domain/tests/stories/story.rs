//! A fleet without processes, which writes each event and its consequences as text.

use std::path::PathBuf;

use bonfire_domain::cluster::invariants;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::leader::{Action, Input, Time};
use bonfire_domain::messages::command::{ClientReport, Command};
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::messages::order::{Order, WorkerEvent, WorkerStatus};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::{
    Attempt, AttemptId, Cluster, Digest, Leader, LeaderConfig, LogIndex, Now, Suggester, SweepId,
    TrialId, WallMs, WorkerId, spec,
};

/// The description of a worker with CPU slots.
pub fn worker_info(number: u64, slots: usize) -> WorkerInfo {
    let slot = SlotInfo {
        device: "cpu".to_owned(),
    };
    WorkerInfo {
        worker: WorkerId(number),
        name: format!("w{number}"),
        slots: vec![slot; slots],
        labels: Default::default(),
        memory: 1 << 30,
        version: "1".to_owned(),
        numerics: "same".to_owned(),
    }
}

/// Proposals are applied at once, and orders are only written to `text`.
pub struct Story {
    pub cluster: Cluster,
    pub leader: Leader,
    pub suggester: Suggester,
    pub now: u64,
    pub index: u64,
    sequences: std::collections::BTreeMap<WorkerId, u64>,
    pub text: String,
}

impl Story {
    pub fn new() -> Story {
        let cluster = Cluster::new();
        let (leader, _) = Leader::new(Time::default(), LeaderConfig::default(), &cluster);
        Story {
            cluster,
            leader,
            suggester: Suggester::new(),
            now: 0,
            index: 0,
            sequences: Default::default(),
            text: String::new(),
        }
    }

    pub fn time(&self) -> Time {
        Time {
            now: Now(self.now),
            wall: WallMs(1_000_000 + self.now),
        }
    }

    /// Adds a line to the text.
    pub fn write(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    pub fn apply(&mut self, tag: Option<u64>, commands: Vec<Command>) {
        self.index += 1;
        let mut effects = Vec::new();
        for command in commands {
            effects.extend(self.cluster.apply(LogIndex(self.index), command));
        }
        invariants::check_all(&self.cluster).unwrap();
        self.suggester.rebuild(&self.cluster);
        self.lead(Input::Applied { tag, effects });
    }

    pub fn lead(&mut self, input: Input) {
        let actions = self.leader.step(self.time(), &self.cluster, input);
        self.act(actions);
    }

    pub fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Propose { tag, commands } => {
                    for command in &commands {
                        let line = describe(command);
                        self.write(&format!("  propose {line}"));
                    }
                    self.apply(Some(tag), commands);
                }
                Action::Order { worker, order } => {
                    let line = order_line(&order);
                    self.write(&format!("  to w{}: {line}", worker.0));
                }
                Action::Suggest {
                    sweep,
                    first,
                    count,
                    seen,
                } => {
                    let (parameters, exhausted) = self.suggester.suggest(sweep, first, count);
                    self.lead(Input::Suggested {
                        sweep,
                        first,
                        seen,
                        parameters,
                        exhausted,
                    });
                }
                Action::Answer {
                    request, answer, ..
                } => {
                    self.write(&format!("  to asker {request}: {answer:?}"));
                }
                Action::DeleteBlobs { chunks } => {
                    self.write(&format!("  delete {} blobs", chunks.len()));
                    self.lead(Input::BlobsDeleted { chunks });
                }
            }
        }
    }

    /// Handles an input. Writes a headline before it, and the state of all sweeps after it.
    pub fn event(&mut self, headline: &str, input: Input) {
        self.write(headline);
        self.lead(input);
        self.write_state();
    }

    /// Writes the state of all sweeps.
    pub fn write_state(&mut self) {
        let mut line = String::from("  =>");
        for sweep in self.cluster.sweeps() {
            line.push_str(&format!(" {} {:?}:", sweep.name, sweep.state));
            for trial in sweep.trials() {
                let worker = trial.slot.map(|slot| format!("@w{}", slot.worker.0));
                line.push_str(&format!(
                    " {}:{}{}#{}",
                    trial.number,
                    trial.state.name(),
                    worker.unwrap_or_default(),
                    trial.attempt.0
                ));
            }
        }
        self.write(&line);
    }

    pub fn submit(&mut self, text: &str) {
        let spec = spec::check(text.as_bytes(), &[]).unwrap();
        self.write(&format!("submit {}", spec.name));
        let command = Command::SubmitSweep {
            request: self.index + 1,
            name: spec.name.clone(),
            spec: spec.canonical(),
            dataset: None,
            origin: Default::default(),
            at: self.time().wall,
        };
        self.apply(None, vec![command]);
        self.write_state();
    }

    pub fn join(&mut self, number: u64, slots: usize) {
        self.join_replacing(number, slots, None);
    }

    /// A worker joins that names an earlier one with the same data directory, which has ended.
    pub fn join_replacing(&mut self, number: u64, slots: usize, replaced: Option<u64>) {
        self.join_as(worker_info(number, slots), replaced);
    }

    /// A worker with this description joins.
    pub fn join_as(&mut self, info: WorkerInfo, replaced: Option<u64>) {
        let number = info.worker.0;
        let status = WorkerStatus {
            first_unacknowledged: 1,
            replaces: replaced.map(WorkerId),
            ..WorkerStatus::default()
        };
        self.sequences.insert(WorkerId(number), 1);
        self.event(
            &format!("w{number} joins"),
            Input::Connected { info, status },
        );
    }

    /// A worker reports an event.
    pub fn report(&mut self, number: u64, headline: &str, event: WorkerEvent) {
        let worker = WorkerId(number);
        let sequence = self.sequences.get_mut(&worker).unwrap();
        let events = vec![(*sequence, event)];
        *sequence += 1;
        self.event(
            &format!("w{number}: {headline}"),
            Input::Events { worker, events },
        );
    }

    pub fn observe(&mut self, worker: u64, number: u32, epoch: u64, value: f64) {
        let id = self.current(number);
        let event = WorkerEvent::Observed {
            id,
            step: epoch,
            epoch,
            value,
        };
        self.report(
            worker,
            &format!("trial {number} has {value} at epoch {epoch}"),
            event,
        );
    }

    pub fn save(&mut self, worker: u64, number: u32, epoch: u64, value: f64) {
        self.save_with(worker, number, epoch, Some(value));
    }

    /// A worker publishes a checkpoint whose value may not be known yet.
    pub fn save_with(&mut self, worker: u64, number: u32, epoch: u64, value: Option<f64>) {
        let id = self.current(number);
        let text = format!("{number}@{epoch}");
        let blob = BlobRef {
            digest: Digest::of(text.as_bytes()),
            bytes: 1,
        };
        let checkpoint = Box::new(Checkpoint {
            step: epoch,
            epoch,
            attempt: id.attempt,
            manifest: None,
            chunks: vec![blob],
            value,
            written: self.time().wall,
        });
        let event = WorkerEvent::Checkpointed { id, checkpoint };
        self.report(
            worker,
            &format!("trial {number} saved epoch {epoch}"),
            event,
        );
    }

    pub fn end(&mut self, worker: u64, number: u32, end: AttemptEnd) {
        let id = self.current(number);
        let headline = format!("trial {number} ended: {end}");
        let event = WorkerEvent::Ended { id, end };
        self.report(worker, &headline, event);
    }

    pub fn ask(&mut self, request: u64) {
        let sweep = SweepId(0);
        self.event(
            &format!("asker {request} asks"),
            Input::Asked { sweep, request },
        );
    }

    pub fn tell(&mut self, number: u32, attempt: u32, report: ClientReport) {
        self.write(&format!("trial {number}, attempt {attempt}: {report:?}"));
        let command = Command::Tell {
            id: AttemptId {
                attempt: Attempt(attempt),
                ..self.current(number)
            },
            report,
            metrics: Default::default(),
            at: self.time().wall,
        };
        self.index += 1;
        let effects = self.cluster.apply(LogIndex(self.index), command);
        for effect in &effects {
            match effect {
                Effect::Refused(refusal) => self.write(&format!("  refused: {refusal}")),
                Effect::TrialReported {
                    repeated, proceed, ..
                } => self.write(&format!("  repeated {repeated}, go on {proceed}")),
                _ => {}
            }
        }
        invariants::check_all(&self.cluster).unwrap();
        self.suggester.rebuild(&self.cluster);
        self.lead(Input::Applied { tag: None, effects });
        self.write_state();
    }

    /// The latest attempt of a trial.
    pub fn current(&self, number: u32) -> AttemptId {
        let trial = TrialId {
            sweep: SweepId(0),
            number,
        };
        let attempt = self.cluster.trial(trial).unwrap().attempt;
        AttemptId { trial, attempt }
    }

    /// Moves the clock.
    pub fn pass(&mut self, ms: u64) {
        self.now += ms;
        self.event(&format!("{ms} ms pass"), Input::Tick);
    }

    /// Compares the text with a golden file.
    #[track_caller]
    pub fn check_golden(self, name: &str) {
        let folder = PathBuf::from("tests/golden/stories");
        let path = folder.join(name);
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::create_dir_all(&folder).unwrap();
            std::fs::write(&path, &self.text).unwrap();
        }
        let golden = std::fs::read_to_string(&path).unwrap();
        assert!(golden == self.text, "{name} differs, now:\n{}", self.text);
    }
}

fn describe(command: &Command) -> String {
    match command {
        Command::Join { info, .. } => format!("Join {}", info.name),
        Command::Lose { worker, .. } => format!("Lose w{}", worker.0),
        Command::CreateTrials {
            first, parameters, ..
        } => format!("CreateTrials {} from {first}", parameters.len()),
        Command::StartAttempt { id, members, .. } if members.len() == 1 => {
            let slot = members[0].first();
            format!(
                "StartAttempt {}#{} on w{}.{}",
                id.trial.number, id.attempt.0, slot.worker.0, slot.slot.0
            )
        }
        Command::Promote { trial, .. } => format!("Promote {}", trial.number),
        Command::Exploit {
            trial,
            number,
            parent,
            step,
            ..
        } => format!("Exploit {}: {number} from {parent}@{step}", trial.number),
        Command::Report { sequence, .. } => format!("Report {sequence}"),
        Command::Finish { ending, reason, .. } => format!("Finish {ending:?}: {reason}"),
        Command::Admit { admission, .. } => format!("Admit {admission:?}"),
        Command::Give { id, request, .. } => {
            format!("Give {}#{} to {request}", id.trial.number, id.attempt.0)
        }
        other => format!("{other:?}").split(' ').next().unwrap().to_owned(),
    }
}

fn order_line(order: &Order) -> String {
    match order {
        Order::Start(start) => {
            let from = start.from.as_ref().map_or(0, |c| c.step);
            format!(
                "Start {}#{} from step {from} until {}",
                start.id.trial.number, start.id.attempt.0, start.target_epoch
            )
        }
        Order::Stop { id, save } => {
            format!("Stop {}#{} save {save}", id.trial.number, id.attempt.0)
        }
        Order::Acknowledge { sequence } => format!("Acknowledge {sequence}"),
        Order::TakeBack { id } => {
            format!("TakeBack {}#{}", id.trial.number, id.attempt.0)
        }
        other => format!("{other:?}"),
    }
}
