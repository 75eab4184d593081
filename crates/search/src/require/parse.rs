//! Parses an expression into a tree. Operators from the lowest to the highest precedence: `or`,
//! `and`, `not`, comparisons, `+ -`, `* / %`, a minus sign.

use super::token::{self, Token, TokenKind};
use super::{RequireError, RequireProblem};
use crate::Value;

/// Maximum depth of nested parentheses, signs and `not`.
const DEPTH_MAX: usize = 32;

/// A binary operator, its precedence, and the node that it makes.
type Operator = (
    &'static str,
    u8,
    fn(Box<ExpressionNode>, Box<ExpressionNode>) -> Kind,
);

static OPERATORS: [Operator; 13] = [
    ("or", 0, Kind::Or),
    ("and", 1, Kind::And),
    ("==", COMPARISON_PRECEDENCE, |a, b| {
        Kind::Compare(Order::Equal, a, b)
    }),
    ("!=", COMPARISON_PRECEDENCE, |a, b| {
        Kind::Compare(Order::Unequal, a, b)
    }),
    ("<", COMPARISON_PRECEDENCE, |a, b| {
        Kind::Compare(Order::Less, a, b)
    }),
    ("<=", COMPARISON_PRECEDENCE, |a, b| {
        Kind::Compare(Order::LessEqual, a, b)
    }),
    (">", COMPARISON_PRECEDENCE, |a, b| {
        Kind::Compare(Order::Greater, a, b)
    }),
    (">=", COMPARISON_PRECEDENCE, |a, b| {
        Kind::Compare(Order::GreaterEqual, a, b)
    }),
    ("+", 4, |a, b| Kind::Arithmetic(Arithmetic::Add, a, b)),
    ("-", 4, |a, b| Kind::Arithmetic(Arithmetic::Subtract, a, b)),
    ("*", 5, |a, b| Kind::Arithmetic(Arithmetic::Multiply, a, b)),
    ("/", 5, |a, b| Kind::Arithmetic(Arithmetic::Divide, a, b)),
    ("%", 5, |a, b| Kind::Arithmetic(Arithmetic::Remainder, a, b)),
];
/// The precedence of `not`: above `and`, and below comparisons.
const NOT_PRECEDENCE: u8 = 2;
const COMPARISON_PRECEDENCE: u8 = 3;

/// A part of an expression, and the position at which errors in it are reported, in characters from
/// 1: that of its operator, or for `and` and `or` the start of the left side.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ExpressionNode {
    pub(super) at: usize,
    pub(super) kind: Kind,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Kind {
    Value(Value),
    Parameter(String),
    Metric(String),
    Negative(Box<ExpressionNode>),
    Arithmetic(Arithmetic, Box<ExpressionNode>, Box<ExpressionNode>),
    Compare(Order, Box<ExpressionNode>, Box<ExpressionNode>),
    Not(Box<ExpressionNode>),
    And(Box<ExpressionNode>, Box<ExpressionNode>),
    Or(Box<ExpressionNode>, Box<ExpressionNode>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Equal,
    Unequal,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
}

impl ExpressionNode {
    pub(super) fn visit<'a>(&'a self, visitor: &mut impl FnMut(&'a ExpressionNode)) {
        visitor(self);
        match &self.kind {
            Kind::Value(_) | Kind::Parameter(_) | Kind::Metric(_) => {}
            Kind::Negative(inner) | Kind::Not(inner) => inner.visit(visitor),
            Kind::Arithmetic(_, left, right)
            | Kind::Compare(_, left, right)
            | Kind::And(left, right)
            | Kind::Or(left, right) => {
                left.visit(visitor);
                right.visit(visitor);
            }
        }
    }
}

/// Parses an expression.
pub(super) fn parse(text: &str) -> Result<ExpressionNode, RequireError> {
    let mut parser = Parser {
        tokens: token::tokenize(text)?,
        next: 0,
        depth: 0,
    };
    let root = parser.expression(0)?;
    match parser.peek() {
        TokenKind::End => Ok(root),
        _ => Err(parser.expected("and, or or the end")),
    }
}

struct Parser {
    /// The last token is the end.
    tokens: Vec<Token>,
    next: usize,
    depth: usize,
}

impl Parser {
    fn peek(&self) -> &TokenKind {
        self.tokens
            .get(self.next)
            .map_or(&TokenKind::End, |t| &t.kind)
    }

    fn at(&self) -> usize {
        let last = self.tokens.last();
        self.tokens.get(self.next).or(last).map_or(1, |t| t.at)
    }

    /// The text of a name or a symbol. Empty for other tokens.
    fn symbol(&self) -> &str {
        match self.peek() {
            TokenKind::Name(name) => name,
            TokenKind::Symbol(symbol) => symbol,
            _ => "",
        }
    }

    fn accept(&mut self, symbol: &str) -> bool {
        let is_next = self.symbol() == symbol;
        self.next += usize::from(is_next);
        is_next
    }

    fn operator(&self) -> Option<&'static Operator> {
        OPERATORS
            .iter()
            .find(|(symbol, ..)| *symbol == self.symbol())
    }

    fn expected(&self, expected: &str) -> RequireError {
        self.fail(RequireProblem::Expected {
            expected: expected.to_owned(),
            found: self.peek().describe(),
        })
    }

    fn fail(&self, problem: RequireProblem) -> RequireError {
        let at = self.at();
        RequireError { at, problem }
    }

    /// Calls `read` one level deeper. All nesting goes through here, so that its depth is limited.
    fn nested(
        &mut self,
        read: impl FnOnce(&mut Parser) -> Result<ExpressionNode, RequireError>,
    ) -> Result<ExpressionNode, RequireError> {
        if self.depth == DEPTH_MAX {
            return Err(self.fail(RequireProblem::TooDeep { max: DEPTH_MAX }));
        }
        self.depth += 1;
        let read = read(self);
        self.depth -= 1;
        read
    }

    /// Reads an expression whose operators have at least this precedence (precedence climbing).
    fn expression(&mut self, min_precedence: u8) -> Result<ExpressionNode, RequireError> {
        let start = self.at();
        let mut left = if min_precedence <= NOT_PRECEDENCE && self.accept("not") {
            let inner = self.nested(|parser| parser.expression(NOT_PRECEDENCE))?;
            let kind = Kind::Not(Box::new(inner));
            ExpressionNode { at: start, kind }
        } else {
            self.negation()?
        };
        while let Some((_, precedence, kind)) = self.operator()
            && *precedence >= min_precedence
        {
            let at = if *precedence < NOT_PRECEDENCE {
                start
            } else {
                self.at()
            };
            self.next += 1;
            let right = self.expression(precedence + 1)?;
            let next = self.operator().map(|(_, precedence, _)| *precedence);
            if *precedence == COMPARISON_PRECEDENCE && next == Some(COMPARISON_PRECEDENCE) {
                return Err(self.fail(RequireProblem::ChainedComparison));
            }
            let kind = kind(Box::new(left), Box::new(right));
            left = ExpressionNode { at, kind };
        }
        Ok(left)
    }

    fn negation(&mut self) -> Result<ExpressionNode, RequireError> {
        let at = self.at();
        if !self.accept("-") {
            return self.primary();
        }
        let inner = Box::new(self.nested(Parser::negation)?);
        let kind = Kind::Negative(inner);
        Ok(ExpressionNode { at, kind })
    }

    fn primary(&mut self) -> Result<ExpressionNode, RequireError> {
        let at = self.at();
        if self.accept("(") {
            let inner = self.nested(|parser| parser.expression(0))?;
            if !self.accept(")") {
                return Err(self.expected(")"));
            }
            return Ok(inner);
        }
        let kind = match self.peek() {
            TokenKind::Integer(value) => Kind::Value(Value::Int(*value)),
            TokenKind::Real(value) => Kind::Value(Value::Real(*value)),
            TokenKind::Text(text) => Kind::Value(Value::Text(text.clone())),
            TokenKind::Quoted(name) => Kind::Parameter(name.clone()),
            TokenKind::Name(name) => match name.as_str() {
                "true" => Kind::Value(Value::Bool(true)),
                "false" => Kind::Value(Value::Bool(false)),
                "metrics" => return Err(self.fail(RequireProblem::MissingMetricName)),
                "and" | "or" | "not" => return Err(self.expected("a name or a value")),
                name => match name.strip_prefix("metrics.") {
                    Some(metric) => Kind::Metric(metric.to_owned()),
                    None => Kind::Parameter(name.to_owned()),
                },
            },
            TokenKind::Symbol(_) | TokenKind::End => return Err(self.expected("a name or a value")),
        };
        self.next += 1;
        Ok(ExpressionNode { at, kind })
    }
}
