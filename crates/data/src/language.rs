//! Turns chats, prompts with completions, and plain texts into the tokens of a pretrained language
//! model.

mod content;
mod template;

use bonfire_spec::dataset::HAS_TARGET;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokenizers::{DecodeOptions, EncodeOptions};

pub use self::content::Content;
use self::content::{is_answer, is_learnt};
use self::template::Template;

/// The files of a language model other than its weights. Those that it lacks are null.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TextFiles {
    pub config: Value,
    pub generation_config: Value,
    pub tokenizer_config: Value,
    /// The text of `tokenizer.json`.
    pub tokenizer: String,
    /// The text of `chat_template.jinja`.
    pub template: Option<String>,
}

/// Tokens, with [`HAS_TARGET`] on each one that comes before a token that the model learns.
pub type Example = Vec<i32>;

/// How a model's texts are written as tokens.
pub struct TextFormat {
    tokenizer: tokenizers::Tokenizer,
    template: Option<Template>,
    /// What the tokenizer puts before a text. A template writes these tokens by itself.
    start: Vec<u32>,
    /// The tokens that end an answer. The first one ends a plain text.
    ends: Vec<u32>,
}

impl TextFiles {
    /// # Errors
    /// These are not the files of a language model.
    pub fn read(json: &[u8]) -> Result<TextFiles, String> {
        serde_json::from_slice(json).map_err(|e| format!("the tokenizer cannot be read: {e}"))
    }

    /// Older models have it among the settings of their tokenizer, perhaps with others.
    fn chat_template(&self) -> Option<&str> {
        let written = &self.tokenizer_config["chat_template"];
        let mut named = written.as_array().into_iter().flatten();
        let default = named.find(|entry| entry["name"] == "default");
        let in_settings = default.map_or(written, |entry| &entry["template"]);
        self.template.as_deref().or(in_settings.as_str())
    }

    /// The texts of `bos_token`, `eos_token` and the like, by these names.
    fn special_tokens(&self) -> impl Iterator<Item = (&str, &str)> {
        let settings = self.tokenizer_config.as_object().into_iter().flatten();
        settings
            .filter(|(key, _)| key.ends_with("_token"))
            .filter_map(|(key, token)| {
                Some((key.as_str(), token.as_str().or(token["content"].as_str())?))
            })
    }
}

impl TextFormat {
    /// For a model that has learnt one long text, which has no special tokens and no end.
    ///
    /// # Errors
    /// The tokenizer is invalid.
    pub fn of_tokenizer(json: &str) -> Result<TextFormat, String> {
        Ok(TextFormat {
            tokenizer: tokenizers::from_str(json)
                .map_err(|e| format!("tokenizer.json cannot be read: {e}"))?,
            template: None,
            start: Vec::new(),
            ends: Vec::new(),
        })
    }

    /// # Errors
    /// The tokenizer or the template is invalid, or no token ends a text.
    pub fn new(files: &TextFiles) -> Result<TextFormat, String> {
        let tokenizer = TextFormat::of_tokenizer(&files.tokenizer)?.tokenizer;
        let start = tokenizer
            .get_post_processor()
            .single()
            .prefix
            .iter()
            .map(|(token, _)| token.id())
            .collect();
        let template = files
            .chat_template()
            .map(|text| Template::new(text, files.special_tokens()));

        let eos = files
            .special_tokens()
            .find(|(name, _)| *name == "eos_token");
        let mut ends: Vec<u32> = eos
            .and_then(|(_, text)| tokenizer.token_to_id(text))
            .into_iter()
            .collect();
        for config in [&files.generation_config, &files.config] {
            let ids = &config["eos_token_id"];
            let ids = ids
                .as_array()
                .map_or(std::slice::from_ref(ids), Vec::as_slice);
            ends.extend(ids.iter().filter_map(|id| u32::try_from(id.as_u64()?).ok()));
        }

        let mut format = TextFormat {
            tokenizer,
            template: template.transpose()?,
            start,
            ends,
        };
        format.ends.extend(format.end_in_template());
        let mut seen = std::collections::BTreeSet::new();
        format.ends.retain(|id| seen.insert(*id));
        if format.ends.is_empty() {
            return Err("its files name no eos_token, so its answers would never end".to_owned());
        }
        Ok(format)
    }

    /// The special token that the template writes after an answer. The files of a base model may
    /// not list that token among its ends.
    fn end_in_template(&self) -> Option<u32> {
        let chat = [
            json!({ "role": "user", "content": "question" }),
            json!({ "role": "assistant", "content": "ANSWER" }),
        ];
        let text = self.template.as_ref()?.render(&chat, None, false).ok()?;
        let after = self.encode(text.rsplit_once("ANSWER")?.1).ok()?;
        after
            .into_iter()
            .find(|token| self.decode(&[*token]).is_empty())
    }

    pub fn ends(&self) -> &[u32] {
        &self.ends
    }

    /// The number of tokens that the tokenizer knows.
    pub fn vocabulary(&self) -> usize {
        self.tokenizer.get_vocab_size(true)
    }

    /// Without special tokens.
    pub fn decode(&self, tokens: &[u32]) -> String {
        self.tokenizer
            .decode(tokens, &DecodeOptions::default())
            .unwrap_or_default()
    }

    pub(crate) fn encode(&self, text: &str) -> Result<Vec<u32>, String> {
        let options = EncodeOptions::no_specials().without_truncation();
        let mut tokens = Vec::new();
        let encoded = self.tokenizer.encode_into(text, &options, &mut tokens);
        encoded.map_err(|e| format!("the text cannot be divided into tokens: {e}"))?;
        Ok(tokens.iter().map(|token| token.id()).collect())
    }

    fn encode_plain(&self, text: &str) -> Result<Vec<u32>, String> {
        Ok([self.start.clone(), self.encode(text)?].concat())
    }

    fn template(&self) -> Result<&Template, String> {
        let problem = "the model has no chat template; use one that follows instructions, or the columns prompt and completion";
        self.template.as_ref().ok_or_else(|| problem.to_owned())
    }

    /// A prompt with a completion is a chat, if the model knows chats.
    fn as_chat(&self, content: &Content) -> Option<Content> {
        match content {
            Content::Pair { prompt, completion } if self.template.is_some() => {
                Some(Content::Chat {
                    messages: vec![
                        json!({ "role": "user", "content": prompt }),
                        json!({ "role": "assistant", "content": completion }),
                    ],
                    tools: None,
                    first_answer: 1,
                })
            }
            _ => None,
        }
    }

    /// The tokens after which the model writes the last answer, or continues a plain text.
    ///
    /// # Errors
    /// There are none, or the template fails.
    pub fn prompt(&self, content: &Content) -> Result<Vec<u32>, String> {
        let tokens = match self.as_chat(content).as_ref().unwrap_or(content) {
            Content::Plain(text) | Content::Pair { prompt: text, .. } => self.encode_plain(text)?,
            Content::Chat {
                messages, tools, ..
            } => {
                let asked = messages.len() - usize::from(messages.last().is_some_and(is_answer));
                if asked == 0 {
                    return Err("the chat has no message to answer".to_owned());
                }
                self.encode(
                    &self
                        .template()?
                        .render(&messages[..asked], tools.as_ref(), true)?,
                )?
            }
        };
        if tokens.is_empty() {
            return Err("the prompt is empty".to_owned());
        }
        Ok(tokens)
    }

    /// What the model learns from a row. A plain text is divided into examples of `context` tokens.
    ///
    /// # Errors
    /// The row has no answer, an answer ends after `context` tokens, or the template fails.
    pub fn examples(&self, content: &Content, context: usize) -> Result<Vec<Example>, String> {
        let examples = match self.as_chat(content).as_ref().unwrap_or(content) {
            Content::Plain(text) if text.trim().is_empty() => return Ok(Vec::new()),
            Content::Plain(text) => {
                let tokens = [self.encode_plain(text)?, vec![self.ends[0]]].concat();
                let window = |start: usize| {
                    example(&tokens[start..tokens.len().min(start + context + 1)], 1)
                };
                return Ok((0..tokens.len() - 1).step_by(context).map(window).collect());
            }
            Content::Pair { prompt, completion } => {
                let whole = [
                    self.encode_plain(&format!("{prompt}{completion}"))?,
                    vec![self.ends[0]],
                ]
                .concat();
                vec![example(
                    &whole,
                    shared_length(&self.prompt(content)?, &whole),
                )]
            }
            Content::Chat {
                messages,
                tools,
                first_answer,
            } => self.examples_of_chat(messages, tools.as_ref(), *first_answer)?,
        };

        match examples.iter().map(|example| example.len() - 1).max() {
            None => Err("it has no message with the role assistant after a question, so there is nothing to learn".to_owned()),
            Some(length) if length > context => Err(format!(
                "it has {length} tokens, but the model reads only {context}; shorten or remove the row, or raise data.text.context if the model allows that"
            )),
            Some(_) => Ok(examples),
        }
    }

    /// Each answer follows the very prompt from which the model would write it. That is one
    /// example, unless the template writes earlier answers differently, as that of Qwen3 does.
    fn examples_of_chat(
        &self,
        messages: &[Value],
        tools: Option<&Value>,
        first_answer: usize,
    ) -> Result<Vec<Example>, String> {
        let template = self.template()?;
        let mut examples: Vec<Example> = Vec::new();
        for index in
            (first_answer.max(1)..messages.len()).filter(|index| is_learnt(&messages[*index]))
        {
            let prompt = template.render(&messages[..index], tools, true)?;
            let answer = written_answer(template, &messages[..=index], tools, &prompt)?;

            let mut tokens = self.encode(&format!("{prompt}{answer}"))?;
            let first = shared_length(&self.encode(&prompt)?, &tokens);
            match tokens[first..]
                .iter()
                .rposition(|token| self.ends.contains(token))
            {
                Some(end) => tokens.truncate(first + end + 1),
                None => tokens.push(self.ends[0]),
            }

            let mut new = example(&tokens, first);
            let is_start = |earlier: &mut Example| {
                earlier.len() < new.len()
                    && earlier
                        .iter()
                        .zip(&new)
                        .all(|(a, b)| a & !HAS_TARGET == b & !HAS_TARGET)
            };
            if let Some(earlier) = examples.pop_if(is_start) {
                new.iter_mut()
                    .zip(earlier)
                    .for_each(|(token, earlier)| *token |= earlier);
            }
            examples.push(new);
        }
        Ok(examples)
    }

    /// The text of an example with its special tokens, in pieces, and whether the model learns each
    /// piece.
    pub fn pieces(&self, example: &[i32]) -> Vec<(String, bool)> {
        let is_trained =
            std::iter::once(false).chain(example.iter().map(|token| *token >= HAS_TARGET));
        let tokens: Vec<(u32, bool)> = example
            .iter()
            .map(|token| (token & !HAS_TARGET).cast_unsigned())
            .zip(is_trained)
            .collect();
        let piece = |run: &[(u32, bool)]| {
            let ids: Vec<u32> = run.iter().map(|(id, _)| *id).collect();
            let text = self.tokenizer.decode(&ids, &DecodeOptions::keep_specials());
            (text.unwrap_or_default(), run[0].1)
        };
        tokens.chunk_by(|a, b| a.1 == b.1).map(piece).collect()
    }
}

/// What the template writes for the last message, after the `prompt` of the others.
fn written_answer(
    template: &Template,
    messages: &[Value],
    tools: Option<&Value>,
    prompt: &str,
) -> Result<String, String> {
    let last = messages.len() - 1;
    let whole = template.render(messages, tools, false)?;
    if messages[last]["tool_calls"].get(0).is_some() {
        let mut without_calls = messages.to_vec();
        without_calls[last]["tool_calls"] = Value::Null;
        if template.render(&without_calls, tools, false).as_ref() == Ok(&whole) {
            return Err("an answer has tool_calls, which the model's chat template leaves out; use a model that calls tools, or write the calls as the content".to_owned());
        }
    }

    match whole.strip_prefix(prompt) {
        Some(answer) => Ok(answer.to_owned()),
        // Mistral's template writes the system prompt only until there is an answer.
        None if last > 1 && messages[0]["role"] == "system" && messages[1]["role"] == "user" => {
            let prompt = template.render(&messages[1..last], tools, true)?;
            written_answer(template, &messages[1..], tools, &prompt)
        }
        None => Err("the chat template does not write the answer after its prompt".to_owned()),
    }
}

/// - `first`: the index of the first token that the model learns.
fn example(tokens: &[u32], first: usize) -> Example {
    let marked = first.max(1) - 1..tokens.len() - 1;
    let token = |(index, token): (usize, &u32)| {
        token.cast_signed()
            + if marked.contains(&index) {
                HAS_TARGET
            } else {
                0
            }
    };
    tokens.iter().enumerate().map(token).collect()
}

/// A prompt's last token may join the start of its answer. That token then counts for the answer.
fn shared_length(prompt: &[u32], whole: &[u32]) -> usize {
    prompt.iter().zip(whole).take_while(|(a, b)| a == b).count()
}
