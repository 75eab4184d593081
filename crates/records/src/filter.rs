//! Parses the filters and orders of MLflow's clients. A filter is a list of comparisons that are
//! joined by `AND`.

use crate::error::{RunsError, invalid};

/// What a field refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entity {
    Attribute,
    Metric,
    Parameter,
    Tag,
    Dataset,
}

/// The left side of a comparison, such as `metrics.loss`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Field {
    pub entity: Entity,
    pub key: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Number(f64),
    Text(String),
    List(Vec<String>),
    /// For `IS NULL` and `IS NOT NULL`.
    Null,
}

/// One comparison.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Clause {
    pub field: Field,
    /// In upper case: `=`, `LIKE`, `NOT IN`, `IS NULL` and so on.
    pub operator: String,
    pub value: Value,
}

/// The order of results.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Order {
    pub field: Field,
    pub is_descending: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Token {
    /// A name, including the part after a dot, such as `metrics.loss`.
    Word(String),
    /// In backticks.
    Backticked(String),
    Text(String),
    Number(f64),
    Symbol(String),
}

/// # Errors
/// The problem and its position.
pub(crate) fn parse(text: &str) -> Result<Vec<Clause>, RunsError> {
    let mut reader = Reader::new(text)?;
    let mut clauses = Vec::new();
    if reader.tokens.is_empty() {
        return Ok(clauses);
    }
    loop {
        clauses.push(reader.clause()?);
        if reader.at == reader.tokens.len() {
            return Ok(clauses);
        }
        if !reader.take_word("AND") {
            return Err(reader.unexpected("AND"));
        }
    }
}

/// # Errors
/// The problem and its position.
pub(crate) fn parse_order(text: &str) -> Result<Order, RunsError> {
    let mut reader = Reader::new(text)?;
    let field = reader.field()?;
    let is_descending = reader.take_word("DESC");
    if !is_descending {
        reader.take_word("ASC");
    }
    if reader.at == reader.tokens.len() {
        Ok(Order {
            field,
            is_descending,
        })
    } else {
        Err(reader.unexpected("ASC or DESC"))
    }
}

struct Reader<'a> {
    text: &'a str,
    tokens: Vec<(usize, Token)>,
    at: usize,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Result<Reader<'a>, RunsError> {
        let mut tokens = Vec::new();
        let mut rest = text.trim_start();
        while let Some(first) = rest.chars().next() {
            let at = text.len() - rest.len();
            let (token, length) = token(first, rest).ok_or_else(|| {
                invalid(format!(
                    "cannot read the filter {text:?} from {rest:?} on; put keys with special characters in backticks"
                ))
            })?;
            tokens.push((at, token));
            rest = rest[length..].trim_start();
        }
        Ok(Reader {
            text,
            tokens,
            at: 0,
        })
    }

    fn next(&mut self) -> Option<Token> {
        let (_, token) = self.tokens.get(self.at)?;
        self.at += 1;
        Some(token.clone())
    }

    fn unexpected(&self, expected: &str) -> RunsError {
        let rest = self
            .tokens
            .get(self.at)
            .map_or("", |(at, _)| &self.text[*at..]);
        let found = match rest {
            "" => "the end".to_owned(),
            rest => format!("{rest:?}"),
        };
        invalid(format!(
            "expected {expected}, found {found} in the filter {:?}",
            self.text
        ))
    }

    /// Skips a word, and returns whether it was next.
    fn take_word(&mut self, word: &str) -> bool {
        let is_next = matches!(self.tokens.get(self.at), Some((_, Token::Word(found))) if found.eq_ignore_ascii_case(word));
        self.at += usize::from(is_next);
        is_next
    }

    /// Skips a symbol, and returns whether it was next.
    fn take_symbol(&mut self, symbol: &str) -> bool {
        let is_next =
            matches!(self.tokens.get(self.at), Some((_, Token::Symbol(found))) if found == symbol);
        self.at += usize::from(is_next);
        is_next
    }

    fn field(&mut self) -> Result<Field, RunsError> {
        let start = self.at;
        match self.next() {
            Some(Token::Word(word)) => match word.split_once('.') {
                None => Ok(Field {
                    entity: Entity::Attribute,
                    key: word,
                }),
                Some((kind, key)) => {
                    let entity = entity(kind).ok_or_else(|| {
                        invalid(format!(
                            "unknown prefix {kind} in {word}; use metrics, params, tags, attributes or datasets"
                        ))
                    })?;
                    // A key in quotation marks: `params."a b"`.
                    let key = match key {
                        "" => match self.next() {
                            Some(Token::Backticked(key) | Token::Text(key)) => key,
                            _ => {
                                self.at = start + 1;
                                return Err(self.unexpected("a key"));
                            }
                        },
                        key => key.to_owned(),
                    };
                    Ok(Field { entity, key })
                }
            },
            Some(Token::Backticked(key)) => Ok(Field {
                entity: Entity::Attribute,
                key,
            }),
            _ => {
                self.at = start;
                Err(self.unexpected("a name such as metrics.loss"))
            }
        }
    }

    fn clause(&mut self) -> Result<Clause, RunsError> {
        let field = self.field()?;
        let operator = self.operator()?;
        let start = self.at;
        let value = match operator.as_str() {
            "IS NULL" | "IS NOT NULL" => Value::Null,
            "IN" | "NOT IN" => Value::List(self.list()?),
            _ => match self.next() {
                Some(Token::Number(value)) => Value::Number(value),
                Some(Token::Text(text) | Token::Backticked(text)) => Value::Text(text),
                _ => {
                    self.at = start;
                    return Err(self.unexpected("a number or a text in quotes"));
                }
            },
        };
        Ok(Clause {
            field,
            operator,
            value,
        })
    }

    fn operator(&mut self) -> Result<String, RunsError> {
        for symbol in ["=", "!=", "<=", ">=", "<", ">"] {
            if self.take_symbol(symbol) {
                return Ok(symbol.to_owned());
            }
        }
        for word in ["LIKE", "ILIKE", "IN"] {
            if self.take_word(word) {
                return Ok(word.to_owned());
            }
        }
        if self.take_word("NOT") && self.take_word("IN") {
            return Ok("NOT IN".to_owned());
        }
        if self.take_word("IS") {
            let negates = self.take_word("NOT");
            if self.take_word("NULL") {
                let operator = if negates { "IS NOT NULL" } else { "IS NULL" };
                return Ok(operator.to_owned());
            }
        }
        Err(self.unexpected("a comparison such as = or LIKE"))
    }

    fn list(&mut self) -> Result<Vec<String>, RunsError> {
        let mut texts = Vec::new();
        if !self.take_symbol("(") {
            return Err(self.unexpected("a list in brackets"));
        }
        loop {
            let start = self.at;
            match self.next() {
                Some(Token::Text(text)) => texts.push(text),
                _ => {
                    self.at = start;
                    return Err(self.unexpected("a text in quotes"));
                }
            }
            if self.take_symbol(")") {
                return Ok(texts);
            }
            if !self.take_symbol(",") {
                return Err(self.unexpected("a comma or a closing bracket"));
            }
        }
    }
}

fn entity(kind: &str) -> Option<Entity> {
    Some(match kind {
        "attribute" | "attributes" | "attr" | "run" => Entity::Attribute,
        "metric" | "metrics" => Entity::Metric,
        "param" | "params" | "parameter" | "parameters" => Entity::Parameter,
        "tag" | "tags" => Entity::Tag,
        "dataset" | "datasets" => Entity::Dataset,
        _ => return None,
    })
}

/// The first token of `rest`, which starts with `first`, and its length in bytes.
fn token(first: char, rest: &str) -> Option<(Token, usize)> {
    if let '\'' | '"' | '`' = first {
        let inside = &rest[1..];
        let end = inside.find(first)?;
        let text = inside[..end].to_owned();
        let token = match first {
            '`' => Token::Backticked(text),
            _ => Token::Text(text),
        };
        return Some((token, end + 2));
    }
    for symbol in ["!=", "<=", ">=", "=", "<", ">", "(", ")", ","] {
        if rest.starts_with(symbol) {
            return Some((Token::Symbol(symbol.to_owned()), symbol.len()));
        }
    }
    let length_while = |fits: fn(char) -> bool| rest.find(|c| !fits(c)).unwrap_or(rest.len());
    if first.is_alphabetic() || first == '_' {
        let length = length_while(|c| c.is_alphanumeric() || c == '_' || c == '.');
        return Some((Token::Word(rest[..length].to_owned()), length));
    }
    let length = length_while(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    let digits = &rest[..length];
    let number: f64 = digits.parse().ok().filter(|_| first != '+')?;
    Some((Token::Number(number), length))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: &[(Entity, &str, &str, Value)]) {
        let found = parse(text).unwrap();
        let clause = |(entity, key, operator, value): &(Entity, &str, &str, Value)| Clause {
            field: Field {
                entity: *entity,
                key: (*key).to_owned(),
            },
            operator: (*operator).to_owned(),
            value: value.clone(),
        };
        assert_eq!(found, expected.iter().map(clause).collect::<Vec<_>>());
    }

    #[test]
    fn filters_are_parsed() {
        let text = |text: &str| Value::Text(text.to_owned());
        check("", &[]);
        check(
            "metrics.loss<=1e-3 and params.`a b` = \"it's\"",
            &[
                (Entity::Metric, "loss", "<=", Value::Number(1e-3)),
                (Entity::Parameter, "a b", "=", text("it's")),
            ],
        );
        check(
            "tags.mlflow.parentRunId is not null AND run_id NOT IN ('a', 'b')",
            &[
                (
                    Entity::Tag,
                    "mlflow.parentRunId",
                    "IS NOT NULL",
                    Value::Null,
                ),
                (
                    Entity::Attribute,
                    "run_id",
                    "NOT IN",
                    Value::List(vec!["a".into(), "b".into()]),
                ),
            ],
        );
    }

    #[test]
    fn errors_contain_their_position() {
        for (text, expected) in [
            (
                "metrics.loss <",
                "expected a number or a text in quotes, found the end",
            ),
            (
                "metrics.loss < 1 OR metrics.loss > 2",
                "expected AND, found \"OR",
            ),
            ("loss ~ 3", "from \"~ 3\" on"),
            ("x.y = 1", "unknown prefix x"),
            ("params.a-b = 'c'", "from \"-b"),
            (
                "run_id IN ('a'",
                "a comma or a closing bracket, found the end",
            ),
            ("metrics. = 3", "expected a key"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
