//! A batch of prepared rows as plain vectors. `data` creates it, and `engine` trains on it.

/// The rows of a virtual shard. All vectors are in row-major order.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct Batch {
    /// Samples in the batch.
    pub rows: usize,
    /// Sum of the rows' fingerprints ([`mark`]). The sum over an epoch shows whether each row was
    /// used exactly once.
    pub marks: u64,
    pub input: Input,
    pub target: Target,
    /// The sample weight of each row. Empty if all are 1: see [`weight_of`].
    pub weights: Vec<f32>,
    /// The predictions for these rows, if another worker has already computed them.
    pub predictions: Option<Vec<f32>>,
}

/// A fingerprint of a row's number, from 1 to 2^20. Two rows rarely have the same one.
pub fn mark(row: u64) -> u64 {
    (row.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 44) + 1
}

/// The sample weight of a row, from [`Batch::weights`].
pub fn weight_of(weights: &[f32], row: usize) -> f64 {
    weights.get(row).map_or(1.0, |weight| f64::from(*weight))
}

/// The input of the model.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// Shape `[rows, features]` or `[rows, channels * height * width]`, f32.
    Values(Vec<f32>),
    /// Shape `[rows, context]`, byte values or the padding token.
    Tokens(Vec<i32>),
}

/// The correct output.
#[derive(Clone, Debug, PartialEq)]
pub enum Target {
    /// Shape `[rows]`, class ids.
    Classes(Vec<i32>),
    /// Shape `[rows]`, standardized.
    Values(Vec<f32>),
    /// Shape `[rows, context]`, the byte or token after each position. Negative where the model
    /// need not predict it.
    Tokens(Vec<i32>),
}

impl Default for Input {
    fn default() -> Input {
        Input::Values(Vec::new())
    }
}

impl Default for Target {
    fn default() -> Target {
        Target::Values(Vec::new())
    }
}
