#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;
use crate::{Parameter, Range, Value};

fn space() -> Space {
    let texts = |words: &[&str]| words.iter().map(|w| Value::Text((*w).to_owned())).collect();
    let choice = |values: Vec<Value>| Range::Choice {
        values,
        ordered: false,
    };
    let real = Range::Real {
        min: 0.0,
        max: 1.0,
        log: false,
    };
    let integer = Range::Integer {
        min: 1,
        max: 512,
        log: true,
    };

    let mixed = vec![Value::Text("none".to_owned()), Value::Real(1.0)];
    let named = [
        ("a[0]", integer.clone()),
        ("a[1]", integer),
        ("lr", real),
        ("optimizer.kind", choice(texts(&["adamw", "sgd"]))),
        ("flag", choice(vec![Value::Bool(false), Value::Bool(true)])),
        ("clip", choice(mixed)),
        ("odd-name", choice(vec![Value::Int(1), Value::Int(2)])),
    ];
    let parameter = |(name, range): (&str, Range)| Parameter {
        name: name.to_owned(),
        range,
        when: vec![],
    };
    Space::new(named.into_iter().map(parameter).collect()).unwrap()
}

/// Checks the errors in an expression, one per line, or that there are none.
#[track_caller]
fn check(text: &str, expected: &[&str]) {
    let found: Vec<String> = Requirement::parse(text)
        .map_err(|error| vec![error])
        .and_then(|requirement| requirement.check(&space()))
        .map_or_else(
            |errors| errors.iter().map(ToString::to_string).collect(),
            |()| vec![],
        );
    assert_eq!(found, expected, "{text}");
}

#[test]
fn valid_expressions() {
    for text in [
        "a[0] >= a[1]",
        "a[0] % a[1] == 0 and not (lr > 0.5 or flag)",
        "optimizer.kind == 'adamw' or lr <= 1e-2",
        "metrics.latency_ms <= 20",
        "metrics.valid.loss + 2 * lr < -(-3.5)",
        "clip != \"none\"",
        "`odd-name` == 2",
        "flag == true",
        "1.5e-3<lr",
        "not not flag",
    ] {
        check(text, &[]);
    }
}

#[test]
fn syntax_errors() {
    let check_error = |text, expected| check(text, &[expected]);
    check_error(
        "",
        "at character 1: expected a name or a value, found the end",
    );
    check_error(
        "lr >",
        "at character 5: expected a name or a value, found the end",
    );
    check_error("(lr > 0.5", "at character 10: expected ), found the end");
    check_error(
        "lr > 0.5 lr",
        "at character 10: expected and, or or the end, found lr",
    );

    check_error(
        "lr = 0.5",
        "at character 4: unexpected character '=': equality is ==",
    );
    check_error(
        "lr > 0 && flag",
        "at character 8: unexpected character '&': write and",
    );
    check_error(
        "!flag",
        "at character 1: unexpected character '!': write not, or !=",
    );

    check_error(
        "lr ^ 2 > 1",
        "at character 4: unexpected character '^': there are no powers",
    );
    check_error("lr > 20ms", "at character 6: 20ms is not a number");
    check_error("lr > 1e999", "at character 6: 1e999 is not a number");
    check_error(
        "optimizer.kind == 'sgd",
        "at character 19: missing closing '",
    );
    check_error(
        "0.1 < lr < 0.2",
        "at character 10: comparisons cannot be chained; write a < b and b < c",
    );

    check_error(
        "metrics < 3",
        "at character 1: expected the name of a metric after metrics., such as metrics.latency_ms",
    );
    check_error(
        "lr > and",
        "at character 6: expected a name or a value, found and",
    );
    check_error("a[x] > 1", "at character 2: unexpected character '['");
    let deep = format!("{}lr > 1{}", "(".repeat(33), ")".repeat(33));
    check_error(
        &deep,
        "at character 34: nested deeper than 32 levels of parentheses, signs and not",
    );

    let long = format!("lr > 0{}", " + 1".repeat(300));
    check_error(
        &long,
        "at character 1: the expression has 1206 bytes, more than the limit of 1024; split it into two",
    );
}

#[test]
fn names_and_types_that_do_not_fit_the_space() {
    check(
        "momentum > 0.5",
        &["at character 1: momentum is not a parameter of this search"],
    );
    check(
        "optimizer.kind == sgd",
        &[
            "at character 19: sgd is not a parameter of this search; write text values in quotes: 'sgd'",
        ],
    );
    check(
        "optimizer.kind == 'adam'",
        &["at character 19: optimizer.kind has no value 'adam'"],
    );

    check(
        "optimizer.kind > 'adamw'",
        &["at character 1: optimizer.kind (a text) can be compared only with == and !="],
    );
    check(
        "lr == 'x'",
        &["at character 7: lr (a number) can never equal the text 'x'"],
    );
    check(
        "lr + flag > 2 and a[0]",
        &[
            "at character 6: expected a number, found flag (true or false)",
            "at character 19: expected a condition such as model.layers > 2, found a[0] (a number)",
        ],
    );

    check(
        "clip > 0.5",
        &["at character 1: clip (values of several types) can be compared only with == and !="],
    );
    check(
        "1 < 2",
        &[
            "at character 3: uses no parameter and no metric, so it has the same result for every trial",
        ],
    );
}

fn assignment(pairs: &[(&str, Value)]) -> Assignment {
    let pairs = pairs.iter();
    pairs
        .map(|(name, value)| ((*name).to_owned(), value.clone()))
        .collect()
}

/// Checks whether a requirement allows these parameters: `x` is 3, `y` is 0.5, `kind` is sgd, `on`
/// is true, and all others are not active.
#[track_caller]
fn check_allowed(text: &str, expected: bool) {
    let requirements = Requirements::new(vec![Requirement::parse(text).unwrap()]);
    let parameters = assignment(&[
        ("x", Value::Int(3)),
        ("y", Value::Real(0.5)),
        ("kind", Value::Text("sgd".to_owned())),
        ("on", Value::Bool(true)),
    ]);
    assert_eq!(requirements.allow(&parameters), expected, "{text}");
}

#[test]
fn allowed_parameters() {
    for (text, expected) in [
        ("x == 3.0", true),
        ("x > 3", false),
        ("x >= 3", true),
        ("not x >= 3", false),
        ("x - 1 - 1 == 1 and 2 + x * 2 == 8", true),
        ("x % 2 == 1", true),
        ("-x < 0 and 8 / 2 / 2 == 2", true),
        ("kind == 'sgd' and on", true),
        ("kind != 'sgd' or not on", false),
        // `z` is not active, so comparisons with it are unknown.
        ("z > 1", true),
        ("not z > 1", true),
        ("z > 1 or x == 3", true),
        ("z > 1 or x == 4", true),
        ("z > 1 and x == 4", false),
        ("not (z > 1 or x == 3)", false),
        ("z", true),
        // NaN and infinity.
        ("x / 0 > 1", true),
        ("(x - 3) / 0 == 0", false),
        ("not (x - 3) / 0 == 0", false),
        ("x % 0 == x % 0", false),
        // The metric has not been reported.
        ("metrics.ms < 1", true),
        ("metrics.ms < 1 and x == 4", false),
    ] {
        check_allowed(text, expected);
    }
}

#[track_caller]
fn check_feasibility(texts: &[&str], metrics: &[(&str, f64)], expected: Feasibility) {
    let all = texts.iter().map(|text| Requirement::parse(text).unwrap());
    let requirements = Requirements::new(all.collect());
    let metrics = metrics
        .iter()
        .map(|(name, value)| ((*name).to_owned(), *value));
    let parameters = assignment(&[("x", Value::Int(3))]);
    assert_eq!(
        requirements.feasibility(&parameters, &metrics.collect()),
        expected,
        "{texts:?}"
    );
}

#[test]
fn feasibility_by_metrics() {
    let infeasible = Feasibility::Infeasible;
    let texts = [
        "metrics.ms <= 20",
        "metrics.mb < 8 or x > 9",
        "x == 4",
        "gone == metrics.gb",
    ];
    check_feasibility(
        &texts,
        &[("ms", 20.0), ("mb", 7.0), ("gb", 1.0)],
        Feasibility::Feasible,
    );

    check_feasibility(
        &texts,
        &[("ms", 25.0), ("mb", 10.0), ("gb", 1.0)],
        infeasible(7.0),
    );
    check_feasibility(&texts, &[("ms", 25.0)], infeasible(5.0));
    check_feasibility(
        &texts,
        &[("ms", 5.0)],
        Feasibility::Unknown("mb".to_owned()),
    );
    check_feasibility(
        &texts,
        &[("ms", f64::NAN), ("mb", 0.0), ("gb", 1.0)],
        infeasible(f64::INFINITY),
    );

    check_feasibility(
        &["metrics.ms < 20"],
        &[("ms", 20.0)],
        infeasible(f64::MIN_POSITIVE),
    );
    check_feasibility(&["not metrics.ms > 20"], &[("ms", 21.5)], infeasible(1.5));
    check_feasibility(
        &["metrics.ms == metrics.mb"],
        &[("ms", 1.0), ("mb", 3.0)],
        infeasible(2.0),
    );
    check_feasibility(&["x == 4"], &[], Feasibility::Feasible);
}

#[test]
fn a_requirement_is_serialised_as_its_text() {
    let requirement = Requirement::parse("x  >= 1").unwrap();
    let json = serde_json::to_string(&requirement).unwrap();
    assert_eq!(json, "\"x  >= 1\"");
    assert_eq!(
        serde_json::from_str::<Requirement>(&json).unwrap(),
        requirement
    );
    assert!(serde_json::from_str::<Requirement>("\"x >=\"").is_err());
    let names = Requirement::parse("metrics.a.b < x + metrics.a.b").unwrap();
    assert_eq!(names.metrics(), BTreeMap::from([("a.b", 1)]));
    assert_eq!(names.parameters(), BTreeSet::from(["x"]));
}

fn any_text() -> impl Strategy<Value = String> {
    let word = prop_oneof![
        Just("lr"),
        Just("a[0]"),
        Just("flag"),
        Just("optimizer.kind"),
        Just("clip"),
        Just("gone"),
        Just("metrics.ms"),
        Just("'sgd'"),
        Just("'"),
        Just("`odd-name`"),
        Just("1"),
        Just("0.5"),
        Just("1e3"),
        Just("("),
        Just(")"),
        Just("not"),
        Just("and"),
        Just("or"),
        Just("=="),
        Just("!="),
        Just("<"),
        Just(">="),
        Just("+"),
        Just("-"),
        Just("*"),
        Just("/"),
        Just("%"),
        Just("true"),
        Just("\u{fc}"),
    ];
    prop_oneof![
        proptest::collection::vec(word, 0..14).prop_map(|words| words.join(" ")),
        any::<String>(),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4096, failure_persistence: None, ..Default::default() })]

    #[test]
    fn any_text_is_parsed_or_refused_without_panic(text in any_text(), x: i64, y: f64) {
        let Ok(requirement) = Requirement::parse(&text) else {
            return Ok(());
        };
        let _ = requirement.check(&space());
        let _ = requirement.metrics();
        let parameters = assignment(&[("a[0]", Value::Int(x)), ("lr", Value::Real(y)), ("flag", Value::Bool(x > 0))]);
        let requirements = Requirements::new(vec![requirement]);
        let allowed = requirements.allow(&parameters);
        prop_assert_eq!(requirements.allow(&parameters), allowed);
        let metrics = BTreeMap::from([("ms".to_owned(), y)]);
        if let Feasibility::Infeasible(violation) = requirements.feasibility(&parameters, &metrics) {
            prop_assert!(violation > 0.0);
        }
    }
}
