//! A trained language model that reads and writes texts.

use bonfire_client::Error;
use bonfire_data::{Content, TextFiles, TextFormat};
use bonfire_domain::dataset::OutputShape;
use bonfire_engine::pretrained::tokenizer_of;
use bonfire_engine::{Generator, Sampling};

use super::{TrainedModel, cannot_predict};

/// The default limits of an answer.
const BYTES: usize = 64;
const TOKENS: usize = 1_024;

pub struct LanguageModel {
    pub generator: Generator,
    pub texts: Texts,
}

/// How a model's texts are written as tokens.
pub enum Texts {
    Bytes,
    Tokens {
        format: Box<TextFormat>,
        is_plain_text: bool,
        /// The most tokens of a prompt with its answer.
        positions: usize,
    },
}

#[derive(Clone, Debug, Default)]
pub struct Answer {
    pub text: String,
    pub tokens: usize,
    /// Whether the model would have gone on. A model of bytes knows no end, so this is never set.
    pub is_cut: bool,
}

impl TrainedModel {
    /// The files beside the weights of a pretrained language model.
    ///
    /// # Errors
    /// They are damaged.
    pub fn text_files(&self) -> Result<TextFiles, Error> {
        let json = tokenizer_of(&self.weights).unwrap_or_default();
        TextFiles::read(json.as_bytes()).map_err(|e| self.unusable(e))
    }

    /// # Errors
    /// It is no language model, or is damaged.
    pub fn language_model(&self) -> Result<LanguageModel, Error> {
        let columns = self.columns()?;
        let spec = self.spec()?;
        let texts = match (&columns.output, spec.model.decoder()) {
            (OutputShape::NextByte, _) => Texts::Bytes,
            (OutputShape::NextToken { is_plain_text, .. }, Some(decoder)) => Texts::Tokens {
                format: Box::new(
                    TextFormat::new(&self.text_files()?).map_err(|e| self.unusable(e))?,
                ),
                is_plain_text: *is_plain_text,
                positions: decoder.positions as usize,
            },
            _ => {
                let failure = Error::invalid(format!("{} is no language model", self.name));
                return Err(failure.hint("bonfire predict MODEL FILE"));
            }
        };
        let generator = Generator::open(&spec, &columns.input, &columns.output, &self.weights);
        Ok(LanguageModel {
            generator: generator.map_err(|e| self.unusable(e))?,
            texts,
        })
    }
}

impl Texts {
    /// - `text`: a question, the start of a text, or a chat as JSON.
    ///
    /// # Errors
    /// The prompt is empty or too long, or its messages are invalid.
    pub fn prompt(&self, text: &str, tools: Option<&str>) -> Result<Vec<u32>, String> {
        if text.is_empty() {
            return Err("the prompt is empty".to_owned());
        }
        let Texts::Tokens {
            format,
            is_plain_text,
            positions,
        } = self
        else {
            return Ok(text.bytes().map(u32::from).collect());
        };
        let tokens = format.prompt(&Content::of_prompt(text, tools, *is_plain_text)?)?;
        if tokens.len() >= *positions {
            return Err(format!(
                "the prompt has {} tokens, but the model reads only {positions}",
                tokens.len()
            ));
        }
        Ok(tokens)
    }

    fn decode(&self, tokens: &[u32]) -> String {
        match self {
            Texts::Tokens { format, .. } => format.decode(tokens),
            Texts::Bytes => {
                let bytes: Vec<u8> = tokens.iter().map(|token| token.to_le_bytes()[0]).collect();
                String::from_utf8_lossy(&bytes).into_owned()
            }
        }
    }
}

impl LanguageModel {
    /// - `limit`: the most tokens of an answer.
    /// - `show`: gets each new piece of a single answer, and returns whether to go on.
    ///
    /// # Errors
    /// The model fails.
    pub fn answer(
        &mut self,
        prompts: &[Vec<u32>],
        limit: Option<usize>,
        sampling: Sampling,
        mut show: Option<&mut dyn FnMut(&str) -> bool>,
    ) -> Result<Vec<Answer>, Error> {
        let texts = &self.texts;
        let (ends, positions, limit) = match texts {
            Texts::Bytes => (&[][..], usize::MAX, limit.unwrap_or(BYTES)),
            Texts::Tokens {
                format, positions, ..
            } => (format.ends(), *positions, limit.unwrap_or(TOKENS)),
        };

        let mut written = vec![Vec::new(); prompts.len()];
        let mut is_cut = vec![!ends.is_empty(); prompts.len()];
        let mut shown = 0;
        let mut take = |index: usize, token: u32| {
            if ends.contains(&token) {
                is_cut[index] = false;
                return false;
            }
            written[index].push(token);
            let mut goes_on = prompts[index].len() + written[index].len() < positions;
            if let Some(show) = &mut show {
                // The next token may complete the last character.
                let text = texts.decode(&written[index]);
                let whole = text.trim_end_matches(char::REPLACEMENT_CHARACTER);
                goes_on &= show(whole.get(shown..).unwrap_or_default());
                shown = shown.max(whole.len());
            }
            goes_on
        };
        self.generator
            .generate(prompts, limit, sampling, &mut take)
            .map_err(cannot_predict)?;

        let answer = |(tokens, is_cut): (Vec<u32>, bool)| Answer {
            text: texts.decode(&tokens),
            tokens: tokens.len(),
            is_cut,
        };
        Ok(written.into_iter().zip(is_cut).map(answer).collect())
    }
}
