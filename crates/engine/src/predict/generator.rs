//! Continues texts with a language model, and measures how well it predicts given answers.

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::{HAS_TARGET, InputShape, OutputShape, PAD};
use bonfire_spec::network::Decoder as Sizes;
use bonfire_spec::spec::language_model::{Lora, PASS_TOKENS};
use bonfire_spec::spec::{ModelSpec, Spec};
use burn::tensor::{Device, FloatDType, Tensor};
use bytes::Bytes;

use super::predictor::Predictor;
use crate::device::read::read_floats;
use crate::error::TrainError;
use crate::kernels::{KeptKeys, argmax, log_softmax};
use crate::networks::model::{Transformer, TransformerConfig, TransformerRole};
use crate::networks::module;
use crate::numbers::packing::{Packed, read_length, runs};
use crate::numbers::random::{Random, hash};
use crate::pretrained::{Decoder, Parameters, check_processor};
use crate::train::codec::find_weights;

/// The texts that are continued together have about so many tokens at their end. This limits the
/// memory for their keys.
const TOKENS_TOGETHER: usize = 1 << 14;

/// How the next token is chosen.
#[derive(Clone, Copy, Debug)]
pub struct Sampling {
    /// 0 takes the most probable token.
    pub temperature: f64,
    /// Only the most probable tokens that together have this probability are drawn.
    pub top_p: f64,
    pub seed: u64,
}

impl Sampling {
    pub const GREEDY: Sampling = Sampling {
        temperature: 0.0,
        top_p: 1.0,
        seed: 0,
    };
}

/// How well a model predicts the trained tokens of an example.
#[derive(Clone, Copy, Debug, Default)]
pub struct Score {
    /// The sum of their cross-entropies.
    pub loss: f64,
    pub tokens: u64,
    /// Whether each is the most probable one, so that the model would write them by itself.
    pub is_exact: bool,
}

/// A trained language model on the CPU.
pub struct Generator {
    network: Network,
    /// The number of last tokens that the model reads.
    context: usize,
    /// The number of outputs that are tokens.
    vocabulary: usize,
}

enum Network {
    Decoder(Box<Decoder>),
    OfBytes(Box<Transformer>),
    /// It cannot keep keys, so it reads each text again for each byte.
    Custom(Box<Predictor>),
}

impl Generator {
    /// - `weights`: as for [`Predictor::open`].
    ///
    /// # Errors
    /// The weights do not belong to the spec's model, or that is no language model.
    pub fn open(
        spec: &Spec,
        input: &InputShape,
        output: &OutputShape,
        weights: &Bytes,
    ) -> Result<Generator, TrainError> {
        if let Some(sizes) = spec.model.decoder() {
            return Generator::of_decoder(sizes, spec.model.lora(), weights);
        }
        if let InputShape::Bytes { context } = input
            && let Some(sizes) = spec.model.llama(*context)
        {
            let mut generator = Generator::of_decoder(&sizes, None, weights)?;
            if *output == OutputShape::NextByte {
                generator.vocabulary = PAD.into();
            }
            return Ok(generator);
        }
        let (InputShape::Bytes { context }, OutputShape::NextByte) = (input, output) else {
            let problem = "only language models continue texts".to_owned();
            return Err(TrainError::Batch { rows: 0, problem });
        };

        let context = *context as usize;
        let network = match spec.model {
            ModelSpec::Transformer {
                layers,
                heads,
                width,
                ..
            } if check_processor().is_ok() => {
                let config = TransformerConfig {
                    context,
                    layers: layers as usize,
                    heads: heads as usize,
                    width: width as usize,
                    dropout: 0.0,
                    role: TransformerRole::Decoder,
                    outputs: usize::from(PAD) + 1,
                };
                let (net, layout) = module::initialize(config.init(&Device::flex().autodiff()));
                let paths = layout.parameters.iter().map(|entry| entry.path.clone());
                let values = find_weights(weights, &layout)?
                    .into_iter()
                    .map(<[u8]>::to_vec);
                let net = module::replace_floats(net, paths.zip(values).collect());
                Network::OfBytes(Box::new(burn::module::Module::valid(&net)))
            }
            _ => Network::Custom(Box::new(Predictor::open(spec, input, output, weights)?)),
        };
        Ok(Generator {
            network,
            context,
            vocabulary: PAD.into(),
        })
    }

    /// - `lora`: `None` leaves out any adapters that the file has.
    ///
    /// # Errors
    /// The weights do not have these sizes.
    pub fn of_decoder(
        sizes: &Sizes,
        lora: Option<Lora>,
        weights: &Bytes,
    ) -> Result<Generator, TrainError> {
        check_processor()?;
        let parameters = lora.map_or(Parameters::None, Parameters::TrainedAdapters);
        let decoder = Decoder::open(sizes, weights, parameters, FloatDType::F32, &Device::flex())?;
        Ok(Generator {
            network: Network::Decoder(Box::new(decoder)),
            context: sizes.positions as usize,
            vocabulary: sizes.vocabulary as usize,
        })
    }

    /// Continues each prompt by up to `limit` tokens. No prompt may be empty.
    ///
    /// - `take`: gets the index of a prompt with each new token, and returns whether that text goes
    ///   on.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the model fails.
    pub fn generate(
        &mut self,
        prompts: &[Vec<u32>],
        limit: usize,
        sampling: Sampling,
        take: &mut dyn FnMut(usize, u32) -> bool,
    ) -> Result<(), TrainError> {
        let lengths: Vec<usize> = prompts
            .iter()
            .map(|prompt| self.context.min(prompt.len() + limit))
            .collect();
        for together in runs(&lengths, TOKENS_TOGETHER) {
            let text = |index: usize| Text {
                index,
                tokens: prompts[index].clone(),
                places: Vec::new(),
                random: Random(hash(
                    &[sampling.seed, index as u64].map(u64::to_le_bytes).concat(),
                )),
            };
            let mut texts: Vec<Text> = together.map(text).collect();
            let mut kept = Kept::default();
            for _ in 0..limit {
                if texts.is_empty() {
                    break;
                }
                let logits = self.next_logits(&mut texts, &mut kept)?;
                let mut rows = logits.chunks(logits.len() / texts.len());
                texts.retain_mut(|text| {
                    let logits = &rows.next().unwrap_or_default()[..self.vocabulary];
                    let token = choose(logits, sampling, &mut text.random) as u32;
                    text.tokens.push(token);
                    take(text.index, token)
                });
            }
        }
        Ok(())
    }

    /// A row of logits for each text.
    fn next_logits(&mut self, texts: &mut [Text], kept: &mut Kept) -> Result<Vec<f32>, TrainError> {
        let context = self.context;
        let logits = match &mut self.network {
            Network::Decoder(decoder) => {
                let input = kept.pack(texts, context);
                decoder.logits(&input, &Device::flex(), Some(&mut kept.layers))
            }
            Network::OfBytes(transformer) => {
                let input = kept.pack(texts, context);
                transformer.logits(&input, &mut kept.layers)
            }
            Network::Custom(predictor) => return logits_of_windows(predictor, texts, context),
        };
        read_floats(logits)
    }

    /// - `examples`: tokens, with [`HAS_TARGET`] on each one that comes before a trained token.
    ///
    /// # Errors
    /// The model is not pretrained.
    pub fn score(&self, examples: &[Vec<i32>]) -> Result<Vec<Score>, TrainError> {
        let Network::Decoder(decoder) = &self.network else {
            let problem = "only pretrained language models read examples".to_owned();
            return Err(TrainError::Batch { rows: 0, problem });
        };

        let lengths: Vec<usize> = examples
            .iter()
            .map(|example| read_length(example))
            .collect();
        let mut scores = Vec::new();
        for pass in runs(&lengths, PASS_TOKENS)
            .into_iter()
            .filter(|pass| !pass.is_empty())
        {
            let examples = &examples[pass];
            let input = Packed::of_examples(examples.iter().map(Vec::as_slice));
            let logits: Tensor<2> = decoder.logits(&input, &Device::flex(), None);
            let log_p = read_floats(log_softmax(logits))?;
            let mut rows = log_p.chunks(self.vocabulary);
            for example in examples {
                let mut score = Score {
                    is_exact: true,
                    ..Score::default()
                };
                let pairs = example
                    .array_windows()
                    .filter(|[token, _]| *token >= HAS_TARGET);
                for ([_, next], log_p) in pairs.zip(&mut rows) {
                    let target = (next & !HAS_TARGET) as usize;
                    score.loss -= f64::from(log_p[target]);
                    score.tokens += 1;
                    score.is_exact &= argmax(log_p) == target;
                }
                scores.push(score);
            }
        }
        Ok(scores)
    }
}

/// A text that goes on.
struct Text {
    /// That of its prompt.
    index: usize,
    tokens: Vec<u32>,
    /// Of the tokens whose keys are kept.
    places: Vec<usize>,
    random: Random,
}

impl Text {
    fn window(&self, context: usize) -> &[u32] {
        &self.tokens[self.tokens.len().saturating_sub(context)..]
    }
}

/// The keys and values of the tokens that a model has read.
#[derive(Default)]
struct Kept {
    layers: Vec<KeptKeys>,
    places: usize,
}

impl Kept {
    /// The tokens that the model must still read to predict the next one of each text.
    fn pack(&mut self, texts: &mut [Text], context: usize) -> Packed {
        // When a text outgrows the context, all its tokens get other positions.
        if self.places > 0 && texts.iter().all(|text| text.tokens.len() <= context) {
            let last = texts
                .iter_mut()
                .map(|text| (text.tokens[text.places.len()], &mut text.places));
            let packed = Packed::following(last, self.places);
            self.places += packed.tokens.len();
            return packed;
        }

        let windows: Vec<Vec<u32>> = texts
            .iter()
            .map(|text| text.window(context).to_vec())
            .collect();
        let (mut packed, places) = Packed::of(&windows);
        for (text, places) in texts.iter_mut().zip(places) {
            packed.outputs.extend(places.last());
            text.places = places;
        }
        self.layers.clear();
        self.places = packed.tokens.len();
        packed
    }
}

fn logits_of_windows(
    predictor: &mut Predictor,
    texts: &[Text],
    context: usize,
) -> Result<Vec<f32>, TrainError> {
    let mut tokens = Vec::with_capacity(texts.len() * context);
    for text in texts {
        tokens.extend(text.window(context).iter().map(|token| token.cast_signed()));
        tokens.resize(tokens.len().next_multiple_of(context), PAD.into());
    }
    let outputs = predictor.outputs(BatchInput::Tokens(tokens), texts.len())?;
    let width = usize::from(PAD) + 1;
    let last = |(row, text): (usize, &Text)| {
        &outputs[(row * context + text.window(context).len() - 1) * width..][..width]
    };
    Ok(texts.iter().enumerate().flat_map(last).copied().collect())
}

fn choose(logits: &[f32], sampling: Sampling, random: &mut Random) -> usize {
    const LEVELS: usize = 1 << 30;
    let best = argmax(logits);
    if sampling.temperature == 0.0 {
        return best;
    }

    let weight = |logit: &f32| libm::exp(f64::from(logit - logits[best]) / sampling.temperature);
    let mut tokens: Vec<(usize, f64)> = logits.iter().map(weight).enumerate().collect();
    let total = |tokens: &[(usize, f64)]| tokens.iter().map(|(_, weight)| weight).sum::<f64>();
    if sampling.top_p < 1.0 {
        tokens.sort_by(|a, b| b.1.total_cmp(&a.1));
        let last = first_to_reach(&tokens, sampling.top_p * total(&tokens));
        tokens.truncate(last + 1);
    }
    let share = (random.below(LEVELS) + 1) as f64 / LEVELS as f64;
    tokens[first_to_reach(&tokens, share * total(&tokens))].0
}

/// The index at which the sum of the weights reaches `wanted`.
fn first_to_reach(tokens: &[(usize, f64)], wanted: f64) -> usize {
    let mut sum = 0.0;
    let found = tokens.iter().position(|(_, weight)| {
        sum += weight;
        sum >= wanted
    });
    found.unwrap_or(tokens.len() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_drawn_by_their_probabilities_within_top_p() {
        let logits = [0.1_f32, 0.6, 0.3].map(f32::ln);
        for (temperature, top_p, expected) in [
            (0.0, 1.0, [0.0, 1.0, 0.0]),
            (1.0, 1.0, [0.1, 0.6, 0.3]),
            (1.0, 0.8, [0.0, 2.0 / 3.0, 1.0 / 3.0]),
            (0.5, 1.0, [1.0 / 46.0, 36.0 / 46.0, 9.0 / 46.0]),
        ] {
            let sampling = Sampling {
                temperature,
                top_p,
                seed: 0,
            };
            let mut random = Random(1);
            let mut shares = [0.0_f64; 3];
            for _ in 0..10_000 {
                shares[choose(&logits, sampling, &mut random)] += 1e-4;
            }
            for (share, expected) in shares.iter().zip(expected) {
                assert!((share - expected).abs() < 0.015, "{sampling:?}: {shares:?}");
            }
        }
    }
}
