//! The tokens of an expression.

use super::{RequireError, RequireProblem};

/// Maximum number of bytes of an expression.
const BYTES_MAX: usize = 1_024;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum TokenKind {
    Integer(i64),
    Real(f64),
    /// Text in quotes.
    Text(String),
    /// A path such as `model.hidden[0]`, or a keyword.
    Name(String),
    /// The name of a parameter in backquotes.
    Quoted(String),
    /// One of `( ) + - * / % == != < <= > >=`.
    Symbol(&'static str),
    End,
}

/// A token and its position, in characters from 1.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Token {
    pub(super) at: usize,
    pub(super) kind: TokenKind,
}

/// If one symbol is the beginning of another, the longer one comes first.
const SYMBOLS: [&str; 13] = [
    "==", "!=", "<=", ">=", "<", ">", "(", ")", "+", "-", "*", "/", "%",
];

impl TokenKind {
    /// The token's description in error messages.
    pub(super) fn describe(&self) -> String {
        match self {
            TokenKind::Integer(value) => value.to_string(),
            TokenKind::Real(value) => format!("{value:?}"),
            TokenKind::Text(text) => format!("'{text}'"),
            TokenKind::Name(name) => name.clone(),
            TokenKind::Quoted(name) => format!("`{name}`"),
            TokenKind::Symbol(symbol) => (*symbol).to_owned(),
            TokenKind::End => "the end".to_owned(),
        }
    }
}

/// All tokens in order. The last one is [`TokenKind::End`].
pub(super) fn tokenize(text: &str) -> Result<Vec<Token>, RequireError> {
    if text.len() > BYTES_MAX {
        let bytes = text.len();
        let max = BYTES_MAX;
        let problem = RequireProblem::TooLong { bytes, max };
        return Err(RequireError { at: 1, problem });
    }
    let chars: Vec<char> = text.chars().collect();
    let mut tokens = Vec::new();
    let mut from = 0;
    while let Some(&first) = chars.get(from) {
        if first.is_whitespace() {
            from += 1;
            continue;
        }
        let at = from + 1;
        let fail = |problem| RequireError { at, problem };
        let (kind, next) = token_at(&chars, from, first).map_err(fail)?;
        tokens.push(Token { at, kind });
        from = next;
    }
    tokens.push(Token {
        at: chars.len() + 1,
        kind: TokenKind::End,
    });
    Ok(tokens)
}

/// The token that begins here, and the position after it.
fn token_at(
    chars: &[char],
    from: usize,
    first: char,
) -> Result<(TokenKind, usize), RequireProblem> {
    if matches!(first, '\'' | '"' | '`') {
        let inside = &chars[from + 1..];
        let length = inside
            .iter()
            .position(|c| *c == first)
            .ok_or(RequireProblem::UnclosedQuote { quote: first })?;
        let text = inside[..length].iter().collect();
        let kind = match first {
            '`' => TokenKind::Quoted(text),
            _ => TokenKind::Text(text),
        };
        return Ok((kind, from + length + 2));
    }

    if first.is_ascii_digit() || (first == '.' && is_digit(chars, from + 1)) {
        return number_at(chars, from);
    }

    if first.is_alphabetic() || first == '_' {
        let end = name_end(chars, from);
        return Ok((TokenKind::Name(chars[from..end].iter().collect()), end));
    }

    let starts = |symbol: &&&str| {
        symbol
            .chars()
            .zip(from..)
            .all(|(c, at)| chars.get(at) == Some(&c))
    };

    let symbol = SYMBOLS
        .iter()
        .find(starts)
        .ok_or(RequireProblem::UnexpectedCharacter { found: first })?;
    Ok((TokenKind::Symbol(symbol), from + symbol.len()))
}

fn is_digit(chars: &[char], at: usize) -> bool {
    chars.get(at).is_some_and(char::is_ascii_digit)
}

/// The end of a name: letters, digits and `_`, a dot if another of these follows, and an index in
/// brackets.
fn name_end(chars: &[char], from: usize) -> usize {
    let inside = |at: usize| {
        chars
            .get(at)
            .is_some_and(|c| c.is_alphanumeric() || *c == '_')
    };
    let mut end = from;
    loop {
        while inside(end) {
            end += 1;
        }
        match chars.get(end) {
            Some('.') if inside(end + 1) => end += 1,
            Some('[') => {
                let digits = (end + 1..).take_while(|at| is_digit(chars, *at)).count();
                if digits == 0 || chars.get(end + 1 + digits) != Some(&']') {
                    return end;
                }
                end += digits + 2;
            }
            _ => return end,
        }
    }
}

/// Reads up to the next symbol or space, so that an error shows all of `20ms`.
fn number_at(chars: &[char], from: usize) -> Result<(TokenKind, usize), RequireProblem> {
    let mut end = from;
    while let Some(&c) = chars.get(end) {
        let is_exponent_sign = matches!(c, '+' | '-')
            && matches!(chars[end - 1], 'e' | 'E')
            && is_digit(chars, end + 1);
        if !(c.is_alphanumeric() || c == '.' || c == '_' || is_exponent_sign) {
            break;
        }
        end += 1;
    }
    let text: String = chars[from..end].iter().collect();
    if let Ok(integer) = text.parse() {
        return Ok((TokenKind::Integer(integer), end));
    }
    let plain = text
        .chars()
        .all(|c| c.is_ascii_digit() || ".eE+-".contains(c));
    match text.parse::<f64>() {
        Ok(real) if plain && real.is_finite() => Ok((TokenKind::Real(real), end)),
        _ => Err(RequireProblem::BadNumber { text }),
    }
}
