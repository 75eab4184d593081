//! Computes how far a trial is from meeting an expression.

use std::collections::BTreeMap;

use super::parse::{Arithmetic, ExpressionNode, Kind, Order};
use crate::{Assignment, Value};

/// 0 if the expression is true. Otherwise how far it is from being true: for a comparison of
/// numbers the difference of its sides, for `and` the sum over both sides, for `or` the smaller of
/// the two, and 1 for anything else. `None` if it is unknown.
///
/// A comparison with NaN is never true, not even if it is negated. Its violation is infinite.
pub(super) fn violation(
    root: &ExpressionNode,
    parameters: &Assignment,
    metrics: &BTreeMap<String, f64>,
) -> Option<f64> {
    let trial = TrialValues {
        parameters,
        metrics,
    };
    trial.violation(root, true)
}

struct TrialValues<'a> {
    parameters: &'a Assignment,
    metrics: &'a BTreeMap<String, f64>,
}

impl TrialValues<'_> {
    /// - `wanted`: the value that the expression should have.
    fn violation(&self, node: &ExpressionNode, wanted: bool) -> Option<f64> {
        match &node.kind {
            Kind::Not(inner) => self.violation(inner, !wanted),
            Kind::And(left, right) | Kind::Or(left, right) => {
                let needs_both = matches!(node.kind, Kind::And(..)) == wanted;
                match (self.violation(left, wanted), self.violation(right, wanted)) {
                    (Some(a), Some(b)) if needs_both => Some(a + b),
                    (Some(a), Some(b)) => Some(a.min(b)),
                    // One side alone may decide the result.
                    (Some(violation), None) | (None, Some(violation)) => {
                        (needs_both == (violation > 0.0)).then_some(violation)
                    }
                    (None, None) => None,
                }
            }
            Kind::Compare(order, left, right) => {
                let order = if wanted { *order } else { order.negated() };
                let left = self.value(left)?;
                let right = self.value(right)?;
                Some(distance(order, &left, &right))
            }
            _ => match self.value(node)? {
                Value::Bool(value) => Some(f64::from(u8::from(value != wanted))),
                _ => Some(f64::INFINITY), // the types are checked
            },
        }
    }

    /// Returns `None` if a name has no value.
    fn value(&self, node: &ExpressionNode) -> Option<Value> {
        match &node.kind {
            Kind::Value(value) => Some(value.clone()),
            Kind::Parameter(name) => self.parameters.get(name).cloned(),
            Kind::Metric(name) => self.metrics.get(name).map(|value| Value::Real(*value)),
            Kind::Negative(inner) => Some(Value::Real(-self.number(inner)?)),
            Kind::Arithmetic(sign, left, right) => {
                let left = self.number(left)?;
                let right = self.number(right)?;
                Some(Value::Real(match sign {
                    Arithmetic::Add => left + right,
                    Arithmetic::Subtract => left - right,
                    Arithmetic::Multiply => left * right,
                    Arithmetic::Divide => left / right,
                    Arithmetic::Remainder => libm::fmod(left, right),
                }))
            }
            Kind::Compare(..) | Kind::Not(_) | Kind::And(..) | Kind::Or(..) => {
                Some(Value::Bool(self.violation(node, true)? == 0.0))
            }
        }
    }

    fn number(&self, node: &ExpressionNode) -> Option<f64> {
        Some(self.value(node)?.as_f64().unwrap_or(f64::NAN))
    }
}

impl Order {
    fn negated(self) -> Order {
        match self {
            Order::Equal => Order::Unequal,
            Order::Unequal => Order::Equal,
            Order::Less => Order::GreaterEqual,
            Order::LessEqual => Order::Greater,
            Order::Greater => Order::LessEqual,
            Order::GreaterEqual => Order::Less,
        }
    }
}

/// How far a comparison is from being true: 0 if it is true.
fn distance(order: Order, left: &Value, right: &Value) -> f64 {
    let (Some(a), Some(b)) = (left.as_f64(), right.as_f64()) else {
        let holds = match order {
            Order::Equal => left.is_same(right),
            Order::Unequal => !left.is_same(right),
            _ => false,
        };
        return f64::from(u8::from(!holds));
    };
    if a.is_nan() || b.is_nan() {
        return f64::INFINITY;
    }
    let (holds, gap) = match order {
        Order::Equal => (a == b, (a - b).abs()),
        Order::Unequal => (a != b, 0.0),
        Order::Less => (a < b, a - b),
        Order::LessEqual => (a <= b, a - b),
        Order::Greater => (a > b, b - a),
        Order::GreaterEqual => (a >= b, b - a),
    };
    if holds {
        0.0
    } else if gap.is_nan() {
        // the difference of two infinities
        f64::INFINITY
    } else {
        gap.max(f64::MIN_POSITIVE)
    }
}
