//! Divides texts into the tokens of a pretrained model.

use std::fmt;
use std::sync::Arc;

use bonfire_spec::dataset::NO_TOKEN;
use tokenizers::TruncationParams;

use crate::error::DataError;

/// Only the first so many bytes for each token are read, so that a huge text takes no longer than a long one.
const TOKEN_BYTES_MAX: usize = 128;
/// The tokens that a tokenizer may add to a text, and one of the text itself.
const CONTEXT_MIN: usize = 3;

/// Cheap to clone.
#[derive(Clone)]
pub struct Tokenizer {
    inner: Arc<tokenizers::Tokenizer>,
    context: usize,
}

impl Tokenizer {
    /// - `json`: a `tokenizer.json`.
    /// - `context`: the maximum number of tokens for a text, with those that mark its start and end.
    ///
    /// # Errors
    /// The file is invalid.
    pub fn new(json: &[u8], context: u32) -> Result<Tokenizer, DataError> {
        let invalid = |e| DataError::request(format!("tokenizer.json cannot be read: {e}"));
        let context = (context as usize).max(CONTEXT_MIN);
        let mut inner = tokenizers::Tokenizer::from_bytes(json).map_err(invalid)?;
        let truncation = TruncationParams {
            max_length: context,
            ..TruncationParams::default()
        };
        inner.with_padding(None);
        inner.with_truncation(Some(truncation)).map_err(invalid)?;
        Ok(Tokenizer {
            inner: Arc::new(inner),
            context,
        })
    }

    /// The number of tokens that it knows.
    pub fn vocabulary(&self) -> usize {
        self.inner.get_vocab_size(true)
    }

    /// Fills `out` with the tokens of a text and then with padding, as little-endian i32.
    pub(crate) fn write(&self, text: &str, out: &mut [u8]) -> Result<(), String> {
        let text = &text[..text.floor_char_boundary(TOKEN_BYTES_MAX * self.context)];
        let encoded = self.inner.encode_fast(text, true);
        let encoded =
            encoded.map_err(|e| format!("the text cannot be divided into tokens: {e}"))?;
        let tokens = encoded.get_ids().iter().map(|id| id.cast_signed());
        let tokens = tokens.chain(std::iter::repeat(NO_TOKEN));
        for (out, token) in out.as_chunks_mut().0.iter_mut().zip(tokens) {
            *out = token.to_le_bytes();
        }
        Ok(())
    }
}

impl fmt::Debug for Tokenizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a tokenizer for {} tokens", self.context)
    }
}
