//! Checks that the names and types of an expression fit a space.

use itertools::Itertools;

use super::parse::{ExpressionNode, Kind, Order};
use super::{RequireError, RequireProblem};
use crate::{Parameter, Range, Space, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Type {
    Number,
    Text,
    Bool,
    Null,
    List,
    /// A parameter with values of several types.
    Mixed,
}

pub(super) fn check(root: &ExpressionNode, space: &Space) -> Result<(), Vec<RequireError>> {
    let mut checker = Checker {
        space,
        errors: Vec::new(),
    };
    checker.expect_condition(root);
    let mut names = 0;
    root.visit(&mut |node| {
        names += usize::from(matches!(node.kind, Kind::Parameter(_) | Kind::Metric(_)));
    });
    if names == 0 && checker.errors.is_empty() {
        checker.fail(root, RequireProblem::Constant);
    }
    checker.errors.sort_by_key(|error| error.at);
    checker.errors.is_empty().ok_or(checker.errors)
}

struct Checker<'a> {
    space: &'a Space,
    errors: Vec<RequireError>,
}

impl Checker<'_> {
    fn fail(&mut self, node: &ExpressionNode, problem: RequireProblem) {
        let at = node.at;
        self.errors.push(RequireError { at, problem });
    }

    /// Returns `None` after recording an error.
    fn type_of(&mut self, node: &ExpressionNode) -> Option<Type> {
        match &node.kind {
            Kind::Value(value) => Some(value_type(value)),
            Kind::Metric(_) => Some(Type::Number),
            Kind::Parameter(name) => self.parameter_type(node, name),
            Kind::Negative(inner) => {
                self.expect_number(inner);
                Some(Type::Number)
            }
            Kind::Arithmetic(_, left, right) => {
                self.expect_number(left);
                self.expect_number(right);
                Some(Type::Number)
            }
            Kind::Compare(order, left, right) => {
                self.compare(*order, left, right);
                Some(Type::Bool)
            }
            Kind::Not(inner) => {
                self.expect_condition(inner);
                Some(Type::Bool)
            }
            Kind::And(left, right) | Kind::Or(left, right) => {
                self.expect_condition(left);
                self.expect_condition(right);
                Some(Type::Bool)
            }
        }
    }

    fn parameter(&self, name: &str) -> Option<&Parameter> {
        self.space.parameters().iter().find(|p| p.name == name)
    }

    fn parameter_type(&mut self, node: &ExpressionNode, name: &str) -> Option<Type> {
        if let Some(parameter) = self.parameter(name) {
            return Some(range_type(&parameter.range));
        }
        let text = Value::Text(name.to_owned());
        let is_value = |p: &Parameter| p.range.contains(&text);
        let name = name.to_owned();
        let problem = if self.space.parameters().iter().any(is_value) {
            RequireProblem::UnquotedText { name }
        } else {
            RequireProblem::UnknownParameter { name }
        };
        self.fail(node, problem);
        None
    }

    fn expect_number(&mut self, node: &ExpressionNode) {
        match self.type_of(node) {
            None | Some(Type::Number) => {}
            Some(found) => {
                let found = describe(node, found);
                self.fail(node, RequireProblem::NotNumber { found });
            }
        }
    }

    fn expect_condition(&mut self, node: &ExpressionNode) {
        match self.type_of(node) {
            None | Some(Type::Bool) => {}
            Some(found) => {
                let found = describe(node, found);
                self.fail(node, RequireProblem::NotCondition { found });
            }
        }
    }

    fn compare(&mut self, order: Order, left: &ExpressionNode, right: &ExpressionNode) {
        let (Some(a), Some(b)) = (self.type_of(left), self.type_of(right)) else {
            return;
        };
        let is_equality = matches!(order, Order::Equal | Order::Unequal);
        for (node, found) in [(left, a), (right, b)] {
            if !is_equality && found != Type::Number {
                let found = describe(node, found);
                return self.fail(node, RequireProblem::NotOrdered { found });
            }
        }
        if a != b && a != Type::Mixed && b != Type::Mixed {
            let problem = RequireProblem::NeverEqual {
                left: describe(left, a),
                right: describe(right, b),
            };
            return self.fail(right, problem);
        }
        self.check_text_is_possible(left, right);
        self.check_text_is_possible(right, left);
    }

    /// Comparing a parameter with a text that it can never have is probably a typing mistake.
    fn check_text_is_possible(&mut self, parameter: &ExpressionNode, value: &ExpressionNode) {
        if let (Kind::Parameter(name), Kind::Value(Value::Text(text))) =
            (&parameter.kind, &value.kind)
            && let Some(found) = self.parameter(name)
            && !found.range.contains(&Value::Text(text.clone()))
        {
            let problem = RequireProblem::NeverHas {
                parameter: name.clone(),
                value: text.clone(),
            };
            self.fail(value, problem);
        }
    }
}

fn value_type(value: &Value) -> Type {
    match value {
        Value::Bool(_) => Type::Bool,
        Value::Int(_) | Value::Real(_) => Type::Number,
        Value::Text(_) => Type::Text,
        Value::Null => Type::Null,
        Value::List(_) => Type::List,
    }
}

fn range_type(range: &Range) -> Type {
    let Some(values) = range.values() else {
        return Type::Number;
    };
    let common = values.iter().map(value_type).all_equal_value();
    common.unwrap_or(Type::Mixed)
}

fn describe(node: &ExpressionNode, found: Type) -> String {
    match (&node.kind, found) {
        (Kind::Parameter(name), Type::Text) => format!("{name} (a text)"),
        (Kind::Parameter(name), Type::Bool) => format!("{name} (true or false)"),
        (Kind::Parameter(name), Type::Number) => format!("{name} (a number)"),
        (Kind::Parameter(name), Type::List) => format!("{name} (a list)"),
        (Kind::Parameter(name), Type::Null) => format!("{name} (null)"),
        (Kind::Parameter(name), Type::Mixed) => {
            format!("{name} (values of several types)")
        }
        (Kind::Value(Value::Text(text)), _) => format!("the text '{text}'"),
        (Kind::Value(value), _) => value.to_string(),
        (_, Type::Number) => "a number".to_owned(),
        _ => "something that is true or false".to_owned(),
    }
}
