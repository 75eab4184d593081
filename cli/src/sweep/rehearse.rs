//! `validate --rehearse`: runs a trial in a temporary fleet, kills its worker after a checkpoint,
//! continues on a new worker, and compares that trial with an undisturbed one.

mod stage;

use std::time::Duration;

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, text};
use bonfire_domain::search::SchedulerKind;
use bonfire_domain::spec::Spec;
use bonfire_draft::rehearsal::evidence;
use bonfire_draft::rehearsal::verdict::judge;
use bonfire_draft::{ABSOLUTE_PATHS, Scratch};
use serde_json::json;

use self::stage::Stage;
use super::spec;
use crate::args::Global;
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{REPORTER, print_result, warn, warn_always};

/// See `bonfire_rehearsal.py`.
const MARK: &str = "BONFIRE_REHEARSAL";

/// `limit`: for each start.
pub async fn rehearse(global: &Global, mut file: SpecFile, limit: Duration) -> Outcome {
    if file.spec.runs_in_place() {
        return Err(Error::invalid("a rehearsal always runs in a copy")
            .hint("add --set workdir=shared, and replace {trial} by a name"));
    }

    let mut signals = Signals::watch()?;
    spec::warn(&file);
    warn_always(ABSOLUTE_PATHS);
    let scratch = Scratch::new(MARK, REPORTER)?;
    reduce(&mut file.spec, &scratch);
    let data = Some(scratch.path.join("fleet"));

    let own = Global {
        coordinator: Vec::new(),
        token: None,
        token_file: None,
        data,
        is_from_environment: false,
        only_reads: false,
        ..global.clone()
    };
    let link = Link::open(&own, IfMissing::Create).await?;
    let play = async {
        let submission = spec::prepare(&link, &file).await?;
        Stage::new(&link, &scratch, &submission, limit)?
            .play()
            .await
    };

    let (starts, warnings) = tokio::select! {
        played = play => played?,
        () = signals.next() => return Err(Error::failed("interrupted")),
    };
    warnings.iter().for_each(|warning| warn(&warning.text));
    let doubts = [
        evidence::doubtful_objective(&file.spec, &starts.first),
        starts
            .other
            .as_ref()
            .and_then(|other| evidence::unseen_effects(&starts.first, other)),
    ];
    doubts.iter().flatten().for_each(|doubt| warn(doubt));

    let checks = judge(&file.spec, &starts, &warnings);
    for check in checks.iter().filter(|check| check.is_open) {
        warn(&format!(
            "it is not shown that {}: {}",
            check.title,
            text::visible(&check.seen)
        ));
    }
    let passed = checks.iter().all(|check| check.passed != Some(false));
    print_result(
        &json!({ "passed": passed, "checks": checks, "warnings": warnings }),
        || {
            let lines = checks.iter().map(|check| {
                let result = check
                    .passed
                    .map_or("skipped", |passed| if passed { "ok" } else { "FAILED" });
                let remedy = check
                    .remedy
                    .as_ref()
                    .map(|remedy| format!("         next: {remedy}\n"))
                    .unwrap_or_default();
                format!(
                    "{result:<9}{}: {}\n{remedy}",
                    check.title,
                    text::visible(&check.seen)
                )
            });
            format!(
                "{}{} has {} the rehearsal",
                lines.into_iter().collect::<String>(),
                file.path.display(),
                if passed { "passed" } else { "failed" }
            )
        },
    )?;
    Ok(Exit::done_if(passed))
}

/// Leaves one trial, which needs nothing of a real fleet and tells nobody.
fn reduce(spec: &mut Spec, scratch: &Scratch) {
    spec.train.seeds = None;
    if let Some(search) = &mut spec.search {
        search.limit.trials = Some(1);
        search.limit.parallel = Some(1);
        search.limit.time = None;
        search.scheduler = SchedulerKind::None;
        search.confirm = None;
        search.from = Vec::new();
    }
    if let Some(program) = &mut spec.program {
        program
            .env
            .insert(MARK.to_owned(), scratch.path.display().to_string());
        program
            .env
            .insert("WANDB_MODE".to_owned(), "offline".to_owned());
        program.env_names.retain(|name| name != "WANDB_MODE");
        program.reads_in_place = !program.data_files.is_empty();
    }
    spec.objective.stop_at = None;
    spec.tracking.notify = Default::default();
    spec.resources.labels = Default::default();
    spec.retry.attempts = 1;
    spec.retry.lost = spec.retry.lost.max(1);
    spec.checkpoint.keep_last = 4;
}
