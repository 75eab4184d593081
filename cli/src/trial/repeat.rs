//! `trial repeat`: runs a trial again, as a new sweep with one trial.

use bonfire_client::sweep::own;
use bonfire_client::{Error, documents, text};
use bonfire_domain::model::metric::measures_time_or_memory;
use bonfire_domain::view::{Provenance, SweepStatus};
use bonfire_proto::bodies::Submitted;
use http::Method;

use super::provenance::{self, Difference};
use crate::args::{Global, RepeatTrial};
use crate::connect::IfMissing;
use crate::output::errors::Outcome;
use crate::output::{note, warn};
use crate::sweep::foreground::{Foreground, Interrupt};
use crate::sweep::run;

/// Number of differences that a warning names.
const NAMED_MAX: usize = 3;

pub async fn repeat(global: &Global, args: &RepeatTrial) -> Outcome {
    Foreground::with(global, IfMissing::Fail, args.local, async |front| {
        own::check(&front.link.fleet, &args.trial).await?;
        let first = provenance::find(&front.link, &args.trial).await?;
        // Starting workers may pause other sweeps, so this comes first.
        if let Some(why) = first.no_repeat {
            return Err(Error::invalid(why));
        }
        let sweep = first.trial.split('/').next().unwrap_or_default();
        let spec = documents::spec(&front.link.fleet, sweep).await?;
        front.use_pools_of(sweep).await?;
        front.start_workers(None).await?;
        front.check_fit(&spec).await?;
        let path = format!("{}/repeat", documents::trial_path(&first.trial)?);
        let Submitted { sweep, notices } = front.link.api().call(Method::POST, &path).await?;
        let trial = format!("{sweep}/0");
        note(&format!("{trial} repeats {}", first.trial));
        notices.warnings.iter().for_each(|text| warn(text));
        if spec.program.is_some() {
            front.show_log(trial.clone());
        }
        let ending = front.follow(&sweep, Some(1), Interrupt::Pause).await?;
        let flags = front.link.flags();
        let exit = run::report(
            front,
            &ending,
            &format!("bonfire sweep resume {sweep}{flags}"),
        )
        .await;
        if matches!(
            ending.document.state,
            SweepStatus::Completed | SweepStatus::Failed
        ) {
            compare(&first, &provenance::read(&front.link, &trial).await?, flags);
        }
        Ok(exit)
    })
    .await
}

/// Says whether the results are the same. Packages are those of the worker, so they may have
/// changed.
fn compare(first: &Provenance, second: &Provenance, flags: &str) {
    let old = &first.trial;
    let new = &second.trial;
    let mut all = provenance::differences(first, second);
    // The last points of the repeat may still be on their way.
    all.retain(|one| {
        one.first.is_some()
            && one.second.is_some()
            && !measures_time_or_memory(one.name.trim_start_matches("last "))
    });

    for group in ["packages", "results"] {
        let describe = |one: &Difference| {
            Some(format!(
                "{} {} instead of {}",
                one.name,
                one.second.as_ref()?,
                one.first.as_ref()?
            ))
        };

        let named: Vec<_> = all
            .iter()
            .filter(|one| one.group == group)
            .filter_map(describe)
            .take(NAMED_MAX)
            .collect();
        if !named.is_empty() {
            warn(&format!(
                "the repeat has other {group}, such as {}: see bonfire trial diff {old} {new}{flags}",
                text::visible(&named.join(", "))
            ));
        } else if group == "results"
            && !first.results.is_empty()
            && first.results.keys().eq(second.results.keys())
        {
            note(&format!("{new} has the same results as {old}"));
        }
    }
}
