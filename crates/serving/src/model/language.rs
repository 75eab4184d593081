//! A trained language model that reads and writes texts.

use std::sync::Arc;

use bonfire_client::Error;
use bonfire_data::{Content, TextFiles, TextFormat};
use bonfire_domain::dataset::OutputShape;
use bonfire_engine::pretrained::tokenizer_of;
use bonfire_engine::{Generator, Sampling};
use serde::Serialize;

use super::{TrainedModel, cannot_predict};

/// The default limits of an answer, for a model that knows no end and for one that does.
const ENDLESS_TOKENS: usize = 64;
const TOKENS: usize = 1_024;

pub struct LanguageModel {
    pub generator: Generator,
    pub texts: Arc<Texts>,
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

#[derive(Clone, Debug, Default, Serialize)]
pub struct Answer {
    pub text: String,
    pub tokens: usize,
    /// Whether the model would have gone on. Never set for a model that knows no end.
    #[serde(rename = "cut")]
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
            (OutputShape::NextToken { .. }, None) => {
                let json = tokenizer_of(&self.weights).unwrap_or_default();
                let format = TextFormat::of_tokenizer(&json).map_err(|e| self.unusable(e))?;
                Texts::Tokens {
                    format: Box::new(format),
                    is_plain_text: true,
                    // As a model of bytes does, it reads the end of a longer text.
                    positions: usize::MAX,
                }
            }
            _ => {
                let failure = Error::invalid(format!("{} is no language model", self.name));
                return Err(failure.hint("bonfire predict MODEL FILE"));
            }
        };
        let generator = Generator::open(&spec, &columns.input, &columns.output, &self.weights);
        Ok(LanguageModel {
            generator: generator.map_err(|e| self.unusable(e))?,
            texts: Arc::new(texts),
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

    pub fn decode(&self, tokens: &[u32]) -> String {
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
    /// Answers each prompt with at most its number of tokens, or with the default number.
    ///
    /// - `goes_on`: gets the index of a prompt and the tokens of its answer so far.
    ///
    /// # Errors
    /// The model fails.
    pub fn answer(
        &mut self,
        prompts: Vec<(Vec<u32>, Option<usize>)>,
        sampling: Sampling,
        goes_on: &mut dyn FnMut(usize, &[u32]) -> bool,
    ) -> Result<Vec<Answer>, Error> {
        let (ends, positions) = match &*self.texts {
            Texts::Bytes => (&[][..], usize::MAX),
            Texts::Tokens {
                format, positions, ..
            } => (format.ends(), *positions),
        };
        let usual = if ends.is_empty() {
            ENDLESS_TOKENS
        } else {
            TOKENS
        };
        let limited = |(prompt, limit): (Vec<u32>, Option<usize>)| {
            let limit = limit.unwrap_or(usual).min(positions - prompt.len());
            (prompt, limit)
        };
        let (prompts, limits): (Vec<_>, Vec<_>) = prompts.into_iter().map(limited).unzip();

        let mut written = vec![Vec::new(); prompts.len()];
        let mut is_cut = vec![!ends.is_empty(); prompts.len()];
        let mut take = |index: usize, token: u32| {
            if ends.contains(&token) {
                is_cut[index] = false;
                return false;
            }
            written[index].push(token);
            goes_on(index, &written[index]) && written[index].len() < limits[index]
        };
        let longest = limits.iter().copied().max().unwrap_or(0);
        self.generator
            .generate(&prompts, longest, sampling, &mut take)
            .map_err(cannot_predict)?;

        let answer = |(tokens, is_cut): (Vec<u32>, bool)| Answer {
            text: self.texts.decode(&tokens),
            tokens: tokens.len(),
            is_cut,
        };
        Ok(written.into_iter().zip(is_cut).map(answer).collect())
    }
}
