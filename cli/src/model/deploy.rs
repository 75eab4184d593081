//! `deploy` and `rollout`: the gradual rollout of a model version.

use std::time::Duration;

use bonfire_client::api::Api;
use bonfire_client::{Error, ErrorKind, text};
use bonfire_proto::bodies::{
    Check, CheckKind, FailedRequest, Rollout, RolloutChange, RolloutDocument, RolloutState,
};
use bonfire_serving::model::rollout::{change, find};
use bonfire_serving::model::{find_version, registered};

use super::registry;
use crate::args::{Deploy, Global, RolloutCommand};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{note, print_result};

/// What the coordinator reports if it cannot estimate how many requests are needed.
const UNKNOWN: u64 = u32::MAX as u64;

pub async fn deploy(global: &Global, args: &Deploy, prepare: impl super::Prepare) -> Outcome {
    let parts = args
        .model
        .split_once('@')
        .and_then(|(model, version)| Some((model, version.parse::<i64>().ok()?)));
    let Some((model, version)) = parts else {
        return Err(Error::invalid(format!(
            "{} is not NAME@VERSION, for example digits@7",
            args.model
        )));
    };
    let link = Link::open(global, IfMissing::Fail).await?;
    prepare(&link, model, &version.to_string(), &args.alias).await?;
    let rollout = start_rollout(&link.api(), model, version, args).await?;
    print_result(&rollout, || describe(&rollout))?;
    note(&format!(
        "show its progress with: bonfire rollout status {model}{}",
        link.flags()
    ));
    Ok(Exit::Done)
}

/// Starts a rollout.
///
/// # Errors
/// The version cannot be served, or there is another rollout.
async fn start_rollout(
    api: &Api,
    model: &str,
    version: i64,
    args: &Deploy,
) -> Result<RolloutDocument, Error> {
    // A version that cannot be served is refused before it gets requests.
    let trained = registered(api, &format!("{model}@{version}")).await?;
    trained.check_servable()?;
    let alias = &args.alias;
    let replaced = find_version(api, model, alias).await;
    replaced.map_err(|failure| match failure.kind {
        ErrorKind::NotFound => failure.hint(format!(
            "create the alias first: bonfire model alias {model}@{version} {alias}"
        )),
        _ => failure,
    })?;
    let milliseconds = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let start = RolloutChange::Start {
        alias: alias.clone(),
        version,
        steps: args.canary.clone(),
        shadow: args.shadow,
        differ: f64::from(args.differ) / 100.0,
        step_time: args.step_time.map(milliseconds),
    };
    change(api, model, &start).await
}

pub async fn control_rollout(global: &Global, command: &RolloutCommand) -> Outcome {
    let (model, action) = match command {
        RolloutCommand::Status { model } => (model, None),
        RolloutCommand::Pause { model } => (model, Some("pause")),
        RolloutCommand::Resume { model } => (model, Some("resume")),
        RolloutCommand::Promote { model } => (model, Some("promote")),
        RolloutCommand::Abort { model } => (model, Some("abort")),
    };
    let link = Link::open(global, IfMissing::Fail).await?;
    let rollout = match action {
        None => find(&link.api(), model).await?,
        Some(action) => change(&link.api(), model, &RolloutChange::Act(action.to_owned())).await?,
    };
    print_result(&rollout, || describe(&rollout))
}

/// How many requests clients must send until enough are compared.
///
/// - `share`: the percentage of requests that are compared.
fn requests_needed(compared: u64, share: u8) -> String {
    match compared {
        UNKNOWN.. => "many".to_owned(),
        _ => format!("about {}", (compared * 100).div_ceil(share.max(1).into())),
    }
}

/// Says whether one of the `checks` of a rollout is proven.
fn describe_check(check: &Check) -> String {
    let limit = check.limit * 100.0;
    let what = match check.kind {
        CheckKind::Errors => "requests fail only with the new version",
        CheckKind::Time => "requests take more than twice as long",
        CheckKind::Predictions => "predictions differ",
    };
    let not = if check.proven { "" } else { "not " };
    format!("{not}proven: less than {limit:.0} % of the {what}")
}

/// Says when the current step ends by its time. `None` if it does not.
fn describe_step_time(document: &RolloutDocument) -> Option<String> {
    document.rollout.step_time_ms?;
    let text = if document.extended {
        "the time of this step is over, but it goes on: so far, too many requests fail or too many predictions differ".to_owned()
    } else if let Some(end) = document.rollout.step_ends_ms {
        let end = registry::time(end);
        format!("without a decision, this step ends at {end}, if a server runs then")
    } else if document.report_due {
        "the time of this step starts when a server runs the new version".to_owned()
    } else {
        return None;
    };
    Some(text)
}

fn describe(document: &RolloutDocument) -> String {
    let RolloutDocument { rollout, share, .. } = document;
    let Rollout {
        model,
        alias,
        version,
        old_version,
        state,
        all,
        ..
    } = rollout;
    let is_running = *state == RolloutState::Running;
    let requests = match state {
        RolloutState::Running if rollout.shadow => format!(
            ", compared on {share} % of the requests; clients get the predictions of version {old_version}"
        ),
        RolloutState::Running => format!(", {share} % of the requests"),
        _ => String::new(),
    };
    let mut lines = vec![format!(
        "{model}: version {version} instead of {old_version} as {alias}: {}{requests}",
        state.name()
    )];
    if all.requests > 0 {
        let compared = text::count(all.requests, "request");
        lines.push(format!(
    "{compared} compared: failed {} (old version {}), slower {} ({}), different predictions {}",
    all.new_failed, all.old_failed, all.new_slower, all.old_slower, all.differed
));
    }
    // The reason of a rollback already has the example.
    if let Some(FailedRequest { error, row }) = &all.example
        && *state != RolloutState::RolledBack
    {
        lines.push(format!(
            "last error of the new version: {error}. Example row: {row}"
        ));
    }
    if *state == RolloutState::Promoted || (is_running && all.requests > 0) {
        lines.extend(document.checks.iter().map(describe_check));
    }
    if is_running {
        lines.push(match rollout.requests_needed {
            0 if all.requests == 0 => "nothing to compare yet: no requests".to_owned(),
            0 => format!(
                "the new version is no worse; switch to it with: bonfire rollout promote {model}"
            ),
            compared => {
                let requests = requests_needed(compared, *share);
                format!("{requests} more requests are needed to decide")
            }
        });
        lines.extend(describe_step_time(document));
    }
    for event in &rollout.events {
        let time = registry::time(event.time);
        let by = match event.by.as_str() {
            "" => String::new(),
            by => format!(" ({by})"),
        };
        lines.push(format!("{time}  {}{by}", event.what));
    }
    // Errors and examples contain what clients have sent.
    let lines: Vec<String> = lines.iter().map(|line| text::visible(line)).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_share_of_the_requests_is_compared() {
        assert_eq!(requests_needed(50, 10), "about 500");
        assert_eq!(requests_needed(u32::MAX.into(), 10), "many");
    }
}
