//! A narrow network of each family, with a batch whose sums are as long as in real training.
//! `pytorch.py` has the same networks.

use bonfire_engine::{GradientTrainer, TrainerConfig, build_network};
use bonfire_spec::dataset::{BlobRef, InputShape, NO_TOKEN, OutputShape, PAD};
use bonfire_spec::id::Digest;
use bonfire_spec::network::{
    Architecture, Bert, Embeddings, Encoder, Family, ImageEmbeddings, ImagePreprocessing, Network,
    Resnet,
};
use bonfire_spec::spec::*;
use bonfire_spec::{Batch, BatchInput, BatchTarget};
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};

use crate::support::{Toy, classes, noise, toy};

const CLASSES: usize = 32;
const WIDTH: usize = 32;
const CONTEXT: usize = 128;
/// Number of different tokens in the texts.
const TOKENS: usize = 100;

pub struct Case {
    pub name: &'static str,
    pub batch: Batch,
    toy: Toy,
    /// The file with the weights of a pretrained network.
    published: Vec<u8>,
}

impl Case {
    fn new(name: &'static str, model: ModelSpec, input: InputShape, rows: usize) -> Case {
        let values = |width: u32| {
            let value = |at| 0.3 + noise(1, at);
            BatchInput::Values((0..rows as u64 * u64::from(width)).map(value).collect())
        };
        let batch = Batch {
            rows,
            input: match input {
                InputShape::Features(width) => values(width),
                InputShape::Image(sides) => values(sides.iter().product()),
                InputShape::Bytes { .. } => BatchInput::Tokens(ids(1, rows * CONTEXT, TOKENS)),
            },
            target: BatchTarget::Classes(ids(2, rows, CLASSES)),
            ..Batch::default()
        };
        let mut toy = toy(model, input, classes(CLASSES), rows).keeping_gradients();
        toy.spec.loss.label_smoothing = 0.0;
        toy.spec.loss.class_weights = ClassWeights::None;
        Case {
            name,
            batch,
            toy,
            published: Vec::new(),
        }
    }

    fn predicting_bytes(mut self) -> Case {
        self.toy.output = OutputShape::NextByte;
        self.toy.spec.task = Some(Task::LanguageModel);
        self.batch.target = BatchTarget::Tokens(ids(2, self.batch.rows * CONTEXT, TOKENS));
        self
    }

    fn padded_with(mut self, padding: i32) -> Case {
        if let BatchInput::Tokens(tokens) = &mut self.batch.input {
            for (row, text) in tokens.chunks_mut(CONTEXT).enumerate() {
                text[CONTEXT - row % 50..].fill(padding);
            }
        }
        self
    }

    /// - `norms`: the mean weight and the mean bias of the normalisations.
    fn with_weights(mut self, shapes: &[(String, Vec<usize>)], norms: [f32; 2]) -> Case {
        let values = |(seed, (name, shape)): (usize, &(String, Vec<usize>))| {
            let (mean, bound) = match (name.rsplit('.').next(), shape.len()) {
                (Some("weight"), 1) => (norms[0], 0.3 * norms[0]),
                (Some("bias"), 1) => (norms[1], 0.3),
                (Some("running_var"), 1) => (1.0, 0.3),
                (_, 1) => (0.0, 0.3),
                _ => (
                    0.0,
                    (3.0 / shape[1..].iter().product::<usize>() as f32).sqrt(),
                ),
            };
            let value = |at| mean + bound * noise(10 + seed as u64, at as u64);
            let values = (0..shape.iter().product::<usize>()).map(value);
            values.flat_map(f32::to_le_bytes).collect()
        };
        let values: Vec<Vec<u8>> = shapes.iter().enumerate().map(values).collect();
        let tensors = shapes.iter().zip(&values).map(|((name, shape), values)| {
            let tensor = TensorView::new(Dtype::F32, shape.clone(), values);
            (name, tensor.unwrap())
        });
        self.published = safetensors::serialize(tensors, None).unwrap();
        self
    }

    pub fn build(&self, device: DeviceSpec, precision: Precision) -> Box<dyn GradientTrainer> {
        let mut toy = self.toy.clone();
        toy.spec.train.precision = precision;
        let config = TrainerConfig {
            device,
            pretrained: self.published.clone().into(),
            ..toy.config()
        };
        let mut trainer = build_network(&config).unwrap();
        // A new head has only zeros, so the body would get no gradient.
        let mut saved = trainer.save().unwrap();
        let (header, tensors) = SafeTensors::read_metadata(&saved.weights).unwrap();
        if let Some(head) = tensors.info("head.weight") {
            let (start, end) = head.data_offsets;
            let words = saved.weights[8 + header..][start..end].chunks_mut(4);
            for (at, word) in words.enumerate() {
                word.copy_from_slice(&(0.2 * noise(3, at as u64)).to_le_bytes());
            }
            trainer.load(&saved).unwrap();
        }
        trainer
    }
}

/// Numbers below `end`. A few of them are very frequent, like the space in a text.
fn ids(seed: u64, count: usize, end: usize) -> Vec<i32> {
    let id = |at| (noise(seed, at).abs().powi(3) * end as f32) as i32;
    (0..count as u64).map(id).collect()
}

fn pretrained(architecture: Architecture) -> ModelSpec {
    ModelSpec::Pretrained(PretrainedSpec {
        name: "narrow".to_owned(),
        train: TrainedPart::All,
        lora: Default::default(),
        dropout: 0.0,
        network: Some(Box::new(Network {
            source: None,
            license: None,
            weights: BlobRef {
                digest: Digest::of(&[]),
                bytes: 0,
            },
            tokenizer: None,
            features_in_bf16: false,
            architecture,
        })),
    })
}

fn resnet() -> Case {
    const SIDE: u32 = 128;
    const INNER: usize = 16;
    let mut shapes = Vec::new();
    let mut add = |conv: String, norm: String, size, inputs, outputs| {
        shapes.push((format!("{conv}.weight"), vec![outputs, inputs, size, size]));
        for part in ["weight", "bias", "running_mean", "running_var"] {
            shapes.push((format!("{norm}.{part}"), vec![outputs]));
        }
    };
    add("conv1".to_owned(), "bn1".to_owned(), 7, 3, 64);

    for stage in 1..=4 {
        let name = |part: &str| format!("layer{stage}.0.{part}");
        add(name("conv1"), name("bn1"), 1, 64, INNER);
        add(name("conv2"), name("bn2"), 3, INNER, INNER);
        add(name("conv3"), name("bn3"), 1, INNER, 64);
        if stage > 1 {
            add(name("downsample.0"), name("downsample.1"), 1, 64, 64);
        }
    }

    let model = pretrained(Architecture::Resnet(Resnet {
        blocks: [1; 4],
        channels: [INNER as u32; 4],
        bottleneck: true,
        preprocessing: ImagePreprocessing::plain(SIDE),
    }));

    // These weights keep the inputs of ReLU away from zero. Otherwise the few of them whose sign
    // changes by rounding would cause most of the error, here and in PyTorch, and hide that of the
    // sums.
    Case::new("resnet", model, InputShape::Image([3, SIDE, SIDE]), 16)
        .with_weights(&shapes, [0.2, 2.0])
}

fn bert(text: InputShape) -> Case {
    let tables = [("word", TOKENS), ("position", CONTEXT), ("token_type", 2)];
    let table = |(name, rows)| {
        let name = format!("embeddings.{name}_embeddings.weight");
        (name, vec![rows, WIDTH])
    };
    let mut shapes = tables.map(table).to_vec();
    let mut add = |layer: &str, shape: &[usize]| {
        shapes.push((format!("{layer}.weight"), shape.to_vec()));
        shapes.push((format!("{layer}.bias"), vec![WIDTH]));
    };
    add("embeddings.LayerNorm", &[WIDTH]);
    let attention = ["self.query", "self.key", "self.value", "output.dense"];
    for layer in attention {
        add(&format!("encoder.layer.0.attention.{layer}"), &[WIDTH; 2]);
    }

    add("encoder.layer.0.attention.output.LayerNorm", &[WIDTH]);
    add("encoder.layer.0.intermediate.dense", &[WIDTH; 2]);
    add("encoder.layer.0.output.dense", &[WIDTH; 2]);
    add("encoder.layer.0.output.LayerNorm", &[WIDTH]);
    let model = pretrained(Architecture::Bert(Bert {
        layers: 1,
        heads: 2,
        width: WIDTH as u32,
        inner_width: WIDTH as u32,
        vocabulary: TOKENS as u32,
        positions: CONTEXT as u32,
        token_types: 2,
        epsilon: 1e-12,
        dropout: 0.0,
        attention_dropout: 0.0,
    }));
    let case = Case::new("bert", model, text, 32);
    case.padded_with(NO_TOKEN).with_weights(&shapes, [1.0, 0.0])
}

/// It has all parts of a ViT, and also scales its branches.
fn dinov2() -> Case {
    const SIDE: u32 = 64;
    const PATCH: usize = 8;
    let name = |name: &str, shape: &[usize]| (name.to_owned(), shape.to_vec());
    let mut shapes = vec![
        name("embeddings.cls_token", &[1, 1, WIDTH]),
        name("embeddings.position_embeddings", &[1, 65, WIDTH]),
        name("encoder.layer.0.layer_scale1.lambda1", &[WIDTH]),
        name("encoder.layer.0.layer_scale2.lambda1", &[WIDTH]),
    ];
    let mut add = |layer: &str, shape: &[usize]| {
        shapes.push((format!("{layer}.weight"), shape.to_vec()));
        shapes.push((format!("{layer}.bias"), vec![WIDTH]));
    };
    add(
        "embeddings.patch_embeddings.projection",
        &[WIDTH, 3, PATCH, PATCH],
    );

    for layer in [
        "attention.query",
        "attention.key",
        "attention.value",
        "output.dense",
    ] {
        add(&format!("encoder.layer.0.attention.{layer}"), &[WIDTH; 2]);
    }

    add("encoder.layer.0.mlp.fc1", &[WIDTH; 2]);
    add("encoder.layer.0.mlp.fc2", &[WIDTH; 2]);
    for norm in [
        "encoder.layer.0.norm1",
        "encoder.layer.0.norm2",
        "layernorm",
    ] {
        add(norm, &[WIDTH]);
    }

    let model = pretrained(Architecture::Encoder(Encoder {
        family: Family::Dinov2,
        layers: 1,
        heads: 2,
        width: WIDTH as u32,
        inner_width: WIDTH as u32,
        epsilon: 1e-6,
        dropout: 0.0,
        attention_dropout: 0.0,
        embeddings: Embeddings::Image(ImageEmbeddings {
            patch: PATCH as u32,
            grid: SIDE / PATCH as u32,
            preprocessing: ImagePreprocessing::plain(SIDE),
        }),
    }));

    Case::new("dinov2", model, InputShape::Image([3, SIDE, SIDE]), 64)
        .with_weights(&shapes, [1.0, 0.0])
}

pub fn cases() -> Vec<Case> {
    let mlp = |activation, norm| ModelSpec::Mlp {
        hidden: vec![WIDTH as u32; 2],
        activation,
        dropout: 0.0,
        norm,
    };

    let cnn = |activation, norm| ModelSpec::Cnn {
        channels: vec![16, 16],
        kernel: 3,
        hidden: WIDTH as u32,
        activation,
        dropout: 0.0,
        norm,
    };

    let transformer = || ModelSpec::Transformer {
        layers: 1,
        heads: 2,
        width: WIDTH as u32,
        dropout: 0.0,
    };

    let table = |name, model| Case::new(name, model, InputShape::Features(64), 4_096);
    let images = |name, model| Case::new(name, model, InputShape::Image([3, 32, 32]), 64);
    let text = || InputShape::Bytes {
        context: CONTEXT as u32,
    };
    vec![
        images("linear", ModelSpec::Linear),
        table("mlp-batch", mlp(Activation::Gelu, Norm::Batch)),
        table("mlp-layer", mlp(Activation::Silu, Norm::Layer)),
        images("cnn-batch", cnn(Activation::Relu, Norm::Batch)),
        images("cnn-layer", cnn(Activation::Tanh, Norm::Layer)),
        Case::new("decoder", transformer(), text(), 64).predicting_bytes(),
        Case::new("encoder", transformer(), text(), 64).padded_with(PAD.into()),
        resnet(),
        bert(text()),
        dinov2(),
    ]
}
