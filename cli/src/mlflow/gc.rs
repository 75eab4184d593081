//! `gc`: permanently removes deleted runs, logged models and experiments, and what deleted sweeps
//! have left.

use bonfire_client::text;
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
    let backups = args.backups;
    let path = format!("/v1/gc?older_than_seconds={seconds}&dry_run={dry_run}&backups={backups}");
    let found: Removed = link.api().call(Method::POST, &path).await?;
    print_result(&found, || summary(&found, dry_run))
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
