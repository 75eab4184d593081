//! Pretrained models: a published network, the body, with a new linear layer on top of it, the
//! head. A language model is a published decoder, with or without adapters. A `llama` is the same
//! decoder with random weights.
//!
//! Checkpoints have the tensors that are trained, by their paths here. [`export`] writes all
//! tensors under their published names.

mod classifier;
mod decoder;
mod encoder;
mod published;
mod resnet;
mod text;
mod vision;

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::InputShape;
use bonfire_spec::network::{Architecture, Decoder as Sizes, Embeddings, Encoder};
use bonfire_spec::spec::{DeviceSpec, Precision, PretrainedSpec, TrainedPart};
use burn::module::{Initializer, Module, ModuleDisplay};
use burn::nn::{Dropout, DropoutConfig, Linear, LinearConfig};
use burn::tensor::{Device, FloatDType, Tensor};
use bytes::Bytes;

pub use self::classifier::classifier_weights;
use self::decoder::files::DecoderFile;
pub use self::decoder::files::{adapter_weights, merged_weights, with_tokenizer};
pub(crate) use self::decoder::{Decoder, Parameters};
use self::published::PublishedFile;
pub use self::published::{export, head_of, merge_shards, random_weights, tokenizer_of};
use self::resnet::Resnet;
use self::text::TextEncoder;
use self::vision::ImageEncoder;
use crate::device::read::read_floats;
use crate::device::{self, half};
use crate::error::{SavedError, TrainError};
use crate::kernels::{cast, cast_parameters, dropout, has_vectors, linear};
use crate::metrics::loss_function::LossFunction;
use crate::networks::module::replace_floats;
use crate::networks::net::{BODY, Net, NetInput, Pass};
use crate::numbers::shapes::{check_input_length, width};
use crate::train::choose::build_trainer;
use crate::train::trainer::{GradientTrainer, TrainerConfig};

/// Number of input values for which features are computed at a time: 8 images of 224 by 224 pixels.
const VALUES_AT_ONCE: usize = 8 * 3 * 224 * 224;

/// A kind of published networks. Its outputs are the features of each row.
trait Body: Net + ModuleDisplay + Sync {
    /// The path of a tensor without [`BODY`], as it is in a published file after
    /// [`published::plain_name`].
    fn published_name(&self, path: &str) -> String;

    /// The shape of a tensor with as many dimensions as it is published with, in their order here.
    fn unflattened(&self, _path: &str, shape: Vec<usize>) -> Vec<usize> {
        shape
    }

    /// The features of rows, for which no gradients are needed. The default is for images.
    ///
    /// - `scale`: how many times as many rows as on the CPU are computed at a time.
    /// - `compute`: a forward pass over some of the rows.
    fn features(
        input: &BatchInput,
        row_width: usize,
        scale: usize,
        compute: &dyn Fn(BatchInput, usize) -> Result<Vec<f32>, TrainError>,
    ) -> Result<Vec<f32>, TrainError> {
        let BatchInput::Values(values) = input else {
            return compute(input.clone(), 0); // which says what is wrong
        };
        let mut features = Vec::new();
        for images in values.chunks(row_width * scale * VALUES_AT_ONCE.div_ceil(row_width)) {
            let rows = images.len() / row_width;
            features.extend(compute(BatchInput::Values(images.to_vec()), rows)?);
        }
        Ok(features)
    }
}

/// An architecture, whichever form it is stored in.
enum Layers<'a> {
    /// With whether its weights have timm's names.
    Resnet(&'a bonfire_spec::network::Resnet, bool),
    Encoder(Encoder),
}

impl Layers<'_> {
    /// # Errors
    /// A decoder is no body.
    fn of(architecture: &Architecture) -> Result<Layers<'_>, SavedError> {
        Ok(match architecture {
            Architecture::Resnet(sizes) => Layers::Resnet(sizes, true),
            Architecture::TransformersResnet(sizes) => Layers::Resnet(sizes, false),
            Architecture::Bert(sizes) => Layers::Encoder(sizes.into()),
            Architecture::Encoder(sizes) => Layers::Encoder(sizes.clone()),
            Architecture::Decoder(_) => {
                let problem = "a language model computes no features";
                return Err(SavedError::format(published::PART, problem));
            }
        })
    }
}

/// Evaluates an expression in which `$new` builds the body of this architecture. Its tensors have
/// no values yet.
macro_rules! with_body {
    ($architecture:expr, |$new:ident| $work:expr) => {
        match Layers::of($architecture)? {
            Layers::Resnet(sizes, has_timm_names) => {
                let $new = |device: &Device| Resnet::new(sizes, has_timm_names, device);
                $work
            }
            Layers::Encoder(sizes) => match &sizes.embeddings {
                Embeddings::Text(text) => {
                    let $new = |device: &Device| TextEncoder::new(&sizes, text, device);
                    $work
                }
                Embeddings::Image(image) => {
                    let $new = |device: &Device| ImageEncoder::new(&sizes, image, device);
                    $work
                }
            },
        }
    };
}
use with_body;

/// A model whose input is the features of the body.
#[derive(Module, Debug)]
struct Head {
    dropout: Dropout,
    head: Linear,
}

/// A model whose body is trained as well.
#[derive(Module, Debug)]
struct Whole<B: Module> {
    body: B,
    dropout: Dropout,
    head: Linear,
}

impl Net for Head {
    type Input = Tensor<2>;

    fn forward(&self, features: Tensor<2>, _pass: &mut Pass) -> Tensor<2> {
        linear(&self.head, dropout(&self.dropout, features))
    }
}

impl<B: Body> Net for Whole<B> {
    type Input = B::Input;
    const UPDATES_BUFFERS: bool = false;

    fn forward(&self, input: B::Input, pass: &mut Pass) -> Tensor<2> {
        linear(
            &self.head,
            dropout(&self.dropout, self.body.forward(input, pass)),
        )
    }
}

/// Builds the trainer of a pretrained model.
///
/// # Errors
/// The spec has no network, or the published weights do not fit it.
pub(crate) fn build(
    model: &PretrainedSpec,
    config: &TrainerConfig<'_>,
    loss_function: LossFunction,
    device: Device,
) -> Result<Box<dyn GradientTrainer>, TrainError> {
    let Some(network) = &model.network else {
        let problem = "its files were not uploaded; submit the spec with bonfire run";
        return Err(config.refuse(problem.to_owned()));
    };
    if let Some(sizes) = config.spec.model.decoder() {
        let lora = config.spec.model.lora();
        let parameters = lora.map_or(Parameters::All, Parameters::NewAdapters);
        let decoder = open_decoder(sizes, &config.pretrained, parameters, config, &device)?;
        return build_trainer(config, loss_function, device, |_| decoder);
    }

    let features = network.architecture.features() as usize;
    let outputs = loss_function.outputs();
    // With random weights, the first gradients of the body would undo some of what it has learnt.
    let head = LinearConfig::new(features, outputs).with_initializer(Initializer::Zeros);
    let dropout = DropoutConfig::new(model.dropout).init();
    if model.train == TrainedPart::Head {
        let init = |device: &Device| Head {
            dropout,
            head: head.init(device),
        };
        return build_trainer(config, loss_function, device, init);
    }

    check_input(&network.architecture, config.input)?;
    let file = PublishedFile::open(&config.pretrained)?;
    with_body!(&network.architecture, |new| {
        let values = file.values_for(&new(&Device::flex()))?;
        let init = |device: &Device| Whole {
            body: replace_floats(new(device), values),
            dropout,
            head: head.init(device),
        };
        build_trainer(config, loss_function, device, init)
    })
}

/// Builds the trainer of a decoder with random weights.
///
/// # Errors
/// The device cannot compute it.
pub(crate) fn build_llama(
    sizes: &Sizes,
    config: &TrainerConfig<'_>,
    loss_function: LossFunction,
    device: Device,
) -> Result<Box<dyn GradientTrainer>, TrainError> {
    let file = decoder::files::random(sizes, config.spec.train.seed).into();
    let decoder = open_decoder(sizes, &file, Parameters::All, config, &device)?;
    drop(file);
    build_trainer(config, loss_function, device, |_| decoder)
}

fn open_decoder(
    sizes: &Sizes,
    file: &Bytes,
    parameters: Parameters,
    config: &TrainerConfig<'_>,
    device: &Device,
) -> Result<Decoder, TrainError> {
    if device::is_cpu(device) {
        check_processor()?;
    }
    let format = config.half_format(device)?.unwrap_or(FloatDType::F32);
    Ok(Decoder::open(sizes, file, parameters, format, device)?)
}

/// Checks that this processor can run a [`Decoder`].
pub(crate) fn check_processor() -> Result<(), TrainError> {
    if has_vectors() {
        return Ok(());
    }
    Err(TrainError::Unsupported {
        model: "language",
        problem: "it needs a processor with AVX2 or NEON".to_owned(),
    })
}

/// A search may choose a size of images that the spec does not show.
fn check_input(architecture: &Architecture, input: &InputShape) -> Result<(), TrainError> {
    if let InputShape::Image([_, height, width]) = *input
        && let Some(problem) = architecture.refuses_size(height.min(width))
    {
        return Err(TrainError::Unsupported {
            model: "pretrained",
            problem: format!("data.image.size {problem}"),
        });
    }
    Ok(())
}

/// Checks that a published file has all tensors of a network, in their shapes.
///
/// # Errors
/// The first tensor that does not fit.
pub fn check_weights(architecture: &Architecture, weights: &[u8]) -> Result<(), SavedError> {
    if let Architecture::Decoder(sizes) = architecture {
        return DecoderFile::open(sizes, weights).map(drop);
    }
    let file = PublishedFile::open(weights)?;
    with_body!(architecture, |new| file.check(&new(&Device::flex())))
}

/// A GPU needs more rows at a time than the CPU to be busy.
const GPU_SCALE: usize = 4;

type Compute = dyn Fn(&BatchInput, usize) -> Result<Vec<f32>, TrainError> + Send + Sync;

/// A body that is not trained.
pub struct Frozen(Box<Compute>);

impl Frozen {
    /// - `weights`: a published or exported file.
    ///
    /// # Errors
    /// The weights do not fit the architecture, or the device cannot be opened.
    pub fn open(
        architecture: &Architecture,
        input: &InputShape,
        weights: &[u8],
        device: &DeviceSpec,
        precision: Precision,
    ) -> Result<Frozen, TrainError> {
        check_input(architecture, input)?;
        let file = PublishedFile::open(weights)?;
        let device = device::open(device)?.inner();
        let format = half::format(precision, &device).map_err(TrainError::Backend)?;
        with_body!(architecture, |new| {
            let body = new(&device);
            let values = file.values_for(&body)?;
            let body = replace_floats(body, values);
            Ok(Frozen::of(body, input.clone(), device, format))
        })
    }

    /// - `format`: that of the products, unless it is f32.
    fn of<B: Body>(
        mut body: B,
        shape: InputShape,
        device: Device,
        format: Option<FloatDType>,
    ) -> Frozen {
        if let Some(format) = format {
            body = cast_parameters(&body, format, B::ROUNDED);
        }
        let scale = if device::is_cpu(&device) {
            1
        } else {
            GPU_SCALE
        };
        Frozen(Box::new(move |input, rows| {
            let invalid = |problem| TrainError::Batch { rows, problem };
            check_input_length(input, rows, width(&shape)).map_err(invalid)?;
            B::features(input, width(&shape), scale, &|input, rows| {
                let mut input = B::Input::on(&device, input, rows, &shape).map_err(invalid)?;
                if let Some(format) = format {
                    input = input.cast(format);
                }
                let features = body.forward(input, &mut Pass::default());
                read_floats(cast(features, FloatDType::F32))
            })
        }))
    }

    /// Shape `[rows, features]`.
    ///
    /// # Errors
    /// The input has another shape.
    pub fn features(&self, input: &BatchInput, rows: usize) -> Result<Vec<f32>, TrainError> {
        (self.0)(input, rows)
    }
}
