//! `init`: creates a spec for a command, a sweep of W&B, a table or a folder of images, or an
//! example that is included in the binary.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::Path;

use bonfire_client::Error;
use bonfire_client::sweep::{findings, job};
use bonfire_data::{ImportOptions, image_sets, peek, survey};
use bonfire_domain::draft::{DataTable, Draft, DraftError, draft};
use bonfire_domain::spec::check;
use bonfire_draft::init::{Page, of_command, of_wandb};
use bonfire_sources::parse_types;
use serde_json::json;

use crate::args::{Example, Init, SpecArgs};
use crate::connect::signals::{Signals, stop_token};
use crate::output::errors::Outcome;
use crate::output::{REPORTER, notices, print_result};

const DIGITS: &str = include_str!("init/digits.yaml");
const DIGITS_DATA: &[u8] = include_bytes!("init/digits.parquet");

/// Writes a spec into the working directory.
///
/// # Errors
/// The table cannot be read or has nothing to learn, or the file exists.
pub async fn init(args: &Init) -> Outcome {
    // `bonfire init -- iris.csv` names a table.
    let (file, words) = match &args.command[..] {
        [word] if job::names_spec(word) || Path::new(word).is_dir() => (Some(word.into()), &[][..]),
        words => (args.file.clone(), words),
    };

    let (path, document, summary) = match (&file, args.example) {
        _ if !words.is_empty() => {
            let _signals = Signals::watch()?;
            return write(of_command(words, args.time_limit, REPORTER, stop_token()).await?);
        }
        (Some(file), _)
            if file
                .extension()
                .is_some_and(|end| end == "yaml" || end == "yml") =>
        {
            let text = super::spec::read_text(&SpecArgs::of(file))?;
            return write(of_wandb(file, &text)?);
        }
        (Some(file), _) => {
            let options = ImportOptions {
                reading: args.reading.reading(),
                types: parse_types(&args.types)?,
                needs_images: true,
                refuses_impossible_dates: true,
                ..ImportOptions::default()
            };
            for_table(file, args.label.as_deref(), options)?
        }
        (None, Some(Example::Digits) | None) => {
            let path = "digits.yaml".to_owned();
            let data = "digits.parquet";
            create(data, DIGITS_DATA)?;
            // If the spec cannot be written, the data is useless and is deleted.
            create(&path, digits().as_bytes()).inspect_err(|_| _ = std::fs::remove_file(data))?;
            let document = json!({ "spec": path, "data": data });
            (
                path,
                document,
                "a search for a classifier of handwritten digits".to_owned(),
            )
        }
    };

    print_result(&document, || {
        format!("wrote {path}: {summary}\nstart it with: bonfire run {path}")
    })
}

/// Writes `tune.yaml`, or else the first free one of `tune-2.yaml` and so on.
fn write(mut page: Page) -> Outcome {
    page.check();
    let mut paths = std::iter::once("tune.yaml".to_owned())
        .chain((2..u32::MAX).map(|number| format!("tune-{number}.yaml")));
    let path = paths
        .find(|path| Path::new(path).symlink_metadata().is_err())
        .unwrap_or_default();
    create(&path, page.text.as_bytes())?;

    print_result(&json!({ "spec": path, "todo": page.todo }), || {
        let todo = if page.todo.is_empty() {
            ""
        } else {
            ", and see to the lines with OPEN"
        };
        format!(
            "{}\nwrote {path}: check its guesses{todo}\ntest it with:  bonfire validate {path} --rehearse\nstart it with: bonfire run {path}",
            page.text
        )
    })
}

/// The main example, without its data.
fn digits() -> String {
    DIGITS
        .replace("configs/digits.yaml", "digits.yaml")
        .replace("./data/digits.csv", "./digits.parquet")
}

fn for_table(
    file: &Path,
    label: Option<&str>,
    mut options: ImportOptions,
) -> Result<(String, serde_json::Value, String), Error> {
    let name_of = |path: &Path| {
        let name = path.to_str().map(str::to_owned);
        name.ok_or_else(|| Error::invalid("a spec can only contain paths in UTF-8"))
    };
    let title = file
        .file_name()
        .and_then(|name| name.to_str())
        .map_or("", |name| name.split('.').next().unwrap_or(name));
    let (source, valid, mut found) = match image_sets(file) {
        Some(sets) => (sets.training, sets.validation, sets.notices),
        None => (file.to_owned(), None, Vec::new()),
    };

    let mut peeked = peek(&source, &options)?;
    if source.is_file() && peeked.columns.iter().any(|c| c.has_encoded_images()) {
        // Further columns may name image files.
        options.embedded = peeked.columns.iter().map(|c| c.name.clone()).collect();
        peeked = peek(&source, &options)?;
    }

    let (peeked, rows) = survey(&source, &options, peeked)?;
    found.extend(peeked.notices.iter().cloned());
    if let Some(valid) = &valid {
        found.extend(peek(valid, &options)?.notices);
    }

    let valid = valid.as_deref().map(name_of).transpose()?;
    let dataset = &name_of(&source)?;
    // Notes about the values of single columns follow when the spec is run.
    let of_file = found.iter().filter(|notice| notice.column.is_none());
    notices(&of_file.map(ToString::to_string).collect::<Vec<_>>());
    let written = &peeked.date_settings;
    options.reading.day_first = options.reading.day_first.or(written.day_first);
    options.reading.offsets.clone_from(&written.offsets);

    let table = DataTable {
        dataset,
        valid: valid.as_deref(),
        title,
        reading: &options.reading,
        types: &options.types,
        columns: &peeked.columns,
        rows,
        rows_expected: peeked.rows_expected,
    };

    let Draft {
        name,
        label,
        task,
        notes,
        text,
    } = draft(&table, label).map_err(|why| {
        let failure = Error::invalid(format!("{dataset}: {why}"));
        let names = peeked.columns.iter().map(|column| column.name.as_str());
        match label {
            _ if names.filter(|name| *name != "label").eq(["image", "file"]) => {
                failure.hint(format!(
                    "put at least two images of each class into a folder of its own, such as {}",
                    source.join("cat").display()
                ))
            }
            Some(_) => failure,
            None if matches!(why, DraftError::NoFeatures { .. }) => failure,
            None if peeked.columns.len() == 1 => failure,
            None => failure.hint("name the column to predict with --label COLUMN"),
        }
    })?;

    let path = format!("{name}.yaml");
    create(&path, text.as_bytes())?;
    notices(&notes);
    if let Ok(spec) = check(text.as_bytes(), &[]) {
        notices(&findings::of_sample(
            &spec,
            &peeked.columns,
            peeked.rows,
            &peeked.sample,
        ));
    }

    let summary = match &label {
        Some(label) => format!(
            "{} of {label}, from {dataset}",
            task.name().replace('_', " ")
        ),
        None => format!("a language model of {dataset}"),
    };

    let document = json!({ "spec": path, "label": label, "task": task.name() });
    Ok((path, document, summary))
}

/// Creates a new file. Fails if it exists.
fn create(path: &str, bytes: &[u8]) -> Result<(), Error> {
    let written = File::create_new(path).and_then(|mut file| {
        let written = file.write_all(bytes);
        written.inspect_err(|_| _ = std::fs::remove_file(path))
    });
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            Error::failed(format!("{path} already exists")).hint("rename or delete it first")
        }
        _ => Error::failed(format!("cannot write {path}: {error}")),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::validate::{Rows, complete, validate};

    use super::*;

    #[test]
    fn the_example_finds_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("digits.parquet");
        std::fs::write(&data, DIGITS_DATA).unwrap();
        let spec = check(digits().as_bytes(), &[]).unwrap();
        let path = spec.data.as_ref().unwrap().dataset.clone();
        assert_eq!(
            dir.path().join(path).canonicalize().unwrap(),
            data.canonicalize().unwrap()
        );
        let peeked = peek(&data, &ImportOptions::default()).unwrap();
        validate(
            &complete(&spec, &peeked.columns, peeked.rows),
            &peeked.columns,
            Rows::All(peeked.rows),
        )
        .unwrap();
        assert!(!digits().contains("configs/"));
    }

    #[test]
    fn a_label_is_only_asked_for_if_none_is_given() {
        let dir = tempfile::tempdir().unwrap();
        let table = dir.path().join("few.csv");
        std::fs::write(&table, "size,species\n1.5,a\n2.5,b\n").unwrap();
        let hint = |label| {
            for_table(&table, label, ImportOptions::default())
                .unwrap_err()
                .hint
        };
        assert!(hint(None).is_some());
        assert_eq!(hint(Some("species")), None);
    }
}
