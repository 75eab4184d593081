//! The fleet's token: 224 random bits and a checksum, sent with each request. The token has no
//! `Display`, and `Debug` hides the secret.

use std::fmt;
use std::path::Path;

/// A token. As text it has 64 hexadecimal digits. If the fleet encrypts, a dot and the fingerprint
/// of its certificate authority follow.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    secret: String,
    /// Fingerprint of the fleet's certificate authority.
    authority: Option<String>,
}

/// Why a token cannot be read. The texts never contain the token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error(
        "a token has 64 hexadecimal digits, in an encrypted fleet followed by a dot and 64 more, but this text has {found} bytes in another form"
    )]
    Form { found: usize },
    #[error("cannot read the token file {path}")]
    Read {
        path: String,
        source: std::io::Error,
    },
}

impl Token {
    /// Parses a token. Surrounding white space is ignored.
    ///
    /// # Errors
    /// [`TokenError::Form`] if the text is not a token.
    pub fn parse(text: &str) -> Result<Token, TokenError> {
        let text = text.trim().to_ascii_lowercase();
        let is_hex_256 =
            |part: &str| part.len() == 64 && part.bytes().all(|b| b.is_ascii_hexdigit());
        let (secret, authority) = match text.split_once('.') {
            Some((secret, authority)) => (secret, Some(authority)),
            None => (text.as_str(), None),
        };
        if !is_hex_256(secret) || !authority.is_none_or(is_hex_256) {
            return Err(TokenError::Form { found: text.len() });
        }
        Ok(Token {
            secret: secret.to_owned(),
            authority: authority.map(str::to_owned),
        })
    }

    /// Creates a token from random bits.
    pub fn from_bits(bits: [u8; 32]) -> Token {
        Token {
            secret: bonfire_domain::model::secrets::token::from_bits(bits),
            authority: None,
        }
    }

    /// Reads a token from a file.
    ///
    /// # Errors
    /// [`TokenError`] if the file cannot be read or does not contain a token.
    pub fn read(path: &Path) -> Result<Token, TokenError> {
        let text = std::fs::read_to_string(path).map_err(|source| TokenError::Read {
            path: path.display().to_string(),
            source,
        })?;
        Token::parse(&text)
    }

    /// The same token with another certificate authority, or without one.
    pub fn with_authority(self, authority: Option<String>) -> Token {
        Token { authority, ..self }
    }

    /// Fingerprint of the fleet's certificate authority; `None` without encryption.
    pub fn authority(&self) -> Option<&str> {
        self.authority.as_deref()
    }

    /// The part before the dot, which must stay secret: it must not appear in logs, errors or
    /// pages.
    pub fn expose(&self) -> &str {
        &self.secret
    }

    /// The complete token with the fingerprint, as in the token file.
    pub fn text(&self) -> String {
        match &self.authority {
            Some(authority) => format!("{}.{authority}", self.secret),
            None => self.secret.clone(),
        }
    }

    /// The value of the `authorization` header.
    pub fn bearer(&self) -> String {
        format!("Bearer {}", self.secret)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(hidden)")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(text: &str, accepted: bool) {
        assert_eq!(Token::parse(text).is_ok(), accepted, "{text:?}");
    }

    #[test]
    fn tokens_have_64_hexadecimal_digits() {
        check(&"a1".repeat(32), true);
        check(&format!("  {}\n", "A1".repeat(32)), true);
        check(&"a1".repeat(31), false);
        check(&"g1".repeat(32), false);
        check(&["a1".repeat(32), "b2".repeat(32)].join("."), true);
        check(&["a1".repeat(32), "b2".repeat(31)].join("."), false);
        check(&format!("{}.", "a1".repeat(32)), false);
        check("", false);
    }

    #[test]
    fn debug_and_errors_do_not_show_the_token() {
        let token = Token::from_bits([0xab; 32]);
        assert!(!format!("{token:?}").contains("abab"));
        let error = Token::parse("abababab").unwrap_err();
        assert!(!error.to_string().contains("abab"));
    }
}
