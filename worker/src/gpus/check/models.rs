//! The small models of `bonfire worker check`, and their generated rows.

use bonfire_domain::dataset::{InputShape, OutputShape};
use bonfire_domain::spec::{self, Precision, Spec};
use bonfire_engine::{Batch, BatchInput, BatchTarget, TrainError};
use serde::{Deserialize, Serialize};

const CLASSES: usize = 10;
/// Rows in the short last batch of an epoch.
const SHORT_ROWS: usize = 5;

/// GPUs use different kernels, and pad their rows, if sizes are not multiples of 2, 4 or 16. So the
/// last three models only have odd sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckModel {
    Mlp,
    Cnn,
    Transformer,
    /// An `mlp` with one output.
    Regression,
    OddCnn,
    OddTransformer,
}

/// The models and precisions that are compared with the CPU's results in f32.
pub const CASES: [(CheckModel, Precision); 16] = [
    (CheckModel::Mlp, Precision::F32),
    (CheckModel::Cnn, Precision::F32),
    (CheckModel::Transformer, Precision::F32),
    (CheckModel::Regression, Precision::F32),
    (CheckModel::OddCnn, Precision::F32),
    (CheckModel::OddTransformer, Precision::F32),
    (CheckModel::Cnn, Precision::Bf16),
    (CheckModel::Transformer, Precision::Bf16),
    (CheckModel::Regression, Precision::Bf16),
    (CheckModel::OddCnn, Precision::Bf16),
    (CheckModel::OddTransformer, Precision::Bf16),
    (CheckModel::Cnn, Precision::F16),
    (CheckModel::Transformer, Precision::F16),
    (CheckModel::Regression, Precision::F16),
    (CheckModel::OddCnn, Precision::F16),
    (CheckModel::OddTransformer, Precision::F16),
];

struct ModelDescription {
    /// The model's kind and settings, as in a spec.
    settings: &'static str,
    /// The shape of a row.
    input: InputShape,
    /// The rows in a batch.
    rows: usize,
}

impl CheckModel {
    pub fn name(self) -> &'static str {
        match self {
            CheckModel::Mlp => "mlp",
            CheckModel::Cnn => "cnn",
            CheckModel::Transformer => "transformer",
            CheckModel::Regression => "regression",
            CheckModel::OddCnn => "odd cnn",
            CheckModel::OddTransformer => "odd transformer",
        }
    }

    /// Whether the check also resumes this model and measures its speed.
    pub fn checks_resume(self, precision: Precision) -> bool {
        precision == Precision::F32
            && matches!(
                self,
                CheckModel::Mlp | CheckModel::Cnn | CheckModel::Transformer
            )
    }

    fn describe(self) -> ModelDescription {
        let (settings, input, rows) = match self {
            CheckModel::Mlp => ("mlp, hidden: [256, 128]", InputShape::Features(64), 64),
            CheckModel::Cnn => ("cnn, channels: [16, 32]", InputShape::Image([1, 8, 8]), 32),
            CheckModel::Transformer => (
                "transformer, layers: 1, width: 32",
                InputShape::Bytes { context: 16 },
                16,
            ),
            CheckModel::Regression => (
                "mlp, hidden: [67, 5], activation: tanh",
                InputShape::Features(13),
                37,
            ),
            CheckModel::OddCnn => (
                "cnn, channels: [5, 7], hidden: 19, activation: tanh",
                InputShape::Image([3, 9, 7]),
                13,
            ),
            CheckModel::OddTransformer => (
                "transformer, layers: 1, heads: 3, width: 21",
                InputShape::Bytes { context: 11 },
                7,
            ),
        };
        ModelDescription {
            settings,
            input,
            rows,
        }
    }

    pub fn input(self) -> InputShape {
        self.describe().input
    }

    pub fn output(self) -> OutputShape {
        if self != CheckModel::Regression {
            return classes();
        }
        OutputShape::Value {
            mean: 0.0,
            std: 1.0,
        }
    }

    /// The model's spec. Gradient clipping applies in every step, so that the norm of the gradient
    /// affects the weights.
    ///
    /// # Errors
    /// See [`read_spec`].
    pub fn spec(self, dropout: f64) -> Result<Spec, TrainError> {
        let ModelDescription {
            settings: kind,
            input,
            ..
        } = self.describe();
        let column = match input {
            InputShape::Features(_) => String::new(),
            InputShape::Image(shape) => format!("image: {{ column: x, shape: {shape:?} }}"),
            InputShape::Bytes { context } => format!("text: {{ column: x, context: {context} }}"),
        };
        let task = match self {
            CheckModel::Regression => "regression",
            _ => "classification",
        };
        read_spec(&format!(
            "data: {{ dataset: d, label: y, {column} }}\ntask: {task}\nmodel: {{ kind: {kind}, dropout: {dropout} }}\n\
             optimizer: {{ clip_norm: 0.01 }}\n"
        ))
    }

    /// The batch of all steps but the last, so that the loss falls quickly.
    pub fn batch(self) -> Batch {
        let ModelDescription { input, rows, .. } = self.describe();
        batch(&input, &self.output(), rows)
    }

    /// The batch of the last step. For the models with odd sizes, this batch is short. It then
    /// tests kernels that were fused for other sizes, and memory that still holds old values.
    pub fn last_batch(self) -> Batch {
        match self {
            CheckModel::Mlp | CheckModel::Cnn | CheckModel::Transformer => self.batch(),
            _ => batch(&self.input(), &self.output(), SHORT_ROWS),
        }
    }
}

/// A spec with these lines, whose model is trained with burn.
///
/// # Errors
/// The lines are invalid, which is a bug.
pub fn read_spec(lines: &str) -> Result<Spec, TrainError> {
    let text = format!("kind: sweep\nversion: 1\nname: check\ntrain: {{ engine: burn }}\n{lines}");
    spec::check(text.as_bytes(), &[]).map_err(|e| TrainError::Backend(format!("{e:?}")))
}

pub fn classes() -> OutputShape {
    OutputShape::Classes {
        names: (0..CLASSES).map(|class| class.to_string()).collect(),
        counts: vec![1; CLASSES],
    }
}

/// Rows that are the same in every process. Tokens are below 251.
pub fn batch(input: &InputShape, output: &OutputShape, rows: usize) -> Batch {
    let numbers = |count: usize| (0..count).map(|i| ((i * i + 7 * i) % 251) as i32);
    let values = |count| numbers(count).map(|n| n as f32 / 125.0 - 1.0).collect();
    Batch {
        rows,
        input: match input {
            InputShape::Features(count) => BatchInput::Values(values(rows * *count as usize)),
            InputShape::Image(sides) => {
                BatchInput::Values(values(rows * sides.iter().product::<u32>() as usize))
            }
            InputShape::Bytes { context } => {
                BatchInput::Tokens(numbers(rows * *context as usize).collect())
            }
        },
        target: match output {
            OutputShape::Value { .. } => BatchTarget::Values(values(rows)),
            _ => BatchTarget::Classes(numbers(rows).map(|n| n % CLASSES as i32).collect()),
        },
        ..Batch::default()
    }
}
