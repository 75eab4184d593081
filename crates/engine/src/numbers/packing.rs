//! Puts the texts of a pass one after the other, without padding. A beginning that several texts
//! share, such as a system prompt, is there only once.

use std::ops::Range;
use std::sync::Arc;

use bonfire_spec::dataset::HAS_TARGET;
use bonfire_spec::spec::language_model::PASS_TOKENS;
use bonfire_spec::{Batch, BatchInput, BatchTarget};

/// The tokens of a pass. The *place* of a token is its index here, after those of earlier passes
/// whose keys are still kept.
#[derive(Clone, Debug, Default)]
pub(crate) struct Packed {
    pub tokens: Vec<usize>,
    /// Of each token in its text.
    pub positions: Vec<usize>,
    pub spans: Arc<[Span]>,
    /// The indices of the tokens after which the next one is predicted.
    pub outputs: Vec<usize>,
}

/// The end of a text that no earlier text has.
#[derive(Debug)]
pub(crate) struct Span {
    /// Indices in [`Packed::tokens`].
    pub queries: Range<usize>,
    /// The places of the whole text. The last ones are those of `queries`.
    pub keys: Vec<usize>,
}

impl Packed {
    /// Also returns the places of each text's tokens. There are no outputs yet.
    pub fn of(texts: &[Vec<u32>]) -> (Packed, Vec<Vec<usize>>) {
        let mut packed = Packed::default();
        let mut spans = Vec::new();
        let mut places: Vec<Vec<usize>> = Vec::new();
        for text in texts {
            let shared_with = |(other, places): (&Vec<u32>, &'_ Vec<usize>)| {
                let length = text.iter().zip(other).take_while(|(a, b)| a == b).count();
                places[..length].to_vec()
            };
            let beginnings = texts.iter().zip(&places).map(shared_with);
            let mut own = beginnings.max_by_key(Vec::len).unwrap_or_default();

            let first = packed.tokens.len();
            packed.positions.extend(own.len()..text.len());
            packed
                .tokens
                .extend(text[own.len()..].iter().map(|token| *token as usize));
            let queries = first..packed.tokens.len();
            own.extend(queries.clone());
            if !queries.is_empty() {
                spans.push(Span {
                    queries,
                    keys: own.clone(),
                });
            }
            places.push(own);
        }
        packed.spans = spans.into();
        (packed, places)
    }

    /// - `examples`: tokens with [`HAS_TARGET`] where an output is needed, and then any padding.
    pub fn of_examples<'a>(examples: impl Iterator<Item = &'a [i32]> + Clone) -> Packed {
        let text = |example: &[i32]| {
            let tokens = example[..read_length(example)].iter();
            tokens
                .map(|token| (token & !HAS_TARGET).cast_unsigned())
                .collect()
        };
        let texts: Vec<Vec<u32>> = examples.clone().map(text).collect();
        let (mut packed, places) = Packed::of(&texts);
        for (example, places) in examples.zip(places) {
            let marked = example
                .iter()
                .zip(places)
                .filter(|(token, _)| **token >= HAS_TARGET);
            packed.outputs.extend(marked.map(|(_, place)| place));
        }
        packed
    }

    /// Texts of the same length, with an output for each token. They share nothing, so a GPU can
    /// compute their attention side by side.
    pub fn of_windows(tokens: &[i32], length: usize) -> Packed {
        let span = |start: usize| Span {
            queries: start..start + length,
            keys: (start..start + length).collect(),
        };
        Packed {
            tokens: tokens.iter().map(|token| *token as usize).collect(),
            positions: (0..length).cycle().take(tokens.len()).collect(),
            spans: (0..tokens.len()).step_by(length).map(span).collect(),
            outputs: (0..tokens.len()).collect(),
        }
    }

    pub fn has_all_outputs(&self) -> bool {
        self.outputs.iter().copied().eq(0..self.tokens.len())
    }

    /// One more token for each text, with an output.
    ///
    /// - `texts`: the token, and the places of the text, to which its own is added.
    /// - `kept`: the number of places so far.
    pub fn following<'a>(
        texts: impl Iterator<Item = (u32, &'a mut Vec<usize>)>,
        kept: usize,
    ) -> Packed {
        let mut packed = Packed::default();
        let mut spans = Vec::new();
        for (index, (token, places)) in texts.enumerate() {
            packed.tokens.push(token as usize);
            packed.positions.push(places.len());
            packed.outputs.push(index);
            places.push(kept + index);
            spans.push(Span {
                queries: index..index + 1,
                keys: places.clone(),
            });
        }
        packed.spans = spans.into();
        packed
    }
}

/// The number of an example's tokens that a model must read.
pub(crate) fn read_length(example: &[i32]) -> usize {
    let last = example.iter().rposition(|token| *token >= HAS_TARGET);
    last.map_or(0, |last| last + 1)
}

/// Divides items with these lengths into as few runs as have about `length_max` each.
pub(crate) fn runs(lengths: &[usize], length_max: usize) -> Vec<Range<usize>> {
    let total: usize = lengths.iter().sum();
    let wanted = total.div_ceil(total.div_ceil(length_max).max(1));
    let mut runs = Vec::new();
    let mut start = 0;
    let mut sum = 0;
    for (index, length) in lengths.iter().enumerate() {
        if sum > 0 && sum + length / 2 > wanted {
            runs.push(start..index);
            start = index;
            sum = 0;
        }
        sum += length;
    }
    runs.push(start..lengths.len());
    runs
}

/// The parts of a batch for one pass each. Only the examples of a tokenizer are divided.
pub(crate) fn passes(batch: Batch) -> Vec<Batch> {
    let (BatchInput::Tokens(tokens), BatchTarget::Tokens(targets)) = (&batch.input, &batch.target)
    else {
        return vec![batch];
    };
    let width = (tokens.len() / batch.rows.max(1)).max(1);
    let lengths: Vec<usize> = tokens.chunks(width).map(read_length).collect();
    let runs = runs(&lengths, PASS_TOKENS);
    if runs.len() == 1 || targets.len() != tokens.len() {
        return vec![batch];
    }

    let part = |rows: Range<usize>| {
        let values = rows.start * width..rows.end * width;
        Batch {
            rows: rows.len(),
            marks: if rows.start == 0 { batch.marks } else { 0 },
            input: BatchInput::Tokens(tokens[values.clone()].to_vec()),
            target: BatchTarget::Tokens(targets[values].to_vec()),
            ..Batch::default()
        }
    };
    runs.into_iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_beginning_is_packed_once() {
        let examples = [
            &[1, 2, 3 + HAS_TARGET, 9, -1][..],
            &[1, 2 + HAS_TARGET, 4 + HAS_TARGET, 5 + HAS_TARGET, 9],
            &[1, 2, 4 + HAS_TARGET, 9, -1],
        ];
        let packed = Packed::of_examples(examples.into_iter());
        assert_eq!(packed.tokens, [1, 2, 3, 4, 5]);
        assert_eq!(packed.positions, [0, 1, 2, 2, 3]);
        assert_eq!(packed.outputs, [2, 1, 3, 4, 3]);
        assert_eq!(packed.spans[1].keys, [0, 1, 3, 4]);
        assert_eq!(packed.spans.len(), 2);
    }

    #[test]
    fn runs_are_about_equal() {
        assert_eq!(runs(&[5, 5], 10).len(), 1);
        assert_eq!(runs(&[3, 3, 3, 3], 10), [0..2, 2..4]);
        assert_eq!(runs(&[30, 1, 30], 10), [0..1, 1..2, 2..3]);
    }
}
