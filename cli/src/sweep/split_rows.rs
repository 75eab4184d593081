//! `sweep export --rows`: writes the rows on which a sweep is trained, validated or tested.

use bonfire_client::dataset::{copies, files};
use bonfire_client::{Error, documents, text};
use bonfire_data::{RowPart, TableWriter};
use bonfire_domain::dataset::parse_version;
use bonfire_domain::spec::{Separate, Task};
use serde_json::json;

use crate::args::{ExportSweep, Global, SplitPart};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::formulas::Formulas;
use crate::output::{notices, print_result};

pub(super) async fn export(
    global: &Global,
    selector: &str,
    part: SplitPart,
    args: &ExportSweep,
) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let name = documents::find_sweep(&link.fleet, selector).await?.sweep;
    let spec = documents::spec(&link.fleet, &name).await?;
    let refuse = |why: &str| Err(Error::invalid(format!("{name} {why}")));
    let (Some(data), None) = (&spec.data, &spec.program) else {
        return refuse("trains no built-in model, so bonfire does not split its rows");
    };
    let (wanted, separate) = match part {
        SplitPart::Train => (RowPart::Train, None),
        SplitPart::Valid => (RowPart::Valid, data.valid.as_deref()),
        SplitPart::Test => (RowPart::Test, data.test.as_deref()),
    };

    let dataset = match separate.and_then(parse_version) {
        Some(version) => documents::manifest(&link.fleet, version).await?,
        None if !spec.has_validation() => {
            return refuse("has no split: bonfire dataset export writes its rows");
        }
        None if spec.task == Some(Task::LanguageModel) => {
            return refuse("splits its tokens or bytes, and not its rows");
        }
        None if part == SplitPart::Test && data.split.test == 0.0 => {
            return refuse("has no test rows");
        }
        None => {
            let (dataset, version) = data.dataset.rsplit_once('@').unzip();
            documents::version_manifest(&link.fleet, dataset.unwrap_or(&data.dataset), version)
                .await?
        }
    };
    let writer = TableWriter::create(args.file())?;
    let (folder, _lock) = link.scratch()?;
    let parts = if separate.is_some() {
        files::fetch(&link, &dataset, folder.path()).await?;
        vec![wanted; dataset.rows as usize]
    } else {
        copies::fingerprints(&link, &spec, &dataset, Separate::default(), folder.path())
            .await?
            .parts
    };
    // Writing takes a while, in which other commands can use the data directory.
    drop(link);

    // These rows are for other programs, so their texts stay as they are.
    let mut formulas = Formulas::of_file(Some(args.file()), false);
    let mut first = 0;
    files::export_rows(&dataset, folder.path(), writer, |block| {
        let rows = block.first().map_or(0, |(_, cells)| cells.len());
        for (_, cells) in block.iter_mut() {
            let mut parts = parts[first..].iter();
            cells.retain(|_| parts.next() == Some(&wanted));
        }
        first += rows;
        formulas.check(block);
    })?;

    notices(formulas.found().as_slice());
    if data.split.folds > 0 && part != SplitPart::Test {
        notices(&[format!(
            "these are the rows of the first of {} folds",
            data.split.folds
        )]);
    }
    let rows = parts.iter().filter(|part| **part == wanted).count() as u64;
    let file = args.file().display().to_string();
    print_result(
        &json!({ "sweep": name, "file": file, "rows": rows }),
        || format!("{} of {name} written to {file}", text::count(rows, "row")),
    )
}
