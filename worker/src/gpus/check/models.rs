//! The small models of `bonfire worker check`, and their generated rows.

use bonfire_domain::dataset::{InputShape, OutputShape};
use bonfire_domain::spec::{self, Precision, Spec};
use bonfire_engine::{Batch, BatchInput, BatchTarget, TrainError};
use serde::{Deserialize, Serialize};

const CLASSES: usize = 10;

/// GPUs have other kernels, and pad their rows, if sizes are no multiples of 2, 4 or 16. So the last three models only have odd ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Model {
    Mlp,
    Cnn,
    Transformer,
    /// An `mlp` with one output.
    Regression,
    OddCnn,
    OddTransformer,
}

/// What is compared with the CPU in f32.
pub const CASES: [(Model, Precision); 12] = [
    (Model::Mlp, Precision::F32),
    (Model::Cnn, Precision::F32),
    (Model::Transformer, Precision::F32),
    (Model::Regression, Precision::F32),
    (Model::OddCnn, Precision::F32),
    (Model::OddTransformer, Precision::F32),
    (Model::Cnn, Precision::Bf16),
    (Model::Transformer, Precision::Bf16),
    (Model::Regression, Precision::Bf16),
    (Model::Cnn, Precision::F16),
    (Model::Transformer, Precision::F16),
    (Model::Regression, Precision::F16),
];

impl Model {
    pub fn name(self) -> &'static str {
        match self {
            Model::Mlp => "mlp",
            Model::Cnn => "cnn",
            Model::Transformer => "transformer",
            Model::Regression => "regression",
            Model::OddCnn => "odd cnn",
            Model::OddTransformer => "odd transformer",
        }
    }

    /// Whether the check also resumes it and measures its speed.
    pub fn is_resumed(self, precision: Precision) -> bool {
        precision == Precision::F32 && matches!(self, Model::Mlp | Model::Cnn | Model::Transformer)
    }

    /// The settings of the model in a spec, the shape of a row, and the rows in a batch.
    fn describe(self) -> (&'static str, InputShape, usize) {
        match self {
            Model::Mlp => ("mlp, hidden: [256, 128]", InputShape::Features(64), 64),
            Model::Cnn => ("cnn, channels: [16, 32]", InputShape::Image([1, 8, 8]), 32),
            Model::Transformer => (
                "transformer, layers: 1, width: 32",
                InputShape::Bytes { context: 16 },
                16,
            ),
            Model::Regression => (
                "mlp, hidden: [67, 5], activation: tanh",
                InputShape::Features(13),
                37,
            ),
            Model::OddCnn => (
                "cnn, channels: [5, 7], hidden: 19, activation: tanh",
                InputShape::Image([3, 9, 7]),
                13,
            ),
            Model::OddTransformer => (
                "transformer, layers: 1, heads: 3, width: 21",
                InputShape::Bytes { context: 11 },
                7,
            ),
        }
    }

    pub fn input(self) -> InputShape {
        self.describe().1
    }

    pub fn output(self) -> OutputShape {
        if self != Model::Regression {
            return classes();
        }
        OutputShape::Value {
            mean: 0.0,
            std: 1.0,
        }
    }

    /// The clipping acts in every step, so that the norm of the gradient affects the weights.
    ///
    /// # Errors
    /// See [`read_spec`].
    pub fn spec(self, dropout: f64) -> Result<Spec, TrainError> {
        let (kind, input, _) = self.describe();
        let column = match input {
            InputShape::Features(_) => String::new(),
            InputShape::Image(shape) => format!("image: {{ column: x, shape: {shape:?} }}"),
            InputShape::Bytes { context } => format!("text: {{ column: x, context: {context} }}"),
        };
        let task = match self {
            Model::Regression => "regression",
            _ => "classification",
        };
        read_spec(&format!(
            "data: {{ dataset: d, label: y, {column} }}\ntask: {task}\nmodel: {{ kind: {kind}, dropout: {dropout} }}\n\
             optimizer: {{ clip_norm: 0.01 }}\n"
        ))
    }

    /// The batch of all steps, so that the loss falls quickly.
    pub fn batch(self) -> Batch {
        let (_, input, rows) = self.describe();
        batch(&input, &self.output(), rows)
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
