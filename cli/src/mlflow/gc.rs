//! `gc`: permanently removes deleted runs, logged models and experiments, and what deleted sweeps
//! have left.

use bonfire_client::{Error, text};
use bonfire_proto::bodies::Removed;
use http::Method;

use crate::args::{Gc, Global};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::print_result;

pub async fn run(global: &Global, args: &Gc) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let seconds = args.older_than.unwrap_or_default().as_secs();
    let dry_run = args.dry_run;
    let backups = if args.backups { "&backups=true" } else { "" }; // earlier coordinators refuse it
    let path = format!("/v1/gc?older_than_seconds={seconds}&dry_run={dry_run}{backups}");
    let found: Removed = link
        .api()
        .call(Method::POST, &path)
        .await
        .map_err(explain)?;
    print_result(&found, || summary(&found, dry_run))
}

/// Explains the refusal of a coordinator of 0.1.0, which has no code.
fn explain(failure: Error) -> Error {
    if !failure.text.contains("unknown field `backups`") {
        return failure;
    }
    Error::new(failure.kind, "the coordinator is too old for --backups")
        .hint("upgrade it, or leave --backups out")
}

fn summary(found: &Removed, dry_run: bool) -> String {
    let garbage = &found.garbage;
    let mut summary = format!(
        "{} {}, {} and {}, with {} of files",
        if dry_run { "would remove" } else { "removed" },
        text::count(garbage.runs.len() as u64, "run"),
        text::count(garbage.models.len() as u64, "logged model"),
        text::count(garbage.experiments.len() as u64, "experiment"),
        text::bytes(garbage.bytes),
    );
    if !garbage.kept.is_empty() {
        let kept = garbage.kept.len();
        summary += &format!("\nkept {kept} that a registered model or a sweep still needs");
    }

    let verb = if dry_run { "would free" } else { "freed" };
    if found.prepared_bytes + found.report_bytes > 0 {
        let [rows, reports] = [found.prepared_bytes, found.report_bytes].map(text::bytes);
        summary += &format!(
            "\n{verb} {rows} of prepared rows and {reports} of logs and metrics of deleted sweeps"
        );
    }

    if let Some(worker) = found.older_worker.as_deref().map(text::visible) {
        summary += &format!("\nkept all prepared rows until the worker {worker} is upgraded");
    }

    let space = found.backups.unwrap_or_default();
    if space.freed_bytes > 0 {
        summary += &format!(
            "\n{verb} {} that only backups needed",
            text::bytes(space.freed_bytes)
        );
    }

    if space.bytes > 0 {
        let bytes = text::bytes(space.bytes);
        let backups = text::count(space.count as u64, "backup");
        summary +=
            &format!("\n{bytes} stay in the store for {backups}; bonfire gc --backups frees them");
    }

    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_that_does_not_know_backups_is_too_old() {
        let text = "Failed to deserialize query string: backups: unknown field `backups`, expected `older_than_seconds` or `dry_run`";
        assert!(explain(Error::invalid(text)).text.contains("too old"));
        let other = Error::unreachable("cannot reach the coordinator");
        assert_eq!(explain(other.clone()), other);
    }
}
