//! Reads all rows of a spec's files as its language model will, so that a bad row is named before
//! any training.

use bonfire_client::Error;
use bonfire_client::sweep::spec_file::{DATASET, SpecRows, TEST, VALID};
use bonfire_data::{Example, ExampleReader, Peek, TextFiles, TextFormat, TextRows};
use bonfire_domain::dataset::HAS_TARGET;
use bonfire_domain::spec::Missing;
use bonfire_domain::validate::complete;

use super::WithNetwork;

/// What a language model gets from the file in `data.dataset`.
#[derive(Default)]
pub struct ExampleSummary {
    pub examples: u64,
    pub tokens: u64,
    pub trained_tokens: u64,
    /// The first example, as [`TextFormat::pieces`] gives it.
    pub first: Vec<(String, bool)>,
}

impl WithNetwork {
    /// `None` for other models.
    ///
    /// # Errors
    /// The first bad row, with its line.
    pub fn check_examples(&self, peeked: &Peek) -> Result<Option<ExampleSummary>, Error> {
        let file = &self.file;
        let spec = complete(&file.spec, &peeked.columns, peeked.rows_expected);
        let json = spec
            .model
            .network()
            .and_then(|network| self.tokenizer(network.tokenizer?));
        let (Some(decoder), Some(json), Some(data)) = (spec.model.decoder(), json, &spec.data)
        else {
            return Ok(None);
        };
        let Some(text) = &data.text else {
            return Ok(None);
        };
        let format = TextFiles::read(json)
            .and_then(|files| TextFormat::new(&files))
            .map_err(Error::invalid)?;
        let reader = ExampleReader::new(&format, text, decoder, data.missing == Missing::Drop);

        let mut summary = ExampleSummary::default();
        for (key, source) in [
            (DATASET, &file.source),
            (VALID, &file.valid),
            (TEST, &file.test),
        ] {
            let SpecRows::Files(path) = source else {
                continue;
            };
            let failed = |error| file.data_failure(key, error);
            let mut rows = TextRows::open(path, &file.import_options()).map_err(failed)?;
            let read = |cell: Option<&str>, context: Option<&str>| reader.read(cell, context);
            while let Some((block, _)) = rows.next(&text.column, &[], read).map_err(failed)? {
                if key == DATASET {
                    block
                        .iter()
                        .flat_map(|(examples, _)| examples)
                        .for_each(|example| summary.add(&format, example));
                }
            }
        }
        Ok(Some(summary))
    }
}

impl ExampleSummary {
    fn add(&mut self, format: &TextFormat, example: &Example) {
        if self.examples == 0 {
            self.first = format.pieces(example);
        }
        self.examples += 1;
        self.tokens += example.len() as u64;
        self.trained_tokens += example.iter().filter(|token| **token >= HAS_TARGET).count() as u64;
    }
}
