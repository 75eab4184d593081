//! `evaluate` for a pretrained language model: how well it predicts the answers in a file, and how
//! well it did before its training.

use std::collections::BTreeMap;

use bonfire_client::{Error, text};
use bonfire_data::{ExampleReader, ImportOptions, TextRows};
use bonfire_domain::network::Decoder;
use bonfire_domain::scoring::Metric;
use bonfire_domain::spec::language_model::{COMPLETION, MESSAGES, answer_column};
use bonfire_domain::spec::{Spec, TextColumn};
use bonfire_engine::{Generator, Score};
use bonfire_serving::model::language::{LanguageModel, Texts};
use bonfire_serving::model::{TrainedModel, cannot_predict};
use serde_json::json;

use crate::args::Evaluate;
use crate::connect::Link;
use crate::output::errors::Outcome;
use crate::output::progress::Transfer;
use crate::output::{note, print_result, table};

/// The share of the rows whose answers the model writes token for token.
const EXACT: &str = "exact";

#[derive(Clone, Copy, Default)]
struct Totals {
    loss: f64,
    tokens: u64,
    rows: u64,
    exact_rows: u64,
}

pub(super) async fn evaluate(
    trained: &TrainedModel,
    spec: &Spec,
    decoder: &Decoder,
    link: Option<Link>,
    args: &Evaluate,
) -> Outcome {
    if args.html.is_some() || args.threshold.is_some() {
        return Err(Error::invalid(
            "--html and --threshold are not for language models",
        ));
    }
    let base = base(trained, spec, decoder, link).await?;
    let LanguageModel { generator, texts } = trained.language_model()?;
    let Texts::Tokens { format, .. } = &*texts else {
        return Err(trained.unusable("it has no tokenizer"));
    };

    let mut rows = TextRows::open(&args.file, &ImportOptions::of_spec(spec))?;
    let trained_text = spec.data.as_ref().and_then(|data| data.text.as_ref());
    let columns = rows.columns();
    let own = trained_text
        .map(|text| text.column.as_str())
        .filter(|own| columns.contains(own));
    let Some(column) = own.or(answer_column(&columns)).map(str::to_owned) else {
        let text = format!(
            "{} needs the column messages, the columns prompt and completion, or the column text",
            args.file.display()
        );
        return Err(Error::invalid(text));
    };
    // The context of the training decides only how plain text is divided.
    let is_plain = !matches!(column.as_str(), MESSAGES | COMPLETION);
    let context = match trained_text {
        Some(text) if is_plain => text.context,
        _ => decoder.positions,
    };
    let text = TextColumn { column, context };
    let reader = ExampleReader::new(format, &text, decoder, false);

    let generators: Vec<&Generator> = std::iter::once(&generator).chain(&base).collect();
    let mut totals = vec![Totals::default(); generators.len()];
    let mut transfer = Transfer::new("evaluating", "bytes");
    while let Some((block, _)) = rows.next(&text.column, &[], |cell, context| {
        reader.read(cell, context)
    })? {
        let examples: Vec<_> = block
            .iter()
            .flat_map(|(examples, _)| examples)
            .cloned()
            .collect();
        for (generator, totals) in generators.iter().zip(&mut totals) {
            let mut scores = generator
                .score(&examples)
                .map_err(cannot_predict)?
                .into_iter();
            for (of_row, _) in block.iter().filter(|(examples, _)| !examples.is_empty()) {
                totals.add_row(scores.by_ref().take(of_row.len()));
            }
        }
        let (done, total) = rows.bytes();
        transfer.update(done, Some(total));
    }
    drop(transfer);
    if totals[0].rows == 0 {
        return Err(Error::invalid(format!(
            "{} has only empty texts",
            args.file.display()
        )));
    }

    let metrics: Vec<_> = totals.iter().map(Totals::metrics).collect();
    let document = json!({ "model": trained.name, "version": trained.version, "rows": totals[0].rows, "metrics": metrics[0], "base": metrics.get(1) });
    print_result(&document, || {
        let row = |name: &'static str| {
            let values = metrics.iter().map(|metrics| text::number(metrics[name]));
            std::iter::once(name.to_owned()).chain(values).collect()
        };
        let names = [Metric::Loss.name(), Metric::Perplexity.name(), EXACT];
        let header = ["metric", "trained", "base"];
        let table = table::table(
            &header[..=metrics.len()],
            &[1, 2],
            names.into_iter().map(row),
        );
        format!("{}\n{table}", text::count(totals[0].rows, "row"))
    })
}

/// The model before its training.
async fn base(
    trained: &TrainedModel,
    spec: &Spec,
    decoder: &Decoder,
    link: Option<Link>,
) -> Result<Option<Generator>, Error> {
    let weights = match (spec.model.lora(), link, spec.model.network()) {
        (Some(_), ..) => Some(trained.weights.clone()),
        (None, Some(link), Some(network)) => link
            .fleet
            .blobs()
            .get(network.weights.digest, network.weights.bytes)
            .await
            .ok(),
        _ => None,
    };
    let Some(weights) = weights else {
        note(
            "the base is left out, since all its weights were trained, and no fleet has given the published ones",
        );
        return Ok(None);
    };
    Generator::of_decoder(decoder, None, &weights)
        .map(Some)
        .map_err(cannot_predict)
}

impl Totals {
    fn add_row(&mut self, examples: impl Iterator<Item = Score>) {
        let mut is_exact = true;
        for score in examples {
            self.loss += score.loss;
            self.tokens += score.tokens;
            is_exact &= score.is_exact;
        }
        self.rows += 1;
        self.exact_rows += u64::from(is_exact);
    }

    fn metrics(&self) -> BTreeMap<&'static str, f64> {
        let loss = self.loss / self.tokens as f64;
        BTreeMap::from([
            (Metric::Loss.name(), loss),
            (Metric::Perplexity.name(), loss.exp()),
            (EXACT, self.exact_rows as f64 / self.rows as f64),
        ])
    }
}
