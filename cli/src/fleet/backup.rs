//! `coordinator backup`: a data directory as a single file, also while the coordinator is running.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bonfire_client::{Error, scratch, text};
use bonfire_coordinator::{Created, Gaps, create_backup, store_of};
use serde_json::{Value, json};

use crate::args::Global;
use crate::connect::local::check_not_elsewhere;
use crate::output::errors::Outcome;
use crate::output::{note, print_result, warn};

/// Steps that take longer are shown.
const SLOW_STEP: Duration = Duration::from_secs(3);

pub async fn backup(global: &Global, file: &Path) -> Outcome {
    let data = global.data_dir();
    if !data.join("format").exists() {
        let failure = Error::not_found(format!("no fleet was ever started in {}", data.display()));
        return Err(failure.hint("run this on the coordinator's machine, with its --data DIR"));
    }

    // Neither the lock that holds back deletions nor the shared memory of SQLite reaches another
    // machine.
    check_not_elsewhere(&data)?;
    let failed = |e: io::Error| {
        Error::failed(format!(
            "cannot copy {} to {}: {e}",
            data.display(),
            file.display()
        ))
    };

    if global.data.is_none() && !global.addresses().is_empty() {
        warn(&format!(
            "this is a backup of {}, and not of the fleet at {}",
            data.display(),
            global.addresses().join(",")
        ));
    }

    let (scratch, _lock) = scratch::create(&data.join("imports"))?;
    let Created {
        file,
        gaps,
        is_unannounced,
        store_problem,
        in_place,
    } = create_backup(&data, scratch.path(), file, show_slow_steps())
        .await
        .map_err(failed)?;
    let bytes = fs::metadata(&file).map_err(failed)?.len();

    if is_unannounced {
        warn(
            "the other coordinators may delete files of this backup from the store until this one runs in the current version and reaches the store",
        );
    }

    if let Some(problem) = store_problem {
        warn(&format!(
            "lost files in the store would not be noticed: {problem}"
        ));
    }

    let file = file.display().to_string();
    let store = store_of(&data);
    let rest = store.as_ref().map_or_else(String::new, |store| {
        format!("; datasets, checkpoints and logged files are not in it, they stay in {store}")
    });
    let document = json!({ "file": file, "bytes": bytes, "store": store, "in_place": in_place });

    let places = in_place.iter().map(|source| {
        format!(
            "\nit lacks the files that are read in place from {}",
            text::visible(source)
        )
    });
    let rest = rest + &places.into_iter().collect::<String>();
    let line = format!("{file} is written: {}{rest}", text::bytes(bytes));
    let hint = "keep the last whole backup; if only this one of several coordinators lacks something, make the backup on another";
    print_with_gaps(document, line, &gaps).map_err(|e| e.context(file).hint(hint))
}

/// Returns a function that takes each step as it begins. Steps block their thread, so another one
/// watches the time.
fn show_slow_steps() -> impl Fn(&'static str) {
    let (sender, steps) = mpsc::channel::<&'static str>();
    std::thread::spawn(move || {
        let mut current = None;
        loop {
            match steps.recv_timeout(SLOW_STEP) {
                Ok(step) => current = Some(step),
                Err(RecvTimeoutError::Timeout) => current.take().into_iter().for_each(note),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    });
    move |step: &'static str| sender.send(step).unwrap_or_default()
}

/// Prints the result of a backup or a restore.
///
/// # Errors
/// It lacks something.
pub(super) fn print_with_gaps(mut document: Value, line: String, gaps: &Gaps) -> Outcome {
    if let (Some(fields), Value::Object(more)) = (document.as_object_mut(), json!(gaps)) {
        fields.extend(more);
    }
    let printed = print_result(&document, || line);
    if gaps.lacks.is_empty() {
        printed
    } else {
        Err(Error::failed(format!(
            "it lacks\n  {}",
            gaps.lacks.join("\n  ")
        )))
    }
}
