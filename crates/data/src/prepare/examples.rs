//! Pretrained language models: each row of the dataset becomes some examples, which are stored as
//! wide as the longest one. The rows are split at random, and equal rows stay together.

use std::collections::HashMap;

use bonfire_spec::Digest;
use bonfire_spec::dataset::{
    Column, DatasetManifest, Encoding, InputShape, NO_TOKEN, OutputShape, PreparedManifest,
};
use bonfire_spec::network::Decoder;
use bonfire_spec::spec::language_model::context_column;
use bonfire_spec::spec::{Missing, Separate, TextColumn};
use rayon::prelude::*;

use super::columns::text_column;
use super::part::{ChecksumBlobs, PartWriter};
use super::split::{RowPart, Splitter};
use super::text_rows::ExampleReader;
use super::{PrepareRequest, report};
use crate::blob::OutputDir;
use crate::block::Values;
use crate::block_reader::BlockReader;
use crate::error::DataError;
use crate::import::Progress;
use crate::language::{Example, TextFiles, TextFormat};

pub(super) fn prepare(
    job: &PrepareRequest<'_>,
    decoder: &Decoder,
    separate: Separate<&DatasetManifest>,
    out: &mut OutputDir,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    let preparation = job.preparation;
    let tokenizer = preparation
        .network
        .as_ref()
        .and_then(|network| network.tokenizer);
    let Some((text, tokenizer)) = preparation.text.as_ref().zip(tokenizer) else {
        return Err(DataError::request(
            "a language model needs data.text and a tokenizer",
        ));
    };
    let path = (job.blob)(&tokenizer.digest);
    let json = std::fs::read(&path).map_err(|e| DataError::read(&path, e))?;
    let format = TextFiles::read(&json)
        .and_then(|files| TextFormat::new(&files))
        .map_err(DataError::request)?;
    let reader = ExampleReader::new(&format, text, decoder, preparation.missing == Missing::Drop);
    let others = job.separate(separate);

    // The first pass finds the width, and which rows are equal.
    let mut longest = 2;
    let mut is_plain_text = true;
    let mut numbers = HashMap::new();
    let mut rows = Vec::new();
    let mut measure = |examples: &[Example], is_plain: bool| {
        longest = examples.iter().map(Vec::len).fold(longest, usize::max);
        is_plain_text &= is_plain;
    };
    scan(job, text, &reader, 0, progress, |examples, is_plain| {
        measure(examples, is_plain);
        let tokens: Vec<u8> = examples
            .iter()
            .flatten()
            .flat_map(|token| token.to_le_bytes())
            .collect();
        let next = numbers.len();
        rows.push(*numbers.entry(Digest::of(&tokens)).or_insert(next));
        Ok(())
    })?;
    for rows in &others {
        let scanned = scan(
            &rows.job,
            text,
            &reader,
            0,
            progress,
            |examples, is_plain| {
                measure(examples, is_plain);
                Ok(())
            },
        );
        scanned.map_err(rows.named())?;
    }

    let mut splitter = Splitter::of_rows(
        &preparation.split,
        None,
        &[numbers.len() as u64],
        separate.valid.is_none(),
    );
    let parts: Vec<RowPart> = (0..numbers.len())
        .map(|_| splitter.next(0, None, 0))
        .collect();
    let row_bytes = (size_of::<i32>() * longest) as u32;
    let mut writers = [0; 3].map(|_| PartWriter::new(row_bytes));
    let mut write = |part: RowPart, examples: &[Example]| {
        let Some(writer) = writers.get_mut(part as usize) else {
            return Ok(());
        };
        examples.iter().try_for_each(|example| {
            let padded = example
                .iter()
                .copied()
                .chain(std::iter::repeat(NO_TOKEN))
                .take(longest);
            writer.write(out, &padded.flat_map(i32::to_le_bytes).collect::<Vec<_>>())
        })
    };
    let mut of_rows = rows.iter().map(|number| parts[*number]);
    scan(job, text, &reader, 1, progress, |examples, _| {
        write(of_rows.next().unwrap_or(RowPart::Unused), examples)
    })?;
    for rows in &others {
        scan(&rows.job, text, &reader, 1, progress, |examples, _| {
            write(rows.part, examples)
        })?;
    }

    let mut checksums = ChecksumBlobs::new();
    let [train, valid, test] = writers.map(|writer| writer.finish(out, &mut checksums));
    let context = longest as u32 - 1;
    let manifest = PreparedManifest {
        key: preparation.key(),
        version: job.dataset.version,
        input: InputShape::Bytes { context },
        output: OutputShape::NextToken {
            vocabulary: decoder.vocabulary,
            is_plain_text,
        },
        row_bytes,
        has_weights: false,
        train: train?,
        valid: valid?,
        test: preparation.has_test_rows().then_some(test?),
        encodings: vec![Encoding::Tokens {
            column: text.column.clone(),
            context,
            tokenizer: tokenizer.digest,
        }],
        checksums,
    };

    let all = [&manifest.train, &manifest.valid]
        .into_iter()
        .chain(&manifest.test);
    let empty = all
        .zip(["train", "valid", "test"])
        .find(|(part, _)| part.rows == 0);
    match empty.map(|(_, name)| name) {
        Some(name) => Err(DataError::request(format!(
            "split: {name} gets none of the {} different rows: increase data.split.{name}, or add rows",
            numbers.len()
        ))),
        None => Ok(manifest),
    }
}

/// Calls `act` with the examples of each row that has any, and with whether the row is plain text.
fn scan(
    job: &PrepareRequest<'_>,
    text: &TextColumn,
    reader: &ExampleReader<'_>,
    pass: u64,
    progress: &mut dyn FnMut(Progress) -> bool,
    mut act: impl FnMut(&[Example], bool) -> Result<(), DataError>,
) -> Result<(), DataError> {
    let dataset = job.dataset;
    let answers = text_column(dataset, &text.column, text.context)?;
    let is_context = |column: &Column| Some(column.name.as_str()) == context_column(&text.column);
    let wanted = [Some(answers), dataset.columns.iter().position(is_context)];
    let mut columns: Vec<usize> = wanted.into_iter().flatten().collect();
    columns.sort_unstable();

    let mut blocks = BlockReader::new(dataset, job.blob, &columns);
    while let Some((first, block)) = blocks.next()? {
        let values =
            wanted.map(|column| Values::of(&block, columns.binary_search(&column?).ok()?, 1));
        let read = |row: usize| {
            let [cell, context] = [0, 1].map(|index| {
                values[index]
                    .as_ref()
                    .filter(|values| !values.is_null(row))
                    .map(|values| values.text(row))
            });
            reader.read(cell.as_deref(), context.as_deref())
        };
        let rows: Vec<_> = (0..block.num_rows()).into_par_iter().map(read).collect();
        for (row, read) in (first..).zip(rows) {
            let (examples, is_plain) =
                read.map_err(|problem| DataError::value(row, &text.column, problem))?;
            if !examples.is_empty() {
                act(&examples, is_plain)?;
            }
        }
        // Each of the two passes is half of the work.
        let done = pass * dataset.rows + first + block.num_rows() as u64;
        report(progress, done / 2, dataset.rows)?;
    }
    Ok(())
}
