//! What a trainer needs from a burn model: the conversion of a batch to its input, and a forward
//! pass.

use std::ops::Range;

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{InputShape, VOCABULARY};
use burn::module::Module;
use burn::tensor::{Device, FloatDType, Int, Tensor, TensorData};

use crate::device::half::Rounded;
use crate::metrics::OwnMetric;
use crate::metrics::loss_function::Target;
use crate::numbers::shapes::{check_ids, check_length, width};

/// The paths of the tensors of a pretrained body begin with this.
pub(crate) const BODY: &str = "body.";

/// A burn model that can be trained: a built-in one, or one of a user.
pub(crate) trait Net: Module + 'static {
    type Input: NetInput;

    /// Whether training changes the tensors that have no gradient, by the statistics that a pass
    /// returns.
    const UPDATES_BUFFERS: bool = true;

    /// The parameters that have 16 bits in a pass in half precision.
    const ROUNDED: Rounded = Rounded::Products;

    /// The outputs of the model, shape `[targets, outputs]`. There is one target per row or, for a
    /// language model, one per position.
    ///
    /// On an autodiff device this is a pass for training, with dropout and normalisation by the
    /// batch, otherwise for inference.
    fn forward(&self, input: Self::Input, pass: &mut Pass) -> Tensor<2>;

    /// Set if one pass can compute several virtual shards.
    fn fusable(&self) -> Option<&dyn FusableNet> {
        None
    }

    /// Metrics in addition to those of the task.
    fn custom_metrics() -> &'static [OwnMetric] {
        &[]
    }

    /// The loss for training, or `None` to use that of the task.
    fn custom_loss(&self, _output: &Tensor<2>, _target: &Target) -> Option<Tensor<1>> {
        None
    }
}

/// A network that computes all virtual shards of a subtree in one pass, in f32 on the CPU.
pub(crate) trait FusableNet {
    /// [`Net::forward`] for training, with the bits of a pass for each shard.
    ///
    /// - `shards`, `seeds`: for each shard, its rows and the seed of its random numbers.
    fn forward_shards(&self, input: Tensor<2>, shards: &[Range<usize>], seeds: &[u64])
    -> Tensor<2>;
}

/// What a forward pass produces besides its outputs.
#[derive(Default)]
pub(crate) struct Pass {
    /// Batch statistics of the normalisation layers: mean, then variance, each of shape
    /// `[channels]`.
    pub statistics: Vec<Tensor<1>>,
}

/// The input of a model: a tensor on a device.
pub trait NetInput: Clone {
    /// Copies the input of a batch to the device.
    ///
    /// # Errors
    /// The input does not fit `shape`.
    fn on(
        device: &Device,
        input: BatchInput,
        rows: usize,
        shape: &InputShape,
    ) -> Result<Self, String>;

    /// Converts numbers to another format. Tokens stay as they are.
    fn cast(self, _format: FloatDType) -> Self {
        self
    }
}

/// Shape `[rows, features]`. The pixels of an image are ordered by channel, row and column.
impl NetInput for Tensor<2> {
    fn on(
        device: &Device,
        input: BatchInput,
        rows: usize,
        shape: &InputShape,
    ) -> Result<Tensor<2>, String> {
        let BatchInput::Values(values) = input else {
            return Err("it has tokens, but the model reads numbers".to_owned());
        };
        let width = width(shape);
        check_length("input", values.len(), rows, width)?;
        Ok(Tensor::from_data(
            TensorData::new(values, [rows, width]),
            device,
        ))
    }

    fn cast(self, format: FloatDType) -> Tensor<2> {
        crate::kernels::cast(self, format)
    }
}

/// Shape `[rows, context]`.
impl NetInput for Tensor<2, Int> {
    fn on(
        device: &Device,
        input: BatchInput,
        rows: usize,
        shape: &InputShape,
    ) -> Result<Tensor<2, Int>, String> {
        let width = width(shape);
        let tokens = tokens_of(input, rows, width)?;
        check_ids("token", &tokens, VOCABULARY as usize)?;
        Ok(Tensor::from_data(
            TensorData::new(tokens, [rows, width]),
            device,
        ))
    }
}

/// The tokens of an input, which must have `context` of them for each row.
pub(crate) fn tokens_of(
    input: BatchInput,
    rows: usize,
    context: usize,
) -> Result<Vec<i32>, String> {
    let BatchInput::Tokens(tokens) = input else {
        return Err("it has numbers, but the model reads tokens".to_owned());
    };
    check_length("input", tokens.len(), rows, context)?;
    Ok(tokens)
}
