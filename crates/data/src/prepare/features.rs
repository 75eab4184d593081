//! The features that a pretrained network computes for each row of a dataset version. All splits and labels share them.

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{
    DatasetManifest, InputShape, OutputShape, Preparation, PreparedManifest, PreparedPart,
};

use super::columns::column_index;
use super::encode::Encoder;
use super::part::{Checksums, PartWriter};
use super::report;
use crate::blob::{Output, OutputDir};
use crate::block::Values;
use crate::block_reader::{BlobPath, BlockReader};
use crate::error::DataError;
use crate::import::Progress;
use crate::input_format::InputFormat;
use crate::prepared::TARGET_BYTES;

/// Maximum number of rows between two reports of progress.
const ROWS_MAX: usize = 256;

/// Writes the features of all rows, in their order, as training rows with the target 0. A missing image has features that mean nothing.
///
/// - `preparation`: from [`Preparation::sources_of_features`].
/// - `compute`: returns the features for the input of a number of rows.
///
/// # Errors
/// See [`super::prepare`]; also those of `compute`.
pub fn prepare_features(
    dataset: &DatasetManifest,
    preparation: &Preparation,
    blob: BlobPath<'_>,
    out: impl Into<Output>,
    compute: &dyn Fn(BatchInput, usize) -> Result<Vec<f32>, DataError>,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    let encoding = preparation.fixed_encoding();
    let input = encoding.as_ref().and_then(|encoding| encoding.input());
    let (Some(network), Some(encoding), Some(input)) = (&preparation.network, encoding, input)
    else {
        return Err(DataError::request("the network does not fit the data"));
    };
    let name = super::unseen::name(&encoding).to_owned();
    let column = column_index(dataset, &name, "data")?;
    let (encodings, features) = (vec![encoding], network.architecture.features());
    let (encoder, format) = (
        Encoder::open(&encodings, &input, blob)?,
        InputFormat::of(&input, &encodings),
    );
    let row_bytes = 4 * features + TARGET_BYTES as u32;

    let mut out = OutputDir::open(out.into())?;
    let mut writer = PartWriter::new(row_bytes);
    let mut blocks = BlockReader::new(dataset, blob, &[column]);
    while let Some((first, block)) = blocks.next()? {
        for start in (0..block.num_rows()).step_by(ROWS_MAX) {
            let (first, rows) = (first + start as u64, ROWS_MAX.min(block.num_rows() - start));
            let block = block.slice(start, rows);
            let values = Values::of(&block, 0, dataset.columns[column].width);
            let values = values.ok_or_else(|| {
                DataError::request(format!("column {name} is stored in the wrong type"))
            })?;
            let mut bytes = vec![0; rows * encoder.bytes];
            let encoded = encoder.encode(0, &values, |_| true, &mut bytes, encoder.bytes);
            encoded
                .map_err(|(row, problem)| DataError::value(first + row as u64, &name, problem))?;
            let computed = compute(format.read(&bytes, encoder.bytes), rows)?;
            for row in computed.chunks_exact(features as usize) {
                let values = row.iter().chain(&[0.0]);
                writer.write(
                    &mut out,
                    &values.flat_map(|x| x.to_le_bytes()).collect::<Vec<u8>>(),
                )?;
            }
            report(progress, first + rows as u64, dataset.rows)?;
        }
    }
    let mut checksums = Checksums::new();
    let train = writer.finish(&mut out, &mut checksums)?;
    out.keep()?;
    Ok(PreparedManifest {
        key: preparation.key(),
        version: dataset.version,
        input: InputShape::Features(features),
        output: OutputShape::Value {
            mean: 0.0,
            std: 1.0,
        },
        row_bytes,
        train,
        valid: PreparedPart {
            rows: 0,
            files: Vec::new(),
        },
        test: None,
        encodings,
        checksums,
    })
}
