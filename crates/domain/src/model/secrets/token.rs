//! The form of a fleet's tokens. A token ends with a checksum, which tells it from a digest of the
//! same length. So any process can recognise a token without asking the fleet.

use std::ops::Range;

use crate::id::{Digest, hex};

/// A token has this many hexadecimal digits.
pub const DIGITS: usize = 64;
/// The digits before the checksum.
const RANDOM_DIGITS: usize = 56;

/// The text of a new token. The checksum takes the place of the last four bytes.
pub fn from_bits(bits: [u8; 32]) -> String {
    let random = hex(&bits[..RANDOM_DIGITS / 2]);
    format!("{random}{}", checksum(random.as_bytes()))
}

/// Whether these digits are a token. Tokens that were created by version 0.6.0 or earlier have no
/// checksum, and are not recognised.
pub fn has_checksum(digits: &[u8]) -> bool {
    digits.len() == DIGITS
        && checksum(&digits[..RANDOM_DIGITS]).as_bytes() == &digits[RANDOM_DIGITS..]
}

/// The header of a [`TokenProof`], in a request and in its response.
pub const PROOF_HEADER: &str = "bonfire-token-proof";

/// Lets a client find out whether a server has a token, before it sends the token there. Neither
/// text reveals the token or its digest, and the answer does not follow from the question.
pub struct TokenProof {
    pub question: String,
    pub answer: String,
}

impl TokenProof {
    /// - `token`: the digest of its secret.
    pub fn of(token: Digest) -> TokenProof {
        let derive = |part: &[u8]| Digest::of(&[part, &token.0].concat()).hex();
        TokenProof {
            question: derive(b"question"),
            answer: derive(b"answer"),
        }
    }
}

fn checksum(random: &[u8]) -> String {
    hex(&Digest::of(random).0[..(DIGITS - RANDOM_DIGITS) / 2])
}

/// The places of all words with as many hexadecimal digits as a token.
pub fn candidates(content: &[u8]) -> Vec<Range<usize>> {
    let is_digit = |at: usize| content.get(at).is_some_and(u8::is_ascii_hexdigit);
    let mut found = Vec::new();

    // Such a word covers one of any `DIGITS` places in a row, so most bytes need no look.
    let mut at = DIGITS - 1;
    while at < content.len() {
        if is_digit(at) {
            let mut start = at;
            while start > 0 && is_digit(start - 1) {
                start -= 1;
            }
            while is_digit(at) {
                at += 1;
            }
            if at - start == DIGITS {
                found.push(start..at);
            }
        }
        at += DIGITS;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_found_at_each_place_and_a_digest_is_no_token() {
        let token = from_bits([7; 32]);
        let digest = Digest::of(b"a").hex();
        for gap in 0..2 * DIGITS {
            let text = format!("{}{token}.{digest} {digest}0", " ".repeat(gap));
            let words = candidates(text.as_bytes()).into_iter();
            let found: Vec<&str> = words.map(|place| &text[place]).collect();
            assert_eq!(found, [&token, &digest]);
        }
        assert!(has_checksum(token.as_bytes()));
        assert!(!has_checksum(digest.as_bytes()));
    }
}
