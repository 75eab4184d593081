//! `gc`: permanently removes deleted runs, logged models and experiments.

use http::Method;
use serde_json::Value;

use crate::args::{Gc, Global};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::{print_result, text};

pub async fn run(global: &Global, args: &Gc) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let seconds = args.older_than.unwrap_or_default().as_secs();
    let dry_run = args.dry_run;
    let backups = if args.backups { "&backups=true" } else { "" }; // earlier coordinators refuse it
    let path = format!("/v1/gc?older_than_seconds={seconds}&dry_run={dry_run}{backups}");
    let found: Value = link.api().json(Method::POST, &path, Value::Null).await?;
    print_result(&found, || summary(&found, dry_run))
}

fn summary(found: &Value, dry_run: bool) -> String {
    let count = |field: &str| found[field].as_array().map_or(0, Vec::len) as u64;
    let mut summary = format!(
        "{} {}, {} and {}, with {} of files",
        if dry_run { "would remove" } else { "removed" },
        text::count(count("runs"), "run"),
        text::count(count("models"), "logged model"),
        text::count(count("experiments"), "experiment"),
        text::bytes(found["bytes"].as_u64().unwrap_or(0)),
    );
    if count("kept") > 0 {
        let kept = count("kept");
        summary += &format!("\nkept {kept} that a registered model or a sweep still needs");
    }
    let number = |field: &str| found["backups"][field].as_u64().unwrap_or(0);
    if number("freed_bytes") > 0 {
        let verb = if dry_run { "would free" } else { "freed" };
        summary += &format!(
            "\n{verb} {} that only backups needed",
            text::bytes(number("freed_bytes"))
        );
    }
    if number("bytes") > 0 {
        let (bytes, backups) = (
            text::bytes(number("bytes")),
            text::count(number("count"), "backup"),
        );
        summary +=
            &format!("\n{bytes} stay in the store for {backups}; bonfire gc --backups frees them");
    }
    summary
}
