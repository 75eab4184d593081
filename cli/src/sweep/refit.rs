//! `trial refit`: trains a trial again on all rows, as a new sweep with one trial.

use std::path::Path;

use bonfire_client::sweep::submit::{Submission, submit};
use bonfire_client::sweep::{origin, own};
use bonfire_client::{Client, Error, REFIT_OF, documents, text};
use bonfire_domain::Digest;
use bonfire_domain::admission::Notices;
use bonfire_domain::spec::{
    ModelSpec, Notify, Period, Spec, SplitBy, TrainingStage, TrialValue, is_hidden_address,
    value_from_json,
};
use bonfire_domain::view::{CheckpointDocument, TrialDocument};
use bonfire_serving::model::weights::prepared;

use crate::args::{Global, RefitTrial};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::{note, notices};
use crate::sweep::foreground::{Foreground, Interrupt};
use crate::sweep::learning_rate::steps_per_epoch;
use crate::sweep::run;

const SUFFIX: &str = "-refit";
/// Maximum length of a spec's name.
const NAME_MAX: usize = 64;
/// When the learning rates of their rounds add up to this, trees have learnt 98 % of a level.
const LEVEL_RATE_SUM: f64 = 4.0;

/// # Errors
/// The trial has no built-in or custom model, no best checkpoint, or has used all rows already; or
/// the fleet's refusal.
pub async fn refit(global: &Global, args: &RefitTrial) -> Outcome {
    Foreground::with(global, IfMissing::Fail, args.local, async |front| {
        let fleet = &front.link.fleet;
        own::check(fleet, &args.trial).await?;
        let best = documents::checkpoint(fleet, &args.trial, !args.trial.contains('@')).await?;
        let trial = documents::trial(fleet, &best.trial).await?;
        let spec = spec_of(&trial.at_step(best.step))?;
        if best.step == 0 {
            let text = format!("{} was best before its first step, so a refit has nothing to train", best.trial);
            return Err(Error::invalid(text).hint("use it as it is, or train it with a lower learning rate"));
        }
        // No number of epochs suits all networks.
        if follows_time(&spec) && !spec.model.is_trees() && 2 * best.epoch < u64::from(spec.train.epochs) {
            notices(&[format!(
                "{} was best after only {}. If the label's level changed within the validation rows, that is too few to learn it: use trees, or run the spec with data.split: {{ by: none }} and more epochs",
                best.trial,
                text::count(best.epoch, "epoch")
            )]);
        }
        let submission = Submission {
            spec: with_stages(&front.link, &trial, &best).await?,
            dataset: trial.dataset.as_deref().and_then(Digest::parse),
            valid: None,
            origin: origin::of(Path::new(".")),
            notices: Notices::default(),
            findings: Vec::new(),
        };
        if u64::from(submission.spec.train.epochs) > best.epoch.max(1) {
            notices(&[format!(
                "{} was best after {}, which is too few to learn the level of the newest rows, so the new trial trains longer",
                best.trial,
                text::count(best.epoch, "round")
            )]);
        }
        if let Some((sweep, _)) = best.trial.rsplit_once('/') {
            front.use_pools_of(sweep).await?;
        }
        front.start_workers(None).await?;
        front.check_fit(&submission.spec).await?;
        let name = submit(&front.link.fleet, &submission).await?;
        note(&format!(
            "{name} trains {} again on all rows, for {}. No rows are left to measure it, so its value is the training loss",
            best.trial,
            text::count(submission.spec.train.epochs.into(), "epoch")
        ));
        let ending = front.follow(&name, Some(1), Interrupt::Pause).await?;
        let resume = format!("bonfire sweep resume {name}{}", front.link.flags());
        Ok(run::report(front, &ending, &resume).await)
    })
    .await
}

/// The spec of a trial that can be trained again on all rows.
fn spec_of(trial: &TrialDocument) -> Result<Spec, Error> {
    let name = &trial.row.trial;
    let unsupported = || {
        Error::invalid(format!(
            "{name} does not train a built-in or custom model to predict a label, so it cannot be refitted"
        ))
    };
    let outline = trial.outline();
    if outline.is_program || outline.label.is_none() {
        return Err(unsupported());
    }
    let spec = documents::trial_spec(&trial.spec, name)?;
    if spec.has_validation() {
        Ok(spec)
    } else {
        Err(Error::invalid(format!(
            "{name} was already trained on all rows"
        )))
    }
}

/// [`on_all_rows`] with the stages through which the trial has come to its best checkpoint. Each
/// begins after as many epochs as it did then.
async fn with_stages(
    client: &Client,
    trial: &TrialDocument,
    best: &CheckpointDocument,
) -> Result<Spec, Error> {
    let first = spec_of(&trial.at_step(1))?;
    let mut spec = on_all_rows(first.clone(), &best.trial, best.epoch);
    spec.continuation.stages.clear();
    let stages: Vec<_> = trial
        .stages
        .iter()
        .filter(|stage| stage.from_step < best.step)
        .collect();
    if stages.len() < 2 {
        return Ok(spec);
    }

    let name = &best.trial;
    let rows = prepared(client, trial).await?.ok_or_else(|| {
        let text = format!(
            "the prepared rows of {name} are deleted, so its stages cannot be measured in epochs"
        );
        Error::failed(text).hint(format!("bonfire trial repeat {name} prepares them again"))
    })?;
    let all_rows = rows.train.rows + rows.valid.rows + rows.test.map_or(0, |test| test.rows);
    let old_steps = steps_per_epoch(&first, rows.train.rows);
    let new_steps = steps_per_epoch(&spec, all_rows);
    for stage in stages {
        let parameters = stage.parameters.iter();
        let parameters =
            parameters.filter_map(|(name, value)| Some((name.clone(), value_from_json(value)?)));
        spec.continuation.stages.push(TrainingStage {
            from_step: stage.from_step * new_steps / old_steps,
            epochs: stage.epochs.unwrap_or(first.train.epochs),
            parameters: parameters.collect(),
        });
    }
    // Each stage ends with an evaluation, but only the last one has the whole training.
    spec.objective.value = Some(TrialValue::Last);
    if let Some(last) = spec.continuation.stages.last_mut() {
        // The best checkpoint may be in the middle of the stage's first epoch.
        spec.train.epochs = spec
            .train
            .epochs
            .max((last.from_step / new_steps + 1) as u32);
        last.epochs = spec.train.epochs;
    }
    Ok(spec)
}

/// The spec that trains `trial` again on all rows, up to the epoch of its best checkpoint or
/// [`rounds_to_follow_time`].
pub fn on_all_rows(mut spec: Spec, trial: &str, epoch: u64) -> Spec {
    let epoch = epoch.max(rounds_to_follow_time(&spec).unwrap_or(0));
    // A tree without the time would take the month for it, and predict old levels for later months.
    if let (true, ModelSpec::Trees(trees)) = (follows_time(&spec), &mut spec.model) {
        trees.column_share = 1.0;
    }
    spec.remove_split();
    spec.train.seeds = None;
    spec.name.truncate(NAME_MAX - SUFFIX.len());
    spec.name.push_str(SUFFIX);
    // A checkpoint within the first epoch has completed none.
    spec.train.epochs = u32::try_from(epoch).unwrap_or(u32::MAX).max(1);
    // Only the last checkpoint gets a value, so it is the best one.
    spec.train.evaluate = Period::Never;
    let tracking = &mut spec.tracking;
    tracking.tags.insert(REFIT_OF.to_owned(), trial.to_owned());
    // Documents do not show a secret address.
    if is_hidden_address(&tracking.notify.url) {
        tracking.notify = Notify::default();
    }
    spec
}

/// The rounds that trees need at least if the time of their split is a feature. If the label's
/// level changes within the validation rows, the best round there is an early one, at which the
/// trees have learnt little of any level.
fn rounds_to_follow_time(spec: &Spec) -> Option<u64> {
    let ModelSpec::Trees(trees) = &spec.model else {
        return None;
    };
    let rounds = (LEVEL_RATE_SUM / trees.learning_rate).ceil() as u64;
    follows_time(spec).then(|| rounds.min(spec.train.epochs.into()))
}

/// Whether the rows are split by a time that is also a feature.
fn follows_time(spec: &Spec) -> bool {
    spec.data.as_ref().is_some_and(|data| {
        let time = data.split.column.as_ref();
        data.split.by == SplitBy::Time && time.is_some_and(|time| data.features.contains(time))
    })
}

/// What a user can do next with the best trial of a sweep, as descriptions and commands.
pub async fn next_commands(link: &Link, name: &str) -> Vec<(&'static str, String)> {
    let flags = link.flags();
    let Ok(trial) = documents::trial(&link.fleet, name).await else {
        return Vec::new();
    };
    let Ok(spec) = spec_of(&trial) else {
        let outline = trial.outline();
        let is_refit = outline.trains_on_all_rows;
        let model = outline.name.unwrap_or("model").trim_end_matches(SUFFIX);
        let register = format!("bonfire model register {name} {model}{flags}");
        return is_refit
            .then_some(("register the model", register))
            .into_iter()
            .collect::<Vec<_>>();
    };
    let mut commands = Vec::new();
    if spec
        .data
        .is_some_and(|data| data.image.is_none() && data.text.is_none())
    {
        commands.push((
            "see which columns matter",
            format!("bonfire explain {name}{flags}"),
        ));
    }
    commands.push((
        "train the best on all rows",
        format!("bonfire trial refit {name}{flags}"),
    ));
    commands
}
