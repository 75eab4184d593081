//! The decoder of the Llama family. Its fields have the names of transformers, so the path of a
//! trained tensor is its published name.

pub(super) mod files;

use std::f64::consts::TAU;
use std::sync::Arc;

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{HAS_TARGET, InputShape, VOCABULARY};
use bonfire_spec::network::Decoder as Sizes;
use bonfire_spec::spec::language_model::Lora;
use burn::module::{Initializer, Module, Param};
use burn::nn::{Dropout, DropoutConfig};
use burn::tensor::{DType, Device, FloatDType, Tensor, TensorData};
use bytes::Bytes;

use self::files::{ADAPTER_NAMES, DecoderFile, EMBEDDINGS, OUTPUT};
use crate::device::is_cpu;
use crate::error::SavedError;
use crate::kernels::{
    Adapter, Bits, DropoutMask, FrozenLayer, FrozenValues, Heads, KeptKeys, PackedAttention,
    Rotation, add, cast, dropout, frozen_linear, rms_norm, select_rows, swiglu, tensor_linear,
};
use crate::networks::net::{Net, NetInput, Pass, tokens_of};
use crate::numbers::packing::Packed;
use crate::numbers::shapes::{check_ids, width};

/// Which tensors of a [`Decoder`] are parameters. The others are read from its file.
#[derive(Clone, Copy)]
pub(crate) enum Parameters {
    None,
    All,
    NewAdapters(Lora),
    /// Those in the file.
    TrainedAdapters(Lora),
}

/// Source: Touvron et al. 2023, <https://arxiv.org/abs/2302.13971>.
#[derive(Module, Debug)]
pub(crate) struct Decoder {
    embed_tokens: Dense,
    layers: Vec<Block>,
    norm: Norm,
    /// `None` if the embeddings serve for this too.
    lm_head: Option<Dense>,
    #[module(skip)]
    heads: Heads,
    #[module(skip)]
    frequencies: Arc<[f32]>,
}

#[derive(Module, Debug)]
struct Block {
    input_layernorm: Norm,
    self_attn: Attention,
    post_attention_layernorm: Norm,
    mlp: FeedForward,
}

#[derive(Module, Debug)]
struct Attention {
    q_proj: Dense,
    k_proj: Dense,
    v_proj: Dense,
    o_proj: Dense,
    q_norm: Option<Norm>,
    k_norm: Option<Norm>,
}

#[derive(Module, Debug)]
struct FeedForward {
    gate_proj: Dense,
    up_proj: Dense,
    down_proj: Dense,
}

#[derive(Module, Debug)]
struct Dense {
    weight: Option<Param<Tensor<2>>>,
    bias: Option<Param<Tensor<1>>>,
    lora: Option<LowRank>,
    /// Is used if there is no `weight`.
    #[module(skip)]
    published: FrozenLayer,
    /// The published weight and bias, if a GPU multiplies with them.
    #[module(skip)]
    on_gpu: Option<(Tensor<2>, Option<Tensor<1>>)>,
    /// That of the factors of its products. All other values are in f32.
    #[module(skip)]
    format: FloatDType,
}

#[derive(Module, Debug)]
struct LowRank {
    a: Param<Tensor<2>>,
    b: Param<Tensor<2>>,
    dropout: Dropout,
    #[module(skip)]
    scale: f32,
}

#[derive(Module, Debug)]
struct Norm {
    weight: Option<Param<Tensor<1>>>,
    /// Is used if there is no `weight`.
    #[module(skip)]
    published: Tensor<1>,
    #[module(skip)]
    epsilon: f32,
}

impl Decoder {
    /// - `file`: a published or exported file. The decoder shares its memory.
    /// - `device`: gets the frozen tensors. Parameters are created on the CPU.
    ///
    /// # Errors
    /// The file lacks a tensor, or has it in another shape.
    pub fn open(
        sizes: &Sizes,
        file: &Bytes,
        parameters: Parameters,
        format: FloatDType,
        device: &Device,
    ) -> Result<Decoder, SavedError> {
        let cpu = Device::flex();
        let builder = Builder {
            sizes,
            bytes: file,
            file: DecoderFile::open(sizes, file)?,
            parameters,
            format,
            cpu: if device.is_autodiff() {
                cpu.autodiff()
            } else {
                cpu
            },
            device: device.clone().inner(),
        };
        let layers = (0..sizes.layers).map(|layer| builder.block(&format!("layers.{layer}")));
        Ok(Decoder {
            embed_tokens: builder.dense(
                EMBEDDINGS,
                if sizes.is_tied {
                    Role::Output
                } else {
                    Role::Table
                },
            )?,
            layers: layers.collect::<Result<_, _>>()?,
            norm: builder.norm("norm")?,
            lm_head: (!sizes.is_tied)
                .then(|| builder.dense(OUTPUT, Role::Output))
                .transpose()?,
            heads: Heads {
                of_queries: sizes.heads as usize,
                of_keys: sizes.key_heads as usize,
                width: sizes.head_width as usize,
                window: sizes.window.map_or(usize::MAX, |window| window as usize),
            },
            frequencies: frequencies(sizes),
        })
    }

    /// The logits for [`Packed::outputs`], shape `[outputs, vocabulary]`.
    ///
    /// - `kept`: the keys of earlier passes, for each layer. Gets those of this pass.
    pub fn logits(
        &self,
        input: &Packed,
        device: &Device,
        mut kept: Option<&mut Vec<KeptKeys>>,
    ) -> Tensor<2> {
        let bits = if kept.is_some() {
            Bits::Any
        } else {
            Bits::OfRowAlone
        };
        if let Some(kept) = &mut kept {
            kept.resize(self.layers.len(), KeptKeys::default());
        }
        let rotation = Rotation::new(&self.frequencies, &input.positions, device);
        let packed_attention = PackedAttention::new(self.heads, &input.spans);

        let mut x = self.embed_tokens.rows(&input.tokens, device);
        for (index, block) in self.layers.iter().enumerate() {
            let attention = &block.self_attn;
            let normed = block.input_layernorm.forward(x.clone());
            let turned = |dense: &Dense, norm: &Option<Norm>| {
                let heads = dense.forward(normed.clone(), bits);
                rotation.apply(match norm {
                    Some(norm) => norm.forward(heads),
                    None => heads,
                })
            };
            let tensors = [
                turned(&attention.q_proj, &attention.q_norm),
                turned(&attention.k_proj, &attention.k_norm),
                attention.v_proj.forward(normed, bits),
            ];
            let kept = kept.as_mut().map(|kept| &mut kept[index]);
            let mut attended = packed_attention.apply(tensors, kept);

            // From here on, no token reads another one.
            if index + 1 == self.layers.len() && !input.has_all_outputs() {
                x = select_rows(x, &input.outputs);
                attended = select_rows(attended, &input.outputs);
            }
            x = add(x, attention.o_proj.forward(attended, bits));

            let mlp = &block.mlp;
            let normed = block.post_attention_layernorm.forward(x.clone());
            let inner = swiglu(
                mlp.gate_proj.forward(normed.clone(), bits),
                mlp.up_proj.forward(normed, bits),
            );
            x = add(x, mlp.down_proj.forward(inner, bits));
        }

        let output = self.lm_head.as_ref().unwrap_or(&self.embed_tokens);
        output.forward(self.norm.forward(x), bits)
    }
}

impl Net for Decoder {
    type Input = DecoderInput;

    fn forward(&self, input: DecoderInput, _pass: &mut Pass) -> Tensor<2> {
        self.logits(&input.packed, &input.device, None)
    }
}

#[derive(Clone)]
pub(crate) struct DecoderInput {
    packed: Packed,
    device: Device,
}

impl NetInput for DecoderInput {
    fn on(
        device: &Device,
        input: BatchInput,
        rows: usize,
        shape: &InputShape,
    ) -> Result<Self, String> {
        let tokens = tokens_of(input, rows, width(shape))?;
        // Each example of a tokenizer has a marked token. Bytes have no marks.
        let packed = if tokens.iter().any(|token| *token >= HAS_TARGET) {
            Packed::of_examples(tokens.chunks(width(shape)))
        } else {
            check_ids("token", &tokens, VOCABULARY as usize)?;
            Packed::of_windows(&tokens, width(shape))
        };
        Ok(DecoderInput {
            packed,
            device: device.clone(),
        })
    }
}

impl Dense {
    fn forward(&self, x: Tensor<2>, bits: Bits) -> Tensor<2> {
        let x = cast(x, self.format);
        let trained = self.weight.as_ref().map(|weight| {
            let bias = self.bias.as_ref().map(|bias| self.rounded(bias));
            (self.rounded(weight), bias)
        });
        let Some((weight, bias)) = trained.or_else(|| self.on_gpu.clone()) else {
            let adapter = self.lora.as_ref().map(|lora| Adapter {
                a: self.rounded(&lora.a),
                b: self.rounded(&lora.b),
                scale: lora.scale,
                dropout: DropoutMask::draw(&lora.dropout, &x.device()),
            });
            return cast(
                frozen_linear(&self.published, adapter, x, bits),
                FloatDType::F32,
            );
        };

        let y = cast(tensor_linear(weight, bias, x.clone()), FloatDType::F32);
        let Some(lora) = &self.lora else {
            return y;
        };
        let narrow = tensor_linear(self.rounded(&lora.a), None, dropout(&lora.dropout, x));
        let change = tensor_linear(self.rounded(&lora.b), None, narrow.mul_scalar(lora.scale));
        y + cast(change, FloatDType::F32)
    }

    fn rounded<const D: usize>(&self, parameter: &Param<Tensor<D>>) -> Tensor<D> {
        cast(parameter.val(), self.format)
    }

    fn rows(&self, rows: &[usize], device: &Device) -> Tensor<2> {
        if let Some(weight) = &self.weight {
            return select_rows(weight.val(), rows);
        }
        let shape = [rows.len(), self.published.inputs];
        Tensor::from_data(TensorData::new(self.published.rows(rows), shape), device)
    }
}

impl Norm {
    fn forward(&self, x: Tensor<2>) -> Tensor<2> {
        let published = || self.published.clone();
        let weight = self.weight.as_ref().map_or_else(published, Param::val);
        rms_norm(weight, self.epsilon, x)
    }
}

/// What the weights of a [`Dense`] are used for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A layer of a block, which may have an adapter.
    Hidden,
    Output,
    /// Only some of its rows are read.
    Table,
}

struct Builder<'a> {
    sizes: &'a Sizes,
    bytes: &'a Bytes,
    file: DecoderFile<'a>,
    parameters: Parameters,
    format: FloatDType,
    cpu: Device,
    device: Device,
}

impl Builder<'_> {
    fn block(&self, path: &str) -> Result<Block, SavedError> {
        let dense = |name| self.dense(&format!("{path}.{name}"), Role::Hidden);
        let norm = |name| self.norm(&format!("{path}.{name}"));
        let head_norm = |name| self.sizes.has_head_norms.then(|| norm(name)).transpose();
        Ok(Block {
            input_layernorm: norm("input_layernorm")?,
            self_attn: Attention {
                q_proj: dense("self_attn.q_proj")?,
                k_proj: dense("self_attn.k_proj")?,
                v_proj: dense("self_attn.v_proj")?,
                o_proj: dense("self_attn.o_proj")?,
                q_norm: head_norm("self_attn.q_norm")?,
                k_norm: head_norm("self_attn.k_norm")?,
            },
            post_attention_layernorm: norm("post_attention_layernorm")?,
            mlp: FeedForward {
                gate_proj: dense("mlp.gate_proj")?,
                up_proj: dense("mlp.up_proj")?,
                down_proj: dense("mlp.down_proj")?,
            },
        })
    }

    fn dense(&self, path: &str, role: Role) -> Result<Dense, SavedError> {
        let is_adapted = role == Role::Hidden;
        let weight = format!("{path}.weight");
        let bias = Some(format!("{path}.bias")).filter(|bias| self.file.has(bias));
        let tensor = self.file.tensor(&weight)?;
        let [outputs, inputs] = [0, 1].map(|axis| tensor.shape()[axis]);
        let published = FrozenLayer {
            values: files::frozen(self.bytes, &tensor),
            inputs,
            bias: bias
                .as_ref()
                .map(|bias| self.file.floats(bias))
                .transpose()?
                .map(Arc::from),
        };

        let mut dense = Dense {
            weight: None,
            bias: None,
            lora: None,
            published,
            on_gpu: None,
            format: self.format,
        };
        let is_frozen = !matches!(self.parameters, Parameters::All);
        if is_frozen && role != Role::Table && !is_cpu(&self.device) {
            let bias = bias.as_ref().map(|bias| self.on_gpu(bias, [outputs]));
            dense.on_gpu = Some((self.on_gpu(&weight, [outputs, inputs])?, bias.transpose()?));
        }

        let low_rank = |lora: Lora, [a, b]: [Param<Tensor<2>>; 2]| LowRank {
            a,
            b,
            dropout: DropoutConfig::new(lora.dropout).init(),
            scale: lora.scale() as f32,
        };
        match self.parameters {
            Parameters::All => {
                // Otherwise the file would stay in memory.
                dense.published.values = FrozenValues::Converted(Arc::default());
                dense.weight = Some(self.parameter(&weight, [outputs, inputs])?);
                dense.bias = bias
                    .map(|bias| self.parameter(&bias, [outputs]))
                    .transpose()?;
            }
            // As in PEFT, a new adapter changes nothing.
            Parameters::NewAdapters(lora) if is_adapted => {
                let rank = lora.rank as usize;
                let max = (inputs as f64).sqrt().recip();
                let a = Initializer::Uniform { min: -max, max }.init([rank, inputs], &self.cpu);
                let b = Initializer::Zeros.init([outputs, rank], &self.cpu);
                dense.lora = Some(low_rank(lora, [a, b]));
            }
            Parameters::TrainedAdapters(lora) if is_adapted => {
                let rank = lora.rank as usize;
                let [a, b] = ADAPTER_NAMES.map(|(own, _)| format!("{path}.{own}"));
                let both = [
                    self.parameter(&a, [rank, inputs])?,
                    self.parameter(&b, [outputs, rank])?,
                ];
                dense.lora = Some(low_rank(lora, both));
            }
            _ => {}
        }
        Ok(dense)
    }

    fn norm(&self, path: &str) -> Result<Norm, SavedError> {
        let name = format!("{path}.weight");
        let published = self.file.floats(&name)?;
        let is_trained = matches!(self.parameters, Parameters::All);
        Ok(Norm {
            weight: is_trained
                .then(|| self.parameter(&name, [published.len()]))
                .transpose()?,
            published: Tensor::from_data(&published[..], &self.device),
            epsilon: self.sizes.epsilon as f32,
        })
    }

    fn parameter<const D: usize>(
        &self,
        name: &str,
        shape: [usize; D],
    ) -> Result<Param<Tensor<D>>, SavedError> {
        self.file.check(name, &shape)?;
        let values = TensorData::new(self.file.floats(name)?, shape);
        Ok(Param::from_tensor(Tensor::from_data(values, &self.cpu)))
    }

    fn on_gpu<const D: usize>(
        &self,
        name: &str,
        shape: [usize; D],
    ) -> Result<Tensor<D>, SavedError> {
        let values = TensorData::new(self.file.floats(name)?, shape);
        Ok(Tensor::from_data(
            values,
            (&self.device, DType::from(self.format)),
        ))
    }
}

/// The angle by which each pair of a head turns from one position to the next.
fn frequencies(sizes: &Sizes) -> Arc<[f32]> {
    let frequency = |pair: u32| {
        let plain = libm::pow(
            sizes.theta,
            -f64::from(2 * pair) / f64::from(sizes.head_width),
        );
        let Some(stretch) = sizes.stretch else {
            return plain as f32;
        };
        // Short waves stay, long ones are stretched, and those between are blended.
        let turns = stretch.original_max_position_embeddings * plain / TAU;
        let kept = (turns - stretch.low_freq_factor)
            / (stretch.high_freq_factor - stretch.low_freq_factor);
        let kept = kept.clamp(0.0, 1.0);
        (kept * plain + (1.0 - kept) * plain / stretch.factor) as f32
    };
    (0..sizes.head_width / 2).map(frequency).collect()
}
