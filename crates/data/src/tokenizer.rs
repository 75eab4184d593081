//! Divides texts into the tokens of a pretrained model.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bonfire_spec::dataset::NO_TOKEN;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokenizers::{EncodeOptions, Token};

use crate::error::DataError;

/// Only the first so many bytes for each token are read, so that a huge text takes no longer than a
/// long one.
const TOKEN_BYTES_MAX: usize = 128;
/// The tokens that a tokenizer may add to a text, and one of the text itself.
const CONTEXT_MIN: usize = 3;
/// What WordPiece and SentencePiece call the token for unknown words. Tokenizers of bytes never
/// need one.
const UNKNOWN: [&str; 2] = ["[UNK]", "<unk>"];

/// Cheap to clone.
pub struct Tokenizer {
    inner: Arc<tokenizers::Tokenizer>,
    context: usize,
    prompt: Arc<str>,
    lower_case: bool,
    /// Number of texts that it has cut. A clone begins at 0.
    cut: AtomicU64,
}

impl Tokenizer {
    /// The file of a tokenizer that puts a prompt before each text, or converts both to lower case:
    /// a list of these two settings and the `tokenizer.json`. So whatever has the tokenizer has
    /// them too. `None` if the published file is enough.
    pub fn with_preprocessing(json: &[u8], prompt: &str, lower_case: bool) -> Option<Vec<u8>> {
        let start = format!("[{},{lower_case},", Value::from(prompt));
        (lower_case || !prompt.is_empty()).then(|| [start.as_bytes(), json, b"]"].concat())
    }

    /// - `json`: a `tokenizer.json`, or what [`Tokenizer::with_preprocessing`] makes of it.
    /// - `context`: the maximum number of tokens for a text, with those that mark its start and
    ///   end.
    ///
    /// # Errors
    /// The file is invalid.
    pub fn new(json: &[u8], context: u32) -> Result<Tokenizer, DataError> {
        let (prompt, lower_case, json) = without_preprocessing(json)?;
        let inner = tokenizers::from_bytes(json).map_err(invalid)?;
        let context = (context as usize).max(CONTEXT_MIN);
        Ok(Tokenizer {
            inner: Arc::new(inner),
            context,
            prompt: prompt.into(),
            lower_case,
            cut: AtomicU64::new(0),
        })
    }

    /// A `tokenizer.json` whose normaliser does all that [`Tokenizer::new`] reads from `json`.
    ///
    /// # Errors
    /// The file is invalid.
    pub fn for_transformers(json: &[u8]) -> Result<Value, DataError> {
        let (prompt, lower_case, json) = without_preprocessing(json)?;
        let mut file: Value = serde_json::from_slice(json).map_err(invalid)?;
        let steps = [
            (!prompt.is_empty()).then(|| json!({ "type": "Prepend", "prepend": prompt })),
            lower_case.then(|| json!({ "type": "Lowercase" })),
            Some(file["normalizer"].take()).filter(Value::is_object),
        ];
        let steps: Vec<Value> = steps.into_iter().flatten().collect();
        file["normalizer"] = json!({ "type": "Sequence", "normalizers": steps });
        Ok(file)
    }

    pub fn token(&self, id: u32) -> Option<String> {
        self.inner.id_to_token(id)
    }

    /// The number of tokens that it knows.
    pub fn vocabulary(&self) -> usize {
        self.inner.get_vocab_size(true)
    }

    /// The number of texts so far that had more tokens than the context.
    pub(crate) fn texts_cut(&self) -> u64 {
        self.cut.load(Ordering::Relaxed)
    }

    pub(crate) fn add_cut(&self, texts: u64) {
        self.cut.fetch_add(texts, Ordering::Relaxed);
    }

    /// A note if it has cut texts, which are those of this column.
    pub(crate) fn cut_note(&self, column: &str) -> Option<String> {
        let texts = self.texts_cut();
        let context = self.context;
        let texts = match texts {
            0 => return None,
            1 => format!("1 text in {column:?} was"),
            _ => format!("{texts} texts in {column:?} were"),
        };
        Some(format!(
            "{texts} cut after {context} tokens, as in training"
        ))
    }

    /// Whether most tokens of a text stand for unknown words. The text counts as cut if it is too
    /// long.
    pub(crate) fn is_unknown(&self, text: &str) -> Result<bool, String> {
        let tokens = self.encode(text)?;
        let unknown = UNKNOWN.map(|name| self.inner.token_to_id(name));
        let is_unknown = |token: &&Token| unknown.contains(&Some(token.id()));
        Ok(2 * tokens.iter().filter(is_unknown).count() > tokens.len())
    }

    /// Fills `out` with the tokens of a text and then with padding, as little-endian i32.
    pub(crate) fn write(&self, text: &str, out: &mut [u8]) -> Result<(), String> {
        let marks = self.inner.get_post_processor().single();
        let start = marks.prefix.iter().map(|(token, _)| *token);
        let end = marks.suffix.iter().map(|(token, _)| *token);
        let tokens = start.chain(self.encode(text)?).chain(end);

        let ids = tokens.map(|token| token.id().cast_signed());
        let padded = ids.chain(std::iter::repeat(NO_TOKEN));
        for (out, id) in out.as_chunks_mut().0.iter_mut().zip(padded) {
            *out = id.to_le_bytes();
        }
        Ok(())
    }

    /// The tokens of a text that fit between those that mark its start and end. The library could
    /// cut the text too, but would not say whether it has.
    fn encode(&self, text: &str) -> Result<Vec<Token>, String> {
        let read = &text[..text.floor_char_boundary(TOKEN_BYTES_MAX * self.context)];
        let mut prompted = format!("{}{read}", self.prompt);
        if self.lower_case {
            prompted = prompted.to_lowercase();
        }

        let options = EncodeOptions::no_specials().without_truncation();
        let mut tokens = Vec::new();
        self.inner
            .encode_into(&prompted, &options, &mut tokens)
            .map_err(|e| format!("the text cannot be divided into tokens: {e}"))?;

        let marks = self.inner.get_post_processor().single().n_special();
        let room = self.context.saturating_sub(marks);
        if read.len() < text.len() || tokens.len() > room {
            self.add_cut(1);
        }
        tokens.truncate(room);
        Ok(tokens)
    }
}

fn invalid(problem: impl fmt::Display) -> DataError {
    DataError::request(format!("tokenizer.json cannot be read: {problem}"))
}

/// The inverse of [`Tokenizer::with_preprocessing`].
fn without_preprocessing(json: &[u8]) -> Result<(String, bool, &[u8]), DataError> {
    if json.first() != Some(&b'[') {
        return Ok((String::new(), false, json));
    }
    let (prompt, lower_case, json): (String, bool, &RawValue) =
        serde_json::from_slice(json).map_err(invalid)?;
    Ok((prompt, lower_case, json.get().as_bytes()))
}

impl Clone for Tokenizer {
    fn clone(&self) -> Tokenizer {
        Tokenizer {
            inner: Arc::clone(&self.inner),
            prompt: Arc::clone(&self.prompt),
            cut: AtomicU64::new(0),
            ..*self
        }
    }
}

impl fmt::Debug for Tokenizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a tokenizer for {} tokens", self.context)
    }
}
