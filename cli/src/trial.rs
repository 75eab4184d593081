//! The `trial` commands.

pub mod artifact;
pub mod ask;
mod attach;
pub mod audit;
mod downloads;
mod placement;
pub mod provenance;
mod repeat;
mod show;
pub mod stacks;

use bonfire_client::documents::{self, MetricPoint};
use bonfire_client::sweep::own;
use bonfire_client::{Error, text};
use bonfire_domain::cluster::DROPPED;
use bonfire_domain::messages::command::TrialAction;
use bonfire_domain::search::{Assignment, Value};
use bonfire_domain::view::{SweepRow, SweepStatus, TrialDocument, TrialStatus, value_from_json};
use bonfire_proto::wire::{Action, ControlTrial, Fork};

use crate::args::{ForkTrial, Global, Metrics, ResumeTrial, TrialCommand};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::table::{self, LongTable};
use crate::output::{is_json, json, note, print, print_list, print_result, write};
use crate::sweep::foreground::{Foreground, Interrupt};
use crate::sweep::{self, learning_rate, logs, plot};

pub async fn run(global: &Global, command: &TrialCommand) -> Outcome {
    match command {
        TrialCommand::List(args) => list(global, &args.sweep).await,
        TrialCommand::Show(args) => show::show(global, &args.trial).await,
        TrialCommand::Diff(args) => provenance::diff(global, args).await,
        TrialCommand::Files(args) => provenance::files(global, args).await,
        TrialCommand::Repeat(args) => repeat::repeat(global, args).await,
        TrialCommand::Logs(args) => logs::logs(global, args).await,
        TrialCommand::Metrics(args) => metrics(global, args).await,
        TrialCommand::Plot(args) => plot::trial(global, args).await,
        TrialCommand::Export(args) => crate::sweep::tensorboard::export_trial(global, args).await,
        TrialCommand::Stop(args) => stop(global, &args.trial).await,
        TrialCommand::Resume(args) => resume(global, args).await,
        TrialCommand::Fork(args) => fork(global, args).await,
        TrialCommand::Refit(args) => sweep::refit::refit(global, args).await,
        TrialCommand::Ask(args) => ask::ask(global, args).await,
        TrialCommand::Tell(args) => ask::tell(global, args).await,
        TrialCommand::Artifact(command) => artifact::run(global, command).await,
        TrialCommand::Audit(args) => audit::run(global, &args.trial).await,
        TrialCommand::Why(args) => why(global, &args.trial).await,
        TrialCommand::Exec(args) => attach::exec(global, args).await,
        TrialCommand::Forward(args) => attach::forward(global, args).await,
        TrialCommand::Stacks(args) => stacks::run(global, &args.trial).await,
    }
}

async fn list(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = documents::sweep(&link.fleet, selector).await?;
    print_list(&document.trials, "no trials yet", || {
        table::trials(&document.trials, &table::metrics(&document))
    })
}

/// Prints points while they are read, since there may be millions.
async fn metrics(global: &Global, args: &Metrics) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let mut points = documents::metrics(&link.fleet, &args.trial, &args.keys).await?;
    let header = ["metric", "step", "epoch", "value", "time"];
    let mut list = json::List::default();
    let mut table = LongTable::new(&header, &[1, 2, 3]);

    let row = |p: MetricPoint| {
        let time = p.time.as_deref();
        vec![
            p.key,
            p.step.to_string(),
            text::number(p.epoch),
            text::optional(p.value),
            time.map_or_else(|| "-".to_owned(), table::short_time),
        ]
    };

    let mut is_first = true;
    while let Some(batch) = points.next().await? {
        let text = if is_json() {
            list.next(&batch)
        } else {
            table.next(batch.into_iter().map(row))
        };
        if !write(&[&text]) {
            return Ok(Exit::Done);
        }
        is_first = false;
    }

    if is_json() {
        list.finish();
    } else if is_first {
        print(&table.next([]));
    }

    Ok(Exit::Done)
}

async fn why(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let why = documents::why(&link.fleet, selector).await?;
    print_result(&why, || {
        let mut out = format!("{} is {}\n", why.trial, why.state);
        for reason in why.reasons.iter().filter(|reason| **reason != why.state) {
            out.push_str(&format!("  {reason}\n"));
        }
        for a in &why.attempts {
            let end = text::attempt_end(a.end.as_deref().unwrap_or("running"));
            let location = match a.worker.as_str() {
                "" => String::new(), // an external client runs it
                worker => format!(" on {worker} from step {}", a.from_step),
            };
            out.push_str(&format!("  attempt {}{location}: {end}\n", a.attempt));
        }
        if let Some(time) = &why.time {
            out.push_str(&format!("  {}: {time}\n", text::seconds(time.seconds())));
            out.push_str(&format!("  threads: {}\n", time.threads()));
        }
        out
    })
}

async fn stop(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    own::check(&link.fleet, selector).await?;
    let trial = documents::trial(&link.fleet, selector).await?.row.trial;
    let action = TrialAction::Stop;
    let trial = link
        .fleet
        .control_trial(ControlTrial { trial, action })
        .await?;
    let document = documents::trial(&link.fleet, &trial).await?;
    print_result(&document, || format!("{trial} is stopping"))
}

async fn resume(global: &Global, args: &ResumeTrial) -> Outcome {
    Foreground::with(global, IfMissing::Fail, args.local, async |front| {
        resume_in(front, args).await
    })
    .await
}

async fn resume_in(front: &mut Foreground, args: &ResumeTrial) -> Outcome {
    let (placement, others) = placement::split(&args.overrides);
    if let Some((path, _)) = others.first() {
        let text = format!(
            "{path}: only the workers, the device, the memory, the virtual shards and checkpoint.keep can change here"
        );
        return Err(Error::invalid(text)
            .hint("bonfire trial fork --epochs N --set PATH=VALUE changes parameters"));
    }

    let epochs = args.epochs;
    own::check(&front.link.fleet, &args.trial).await?;
    let before = documents::trial(&front.link.fleet, &args.trial).await?;
    let sweep = find_sweep(front, &before).await?;
    let flags = front.link.flags();
    let risk = before.row.risk_of_restart();
    if let Some(risk) = risk {
        crate::output::warn_always(risk);
    }

    match before.row.state {
        TrialStatus::Paused if epochs.is_some() || risk.is_some() => {}
        TrialStatus::Pending if epochs.is_none() && !placement.is_empty() => {
            placement::change(&front.link, &sweep.sweep, &placement).await?;
            start_workers(front, &sweep).await?;
            return follow_to_end(front, before, "continues").await;
        }
        TrialStatus::Pending | TrialStatus::Running | TrialStatus::Paused => {
            let failure = Error::failed(format!(
                "{} is {} and continues with its sweep",
                before.row.trial, before.row.state
            ));
            return Err(failure.hint(format!("bonfire sweep resume {}{flags}", sweep.sweep)));
        }
        TrialStatus::Completed if epochs.is_none() && !before.row.checkpoints_dropped => {
            let failure = Error::failed(format!(
                "{} is completed, after {} {}s",
                before.row.trial,
                before.row.length().0,
                before.row.length().1
            ));
            return Err(failure.hint(format!("to train it longer: bonfire trial resume {0} --epochs N{flags}; with other values: bonfire trial fork {0} --epochs N --set PARAMETER=VALUE{flags}", before.row.trial)));
        }
        _ => {}
    }

    let trained = before.row.epochs;
    if !placement.is_empty() && epochs.is_some_and(|epochs| u64::from(epochs) <= trained) {
        let text = format!(
            "{} has trained {trained} epochs: give a higher number",
            before.row.trial
        );
        return Err(Error::invalid(text));
    }

    let action = match epochs {
        Some(epochs) => TrialAction::TrainTo { epochs },
        None => TrialAction::Resume,
    };
    let from_step = before.checkpoints.last().map_or(0, |last| last.step);
    let trial = before.row.trial;
    let action = Action::Trial(ControlTrial { trial, action });
    let name = placement::change_with(&front.link, &sweep.sweep, placement, action).await?;
    let document = documents::trial(&front.link.fleet, &name).await?;
    // The trial had ended, so nothing has warned of its old copy yet.
    if let Some(risk) = document.row.risk_of_restart() {
        let flags = front.link.flags();
        let failure = Error::failed(format!(
            "{name} starts only when its old copy has ended: {risk}"
        ));
        return Err(failure.hint(format!(
            "to start it now: bonfire trial resume {name}{flags}"
        )));
    }

    learning_rate::note_last_stage(&front.link, &document, from_step).await;
    start_workers(front, &sweep).await?;
    follow_to_end(front, document, "is resumed").await
}

async fn fork(global: &Global, args: &ForkTrial) -> Outcome {
    Foreground::with(global, IfMissing::Fail, args.local, async |front| {
        fork_in(front, args).await
    })
    .await
}

async fn fork_in(front: &mut Foreground, args: &ForkTrial) -> Outcome {
    if args
        .overrides
        .iter()
        .any(|(path, _)| path == "train.epochs")
    {
        let failure = Error::invalid("train.epochs is no parameter");
        return Err(failure.hint("give the length of the fork with bonfire trial fork --epochs N"));
    }

    let start = if args.best {
        own::check(&front.link.fleet, &args.trial).await?;
        documents::checkpoint(&front.link.fleet, &args.trial, true)
            .await?
            .checkpoint
    } else {
        args.trial.clone()
    };
    let (selector, step) = match start.rsplit_once('@') {
        Some((trial, step)) => {
            let step = step
                .parse()
                .map_err(|_| Error::invalid(format!("{step:?} is not a step")))?;
            (trial, Some(step))
        }
        None => (start.as_str(), None),
    };

    own::check(&front.link.fleet, selector).await?;
    let parent = documents::trial(&front.link.fleet, selector).await?;
    let spec = documents::spec(&front.link.fleet, sweep_of(&parent)).await?;
    let (placement, overrides) = placement::split(&args.overrides);
    let parameters = override_parameters(&parent, &overrides);
    let is_data =
        |key: &String| key.starts_with("data.files") && !parent.row.parameters.contains_key(key);
    if spec.file_sources().next().is_some() && parameters.keys().any(is_data) {
        let error = Error::invalid("a fork reads the same data.files as its parent");
        return Err(error.hint(
            "export the checkpoint, and continue it on the other files with bonfire run SPEC --from-checkpoint PATH",
        ));
    }

    if parent.checkpoints.is_empty() {
        let text = format!("{} has no checkpoint to fork from", parent.row.trial);
        let hint = if parent.row.checkpoints_dropped {
            &format!("they were {DROPPED}")[..]
        } else if spec.is_external() {
            "bonfire has no checkpoints of external trials; add its parameters to search.start of a new sweep instead"
        } else if spec.program.is_some() {
            "have the command save its state (bonfire.save), or submit a new sweep"
        } else {
            "set checkpoint.every in the spec, or submit a new sweep"
        };
        return Err(Error::not_found(text).hint(hint));
    }

    let sweep = find_sweep(front, &parent).await?;
    let fork = Fork {
        request_id: documents::random_id()?,
        trial: parent.row.trial.clone(),
        step,
        parameters,
        epochs: args.epochs,
    };

    let name =
        placement::change_with(&front.link, &sweep.sweep, placement, Action::Fork(fork)).await?;
    let document = documents::trial(&front.link.fleet, &name).await?;
    let from_step = step.or(parent.checkpoints.last().map(|last| last.step));
    learning_rate::note_last_stage(&front.link, &document, from_step.unwrap_or(0)).await;
    start_workers(front, &sweep).await?;
    follow_to_end(front, document, "is forked").await
}

fn sweep_of(document: &TrialDocument) -> &str {
    document
        .row
        .trial
        .rsplit_once('/')
        .map_or(document.row.trial.as_str(), |(sweep, _)| sweep)
}

/// The sweep of a trial that should train. A paused one is refused, because the trial would wait
/// forever. Its pools are used from now on.
async fn find_sweep(front: &mut Foreground, document: &TrialDocument) -> Result<SweepRow, Error> {
    let row = documents::find_sweep(&front.link.fleet, sweep_of(document)).await?;
    if row.state == SweepStatus::Paused {
        let flags = front.link.flags();
        let failure = Error::failed(format!(
            "the sweep {} is paused and starts no trials",
            row.sweep
        ));
        return Err(failure.hint(format!("bonfire sweep resume {}{flags}", row.sweep)));
    }
    front.use_pools_of(&row.sweep).await?;
    Ok(row)
}

/// Starts local workers if the trials need them. This may pause other sweeps, so call it only after
/// the coordinator has accepted the request.
async fn start_workers(front: &mut Foreground, sweep: &SweepRow) -> Result<(), Error> {
    if sweep.external {
        Ok(())
    } else {
        front.start_workers(Some(&sweep.sweep)).await
    }
}

/// Shows the trial. If neither a fleet nor another command runs its sweep, follows the sweep to its
/// end first.
///
/// - `done`: what was done with the trial.
async fn follow_to_end(front: &mut Foreground, document: TrialDocument, done: &str) -> Outcome {
    let row = documents::find_sweep(&front.link.fleet, sweep_of(&document)).await?;
    if row.external || front.link.runs_elsewhere(&row.sweep) {
        return print_result(&document, || format!("{} {done}", document.row.trial));
    }
    note(&format!("{} {done}", document.row.trial));
    front
        .follow(&row.sweep, row.limit, Interrupt::Pause)
        .await?;
    let document = documents::trial(&front.link.fleet, &document.row.trial).await?;
    print_result(&document, || show::describe(&document, None))?;
    match document.row.state {
        TrialStatus::Completed | TrialStatus::Pruned => Ok(Exit::Done),
        _ => Ok(Exit::Failed),
    }
}

/// The parameters of the parent with overrides. A real number stays one, even if the new value is
/// written as an integer.
fn override_parameters(parent: &TrialDocument, overrides: &[(String, String)]) -> Assignment {
    let parent_values = parent
        .row
        .parameters
        .iter()
        .filter_map(|(name, value)| Some((name.clone(), value_from_json(value)?)));
    let mut parameters: Assignment = parent_values.collect();
    for (name, text) in overrides {
        let is_real = matches!(parameters.get(name), Some(Value::Real(_)));
        parameters.insert(name.clone(), parse_value(text.trim(), is_real));
    }
    parameters
}

fn parse_value(text: &str, is_real: bool) -> Value {
    let integer = text.parse().ok().filter(|_| !is_real).map(Value::Int);
    let number = || {
        text.parse::<f64>()
            .ok()
            .filter(|x| x.is_finite())
            .map(Value::Real)
    };
    let boolean = || text.parse().ok().map(Value::Bool);
    integer
        .or_else(number)
        .or_else(boolean)
        .unwrap_or_else(|| Value::Text(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, real: bool, expected: Value) {
        assert_eq!(parse_value(text, real), expected, "{text}");
    }

    #[test]
    fn the_type_of_a_value_follows_from_its_text() {
        check("1e-4", false, Value::Real(1e-4));
        check("3", false, Value::Int(3));
        check("3", true, Value::Real(3.0));
        check("true", false, Value::Bool(true));
        check("sgd", true, Value::Text("sgd".into()));
        check("inf", true, Value::Text("inf".into()));
    }
}
