//! `trial export` and `sweep export --format tensorboard`: write the metrics and hyperparameters of
//! trials as event files, with a folder for each trial.

mod events;
mod folder;
mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::path::{Path, PathBuf};

use bonfire_client::documents::{self, MetricPoint};
use bonfire_client::{Error, text};
use bonfire_domain::view::{SweepDocument, TrialDocument, TrialRow, run_id};
use serde_json::{Value, json};

use self::events::{Hyperparameter, Scalar};
use self::run::Run;
use crate::args::{ExportTrial, Global, TrialFormat};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::progress::Transfer;
use crate::output::{is_json, note, notices, print_result};

type Standing = Vec<(String, Value)>;

/// What an export has done, for one trial or for several.
#[derive(Default)]
struct Exported {
    /// All points of the trials.
    points: u64,
    /// The points that this export has written.
    added: u64,
    /// The trials that had other hyperparameters at the last export.
    changed_trials: u64,
}

pub async fn export_trial(global: &Global, args: &ExportTrial) -> Outcome {
    let TrialFormat::Tensorboard = args.format;
    let link = Link::open(global, IfMissing::Fail).await?;
    let trial = documents::trial(&link.fleet, &args.trial).await?;
    let name = trial.row.trial.clone();
    let sweep = name.split('/').next().unwrap_or_default();
    let sweep = documents::sweep(&link.fleet, sweep).await?;
    let row = sweep.trials.iter().find(|row| row.trial == name);
    let standing = row.map(|row| standing(&sweep, row)).unwrap_or_default();
    let mut exported = Exported::default();
    let mut run = begin_run(trial, standing, &mixed_names(&link, &sweep.sweep).await?);
    let mut points = documents::metrics(&link.fleet, &name, &[]).await?;
    while let Some(batch) = points.next().await? {
        exported.add_points(&mut run, batch);
    }
    exported.write(&run, &args.folder, &name)?;

    let folder = folder_of(&args.folder, &name).display().to_string();
    let document = json!({
        "trial": name, "folder": folder, "points": exported.points, "added": exported.added
    });
    print_result(&document, || exported.summary(&name, &folder))?;
    exported.say_how_to_show(&args.folder);
    Ok(Exit::Done)
}

pub async fn export_sweep(global: &Global, selector: &str, logdir: &Path) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let sweep = documents::sweep(&link.fleet, selector).await?;
    // TensorBoard can be started on the folder before the sweep has a trial.
    std::fs::create_dir_all(logdir).map_err(|error| cannot_write(logdir, &error))?;

    let total = sweep.trials.len() as u64;
    let mut exported = Exported::default();
    let mut transfer = Transfer::new("exporting", "trials");
    let mixed = mixed_names(&link, &sweep.sweep).await?;
    let mut trials = documents::trials(&link.fleet, &sweep.sweep).await?;
    let mut points = documents::points(&link.fleet, &sweep.sweep).await?;
    let mut entry = points.next_entry().await?;
    for (done, row) in (1..).zip(&sweep.trials) {
        let Some(trial) = trials.next_entry().await? else {
            break;
        };
        let mut run = begin_run(trial, standing(&sweep, row), &mixed);
        while let Some(own) = entry.take_if(|entry| entry.trial == row.trial) {
            exported.add_points(&mut run, own.points);
            entry = points.next_entry().await?;
        }
        exported.write(&run, logdir, &row.trial)?;
        transfer.update(done, Some(total));
    }
    drop(transfer);

    let folder = logdir.display().to_string();
    let document = json!({
        "sweep": sweep.sweep, "folder": folder, "trials": total,
        "points": exported.points, "added": exported.added
    });
    let trials = format!("{} of {}", text::count(total, "trial"), sweep.sweep);
    print_result(&document, || exported.summary(&trials, &folder))?;
    exported.say_how_to_show(logdir);
    Ok(Exit::Done)
}

fn hyperparameters(trial: TrialDocument) -> BTreeMap<String, Value> {
    let mut all = trial.row.parameters;
    all.extend(trial.hyperparameters);
    all
}

/// The hyperparameters whose kind differs between trials, such as `none` and `1.0`. TensorBoard can
/// only sort and filter them if all are texts.
async fn mixed_names(link: &Link, sweep: &str) -> Result<BTreeSet<String>, Error> {
    let mut first_kinds = BTreeMap::new();
    let mut mixed = BTreeSet::new();
    let mut trials = documents::trials(&link.fleet, sweep).await?;
    while let Some(trial) = trials.next_entry().await? {
        for (name, value) in hyperparameters(trial) {
            let kind = discriminant(&Hyperparameter::of(&value));
            if *first_kinds.entry(name.clone()).or_insert(kind) != kind {
                mixed.insert(name);
            }
        }
    }
    Ok(mixed)
}

/// A run that has no points yet.
fn begin_run(trial: TrialDocument, standing: Standing, mixed: &BTreeSet<String>) -> Run {
    let convert = |(name, value): (String, Value)| {
        let value = if mixed.contains(&name) {
            Hyperparameter::text(&value)
        } else {
            Hyperparameter::of(&value)
        };
        (name, value)
    };
    let all = hyperparameters(trial).into_iter().chain(standing);
    Run::with_hyperparameters(events::session_start(all.map(convert)))
}

impl Exported {
    fn add_points(&mut self, run: &mut Run, points: Vec<MetricPoint>) {
        self.points += points.len() as u64;
        for point in points {
            let scalar = scalar(&point);
            run.add_scalar(point.key, scalar);
        }
    }

    /// Writes what the folder of a trial lacks.
    fn write(&mut self, run: &Run, logdir: &Path, trial: &str) -> Result<(), Error> {
        let path = folder_of(logdir, trial);
        let update = folder::update(&path, run).map_err(|error| cannot_write(&path, &error))?;
        self.added += update.points;
        self.changed_trials += u64::from(update.has_changed_hyperparameters);
        Ok(())
    }

    fn summary(&self, source: &str, folder: &str) -> String {
        if self.added == self.points {
            let points = text::count(self.points, "point");
            format!("{points} of {source} written to {folder}")
        } else {
            let points = text::count(self.added, "point");
            format!("{points} of {source} added to {folder}")
        }
    }

    fn say_how_to_show(&self, logdir: &Path) {
        if self.changed_trials > 0 {
            let trials = text::count(self.changed_trials, "trial");
            notices(&[format!(
                "the hyperparameters of {trials} have changed; a running TensorBoard shows the new ones only after its restart"
            )]);
        }
        if !is_json() {
            let logdir = text::quoted(&logdir.to_string_lossy());
            note(&format!("show them with: tensorboard --logdir {logdir}"));
        }
    }
}

/// The columns of TensorBoard's table of hyperparameters that say where a trial stands. Its own
/// columns have the last value of each curve. Empty until a search has ended.
fn standing(sweep: &SweepDocument, row: &TrialRow) -> Standing {
    if sweep.state.is_open() || sweep.trials.len() < 2 {
        return Standing::new();
    }

    let mut all = vec![
        ("place".to_owned(), json!(row.place)),
        ("value".to_owned(), json!(row.value)),
        ("excluded".to_owned(), json!(row.excluded)),
        (
            "confirmed_mean".to_owned(),
            json!(row.confirmed.map(|one| one.mean)),
        ),
    ];
    if let Some(best) = sweep.best.as_ref().filter(|best| best.trial == row.trial) {
        all.extend(
            best.test
                .iter()
                .map(|(name, value)| (name.clone(), json!(value))),
        );
        all.extend(
            (!best.caveats.is_empty())
                .then(|| ("caveats".to_owned(), json!(best.caveats.join("; ")))),
        );
    }
    let known = all.into_iter().filter(|(_, value)| !value.is_null());
    known
        .map(|(name, value)| (format!("bonfire.{name}"), value))
        .collect()
}

/// Each trial has its own folder, which TensorBoard shows as a run.
fn folder_of(logdir: &Path, trial: &str) -> PathBuf {
    logdir.join(run_id(trial))
}

fn cannot_write(folder: &Path, error: &std::io::Error) -> Error {
    Error::failed(format!("cannot write to {}: {error}", folder.display()))
}

fn scalar(point: &MetricPoint) -> Scalar {
    let seconds = point.time.as_deref().and_then(documents::seconds);
    Scalar {
        step: point.step,
        value: point.value.map_or(f32::NAN, |value| value as f32),
        seconds: seconds.unwrap_or(0.0),
    }
}
