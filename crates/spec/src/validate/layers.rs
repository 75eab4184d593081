//! Checks the size of a model's layers.

use super::columns::{feature_columns, label_column};
use crate::dataset::{Column, InputShape, OutputShape, VOCABULARY};
use crate::spec::{ColumnKind, DataSpec, Layer, ModelSpec, Problem, Task};

/// Maximum number of weights in a layer. A larger layer is a mistake.
const LAYER_WEIGHTS_MAX: u64 = 1 << 31;

/// The first layer that is too large, for this input and number of outputs.
pub fn layer_problem(model: &ModelSpec, input: &InputShape, outputs: u64) -> Option<Problem> {
    let size = |layer: &Layer| layer.inputs.saturating_mul(layer.outputs);
    let mut layers = model.layers(input, outputs).into_iter();
    let layer = layers.find(|layer| layer.has_weights && size(layer) > LAYER_WEIGHTS_MAX)?;
    let message = format!(
        "{} of {} by {} has {} weights, more than {LAYER_WEIGHTS_MAX}",
        layer.description,
        layer.inputs,
        layer.outputs,
        size(&layer)
    );
    Some(Problem::at_path(layer.path, message))
}

/// The expected input and output of a model, before data is prepared. Also counts categories that
/// only appear in validation rows.
pub(super) fn expected_shape(data: &DataSpec, task: Task, columns: &[Column]) -> (InputShape, u64) {
    let inputs = |column: &Column| match (data.embed.get(&column.name), column.kind) {
        (Some(embedding), _) => embedding.width(),
        (None, ColumnKind::Categorical) => column.distinct.unwrap_or(0),
        _ => 1,
    };
    let input = match (&data.image, &data.text) {
        (Some(image), _) => InputShape::Image(image.sides()),
        (None, Some(text)) => InputShape::Bytes {
            context: text.context,
        },
        (None, None) => {
            let features: u64 = feature_columns(data, columns).into_iter().map(inputs).sum();
            InputShape::Features(u32::try_from(features).unwrap_or(u32::MAX))
        }
    };
    let outputs = match task {
        Task::Regression => 1,
        Task::LanguageModel => VOCABULARY.into(),
        Task::Classification => label_column(data, columns)
            .and_then(|label| label.distinct)
            .unwrap_or(1),
    };
    (input, outputs)
}

/// Number of output values.
pub fn outputs_of(output: &OutputShape) -> u64 {
    match output {
        OutputShape::Classes { names, .. } => names.len() as u64,
        OutputShape::Value { .. } => 1,
        OutputShape::NextByte => VOCABULARY.into(),
        OutputShape::NextToken { vocabulary, .. } => (*vocabulary).into(),
    }
}
