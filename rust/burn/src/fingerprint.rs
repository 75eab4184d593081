//! Reduces an item of a dataset to a few numbers. No I/O. Checkpoints have fingerprints, so the
//! results must never change.
//!
//! All that burn asks of an item is `Debug`, so the fingerprint is taken from that text. The text
//! of a tensor has no values.

use std::fmt::{self, Debug, Write};

use serde::{Deserialize, Serialize};

/// Only the beginning of a longer item counts. A limit of bytes would cut at another value if a
/// path or a float has another length.
const COMMAS_MAX: usize = 200_000;
/// Relative tolerances. Two runs on a GPU may use other kernels, which round to the 8 bits of bf16
/// at worst.
pub const CPU_TOLERANCE: f64 = 1e-6;
pub const GPU_TOLERANCE: f64 = 1e-2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// A hash of all but the floats: labels, tokens, texts and bytes.
    words: u64,
    /// The sum of the floats with random weights. Unlike a hash, the sum changes little by
    /// rounding.
    sum: f64,
    /// The scale for the tolerance. Also shows differences that cancel each other in `sum`.
    squares: f64,
}

impl Fingerprint {
    pub fn of_item(item: &impl Debug) -> Fingerprint {
        let mut text = LimitedText::default();
        // An error only says that the limit is reached.
        let _ = write!(text, "{item:?}");
        let mut fingerprint = Fingerprint::default();
        // The key stands for the place of a token. Each entry between braces begins with the same
        // key, because the order of a `HashMap` differs from process to process.
        let mut key = 0;
        let mut brackets = Vec::new();
        let mut rest = text.written.as_str();
        while let Some(token) = next_token(&mut rest) {
            match (token, brackets.last()) {
                ("{" | "[" | "(", _) => brackets.push((token, key)),
                (",", Some(("{", start))) => key = *start,
                ("}" | "]" | ")", _) => {
                    key = mix(brackets.pop().map_or(key, |(_, start)| start), 1)
                }
                ("," | ":", _) => {}
                _ => key = fingerprint.add_token(key, token),
            }
        }
        fingerprint
    }

    pub fn add_tensor(&mut self, values: &[f32]) {
        self.words = mix(self.words, values.len() as u64);
        for (place, value) in (0..).zip(values).filter(|(_, value)| value.is_finite()) {
            self.add_float(mix(self.words, place), f64::from(*value));
        }
    }

    pub fn has_same_words(&self, other: &Fingerprint) -> bool {
        self.words == other.words
    }

    pub fn is_close(&self, other: &Fingerprint, tolerance: f64) -> bool {
        self.has_same_words(other)
            && (self.sum - other.sum).abs() <= tolerance * self.squares.sqrt()
            && (self.squares - other.squares).abs() <= 2.0 * tolerance * self.squares
    }

    /// Returns the key of the next token.
    fn add_token(&mut self, key: u64, token: &str) -> u64 {
        if token.contains(['.', 'e'])
            && let Ok(value) = token.parse::<f64>()
        {
            // A large column, such as a time, must not drown the other columns.
            self.add_float(mix(key, 0), value.clamp(-1e300, 1e300).asinh());
            return mix(key, 0);
        }
        // Addresses in memory, and the folder of a trial, are new at each start.
        let lasting = match token.rsplit_once('/') {
            Some((_, file)) if token.starts_with("\"/") => file,
            _ if token.starts_with("0x") => "",
            _ => token,
        };
        let key = lasting.bytes().map(u64::from).fold(mix(key, 2), mix);
        self.words = self.words.wrapping_add(key);
        key
    }

    fn add_float(&mut self, key: u64, value: f64) {
        let weight = key.cast_signed() as f64 / i64::MAX as f64;
        self.sum += weight * value;
        self.squares += value * value;
    }
}

/// A step of SplitMix64. The standard library's hashers may change between versions.
pub fn mix(key: u64, value: u64) -> u64 {
    let bits = key.wrapping_add(value.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Takes a text or a character in quotes, a word, a number, or any other single character.
fn next_token<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let text = rest.trim_start();
    let first = text.chars().next()?;
    let is_in_word = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_');
    let length = if matches!(first, '"' | '\'') {
        let mut is_escaped = false;
        let end = text[1..].find(|c| {
            let is_end = c == first && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end
        });
        end.map(|end| end + 2)
    } else if is_in_word(first) {
        text.find(|c| !is_in_word(c))
    } else {
        Some(first.len_utf8())
    };
    let (token, after) = text.split_at(length.unwrap_or(text.len()));
    *rest = after;
    Some(token)
}

#[derive(Default)]
struct LimitedText {
    written: String,
    commas: usize,
}

impl Write for LimitedText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.written.push_str(text);
        self.commas += usize::from(text.starts_with(','));
        if self.commas < COMMAS_MAX {
            Ok(())
        } else {
            Err(fmt::Error)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn is_same<T: Debug>(one: T, other: T, tolerance: f64) -> bool {
        Fingerprint::of_item(&one).is_close(&Fingerprint::of_item(&other), tolerance)
    }

    #[test]
    fn what_is_new_at_each_start_does_not_count() {
        let map = || {
            (0..50)
                .map(|n| (format!("\"{{{n},"), [n as f32, 0.5]))
                .collect::<HashMap<_, _>>()
        };
        assert!(is_same(map(), map(), CPU_TOLERANCE));
        assert!(is_same("/spool/1/cat.png", "/spool/2/cat.png", 0.0));
        let pair = [1, 2];
        assert!(is_same(&raw const pair[0], &raw const pair[1], 0.0));
    }

    #[test]
    fn other_values_and_other_places_count() {
        assert!(!is_same([[1, 2], [3, 4]], [[3, 4], [1, 2]], GPU_TOLERANCE));
        assert!(!is_same([1.0, 0.0, 0.0], [0.0, 0.0, 1.0], GPU_TOLERANCE));
        assert!(!is_same((1.7e12, 0.25), (1.7e12, 0.26), CPU_TOLERANCE));
        assert!(!is_same("/spool/cat.png", "/spool/dog.png", GPU_TOLERANCE));
        assert!(!is_same(f32::NAN, 0.0, GPU_TOLERANCE));
    }

    #[test]
    fn rounding_to_bf16_only_counts_on_the_cpu() {
        for seed in 0..100 {
            let values: Vec<_> = (0..300)
                .map(|at| mix(seed, at) as f32 / 1e19 - 1.0)
                .collect();
            let to_bf16 = |value: &f32| f32::from_bits((value.to_bits() + 0x8000) & !0xffff);
            let rounded: Vec<_> = values.iter().map(to_bf16).collect();
            assert!(is_same(&values, &rounded, GPU_TOLERANCE), "{seed}");
            assert!(!is_same(&values, &rounded, CPU_TOLERANCE), "{seed}");
        }
    }
}
