//! Reads a file block by block, and gives the columns that `predict` writes for each block.

use std::path::Path;

use bonfire_client::{Error, text};
use bonfire_data::{Cell, EncodedRows, ImportOptions, ModelColumns, Table, TextRows};
use bonfire_domain::dataset::{OutputShape, PAD};
use bonfire_domain::spec::ModelSpec;
use bonfire_domain::spec::language_model::{MESSAGES, PROMPT, answer_column};
use bonfire_engine::{BatchInput, Predictor, Sampling};
use bonfire_serving::model::language::{Answer, LanguageModel};
use bonfire_serving::model::{ClassRule, TrainedModel, cannot_predict};

use super::predict::table;
use crate::output::notices;

pub(super) struct PredictedRows {
    source: Source,
    /// The most tokens of an answer.
    limit: Option<usize>,
    cut_answers: u64,
}

enum Source {
    Labels(Box<EncodedRows>, Box<Predictor>, OutputShape, ClassRule),
    Bytes(Box<EncodedRows>, LanguageModel),
    Prompts {
        rows: Box<TextRows>,
        column: String,
        keep: Vec<String>,
        model: LanguageModel,
    },
}

impl PredictedRows {
    pub fn open(
        trained: &TrainedModel,
        columns: ModelColumns,
        file: &Path,
        keep: Vec<String>,
        limit: Option<usize>,
    ) -> Result<PredictedRows, Error> {
        let encoded =
            || EncodedRows::open_keeping(file, columns.clone(), false, &keep).map(Box::new);
        let spec = trained.spec()?;
        let source = match &columns.output {
            OutputShape::NextByte if !matches!(spec.model, ModelSpec::Llama { .. }) => {
                Source::Bytes(encoded()?, trained.language_model()?)
            }
            OutputShape::NextByte | OutputShape::NextToken { .. } => {
                let rows = TextRows::open(file, &ImportOptions::of_spec(&spec))?;
                Source::Prompts {
                    column: prompt_column(&rows.columns(), &columns, file)?,
                    rows: Box::new(rows),
                    keep,
                    model: trained.language_model()?,
                }
            }
            output => {
                let predictor = Box::new(trained.predictor(&columns)?);
                Source::Labels(
                    encoded()?,
                    predictor,
                    output.clone(),
                    ClassRule::of(trained, output),
                )
            }
        };
        Ok(PredictedRows {
            source,
            limit,
            cut_answers: 0,
        })
    }

    /// The kept columns of the next rows, and the columns with their predictions.
    ///
    /// - `check`: gets the number of the rows before they are predicted.
    pub fn next(
        &mut self,
        check: impl FnOnce(u64) -> Result<(), Error>,
    ) -> Result<Option<(Table, Table)>, Error> {
        let (prompts, kept, model) = match &mut self.source {
            Source::Labels(rows, predictor, output, rule) => {
                let Some(batch) = rows.next_block()? else {
                    return Ok(None);
                };
                check(batch.rows as u64)?;
                let predictions = predictor.predict(batch).map_err(cannot_predict)?;
                return Ok(Some((rows.take_kept(), table(output, *rule, &predictions))));
            }
            Source::Bytes(rows, model) => {
                let Some(batch) = rows.next_block()? else {
                    return Ok(None);
                };
                (
                    without_padding(&batch.input, batch.rows),
                    rows.take_kept(),
                    model,
                )
            }
            Source::Prompts {
                rows,
                column,
                keep,
                model,
            } => {
                let texts = &model.texts;
                let read = |cell: Option<&str>, tools: Option<&str>| {
                    texts.prompt(cell.unwrap_or_default(), tools)
                };
                let Some((prompts, kept)) = rows.next(column, keep, read)? else {
                    return Ok(None);
                };
                (prompts, kept, model)
            }
        };

        check(prompts.len() as u64)?;
        let prompts = prompts.into_iter().map(|prompt| (prompt, self.limit));
        let answers = model.answer(prompts.collect(), Sampling::GREEDY, &mut |_, _| true)?;
        self.cut_answers += answers.iter().filter(|answer| answer.is_cut).count() as u64;
        let cells = answers
            .into_iter()
            .map(|Answer { text, .. }| Cell::Text(text));
        Ok(Some((
            kept,
            vec![("prediction".to_owned(), cells.collect())],
        )))
    }

    /// Bytes read so far, and bytes of all files.
    pub fn bytes(&self) -> (u64, u64) {
        match &self.source {
            Source::Labels(rows, ..) | Source::Bytes(rows, _) => rows.bytes(),
            Source::Prompts { rows, .. } => rows.bytes(),
        }
    }

    /// Prints what was assumed about the file. Returns the notes about its rows.
    pub fn finish(self) -> Vec<String> {
        match &self.source {
            Source::Labels(rows, ..) | Source::Bytes(rows, _) => {
                notices(&rows.assumptions());
                rows.notes()
            }
            Source::Prompts { .. } if self.cut_answers == 0 => Vec::new(),
            Source::Prompts { .. } => {
                let answers = text::count(self.cut_answers, "answer");
                vec![format!("the limit has cut {answers}; --tokens allows more")]
            }
        }
    }
}

fn prompt_column(names: &[&str], model: &ModelColumns, file: &Path) -> Result<String, Error> {
    let trained = model.columns().into_iter().map(|(name, _)| name);
    let mut wanted = [MESSAGES, PROMPT].into_iter().chain(trained);
    let found = wanted
        .find(|name| names.contains(name))
        .or(answer_column(names));
    found.map(str::to_owned).ok_or_else(|| {
        Error::invalid(format!(
            "{} needs the column messages or prompt",
            file.display()
        ))
    })
}

fn without_padding(input: &BatchInput, rows: usize) -> Vec<Vec<u32>> {
    let BatchInput::Tokens(tokens) = input else {
        return Vec::new();
    };
    let bytes = |row: &[i32]| {
        row.iter()
            .filter(|token| **token != i32::from(PAD))
            .map(|token| token.cast_unsigned())
            .collect()
    };
    tokens
        .chunks((tokens.len() / rows.max(1)).max(1))
        .map(bytes)
        .collect()
}
