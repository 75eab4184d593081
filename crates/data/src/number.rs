//! Converts numbers from and to text: reads the ways people and spreadsheets write them, and writes
//! the shortest text.

/// The decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decimal {
    Point,
    Comma,
}

impl Decimal {
    /// - `setting`: the value of `data.decimal`.
    pub fn of(setting: &str) -> Decimal {
        match setting {
            "," => Decimal::Comma,
            _ => Decimal::Point,
        }
    }

    /// The value of `data.decimal`.
    pub fn setting(self) -> &'static str {
        match self {
            Decimal::Point => ".",
            Decimal::Comma => ",",
        }
    }
}

/// A number parsed from text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Number {
    pub value: f64,
    /// The text is an integer that has no exact f64.
    pub rounded: bool,
    /// The text is more likely an id, such as `2310009E13`.
    pub is_code: bool,
    /// Whether the text has anything besides digits, a sign, a decimal point and an exponent, or
    /// may be an id, as `12E45` may.
    pub is_formatted: bool,
    /// Currency or per cent sign.
    pub unit: Option<char>,
}

/// Parses a text as a number: `-1.5e3`, `1,234.50`, `1 234,50`, `1'234`, `$5`, `5 %`, `(5)`, `−5`.
///
/// A per cent sign does not change the value: 5 % is 5. Digits that exceed an f64 are no number;
/// only `inf` and the like are infinite.
pub(crate) fn parse(text: &str, decimal: Decimal) -> Option<Number> {
    let text = text.trim();
    let is_plain = decimal == Decimal::Point || !text.contains('.');
    match text.parse::<f64>() {
        Ok(value) if value.is_infinite() && text.contains(|c: char| c.is_ascii_digit()) => {
            return None;
        }
        Ok(value) if is_plain && !value.is_nan() => {
            let digits = digits_before_exponent(text);
            return Some(Number {
                value,
                rounded: text.len() > 15 && is_rounded(text, value),
                is_code: digits.is_some() && is_code(text),
                is_formatted: digits.is_some_and(|digits| digits.len() > 1),
                unit: None,
            });
        }
        _ => {}
    }

    if text.len() > 64 {
        return None;
    }

    if !text.bytes().any(|b| b.is_ascii_digit()) {
        let to_ascii = to_ascii_digits(text)?;
        return parse(&to_ascii, decimal).map(|number| Number {
            is_formatted: true,
            ..number
        });
    }

    let (body, negative, unit) = strip_signs_and_unit(text)?;
    let digits = remove_thousands_separators(body, decimal)?;
    let value = digits.parse().ok().filter(|x: &f64| x.is_finite())?;
    Some(Number {
        value: if negative { -value } else { value },
        rounded: digits.len() > 15 && is_rounded(&digits, value),
        is_code: false,
        is_formatted: true,
        unit,
    })
}

/// A quicker [`parse`] for most cells: a minus sign, up to 15 digits, and a point. The digits and
/// the power of ten are exact in an f64, so their quotient is rounded correctly. Source:
/// Clinger 1990.
pub(crate) fn parse_short(text: &str) -> Option<f64> {
    let digits = text.strip_prefix('-').unwrap_or(text).as_bytes();
    if digits.len() > 15 || !digits.first()?.is_ascii_digit() {
        return None;
    }
    let mut integer = 0_i64;
    let mut power = 0_i64; // until the point
    for &byte in digits {
        match byte {
            b'0'..=b'9' => {
                integer = integer * 10 + i64::from(byte - b'0');
                power *= 10;
            }
            b'.' if power == 0 => power = 1,
            _ => return None,
        }
    }
    let value = integer as f64 / power.max(1) as f64;
    Some(if digits.len() < text.len() {
        -value
    } else {
        value
    })
}

/// Whether a text is an id with an `E` among its digits. Nobody writes a number with leading zeros
/// or four digits before an exponent that has no sign, or one that exceeds an f64.
pub(crate) fn is_code(text: &str) -> bool {
    digits_before_exponent(text).is_some_and(|digits| {
        let has_leading_zero = digits.len() > 1 && digits.starts_with('0');
        digits.len() >= 4 || has_leading_zero || text.parse().is_ok_and(f64::is_infinite)
    })
}

/// The first digits of a text that consists of digits, an `e` or `E`, and more digits.
fn digits_before_exponent(text: &str) -> Option<&str> {
    let (digits, rest) = text.split_at(text.bytes().position(|b| !b.is_ascii_digit())?);
    let exponent = rest.strip_prefix(['e', 'E'])?;
    exponent
        .bytes()
        .all(|b| b.is_ascii_digit())
        .then_some(digits)
}

/// Replaces the full-width digits of East Asian keyboards by ASCII digits. `None` if there are
/// none.
fn to_ascii_digits(text: &str) -> Option<String> {
    let is_full_width = |c: char| ('０'..='９').contains(&c);
    let to_ascii = |c: char| match c {
        '．' => '.',
        '，' => ',',
        '－' => '-',
        c if is_full_width(c) => char::from_digit(u32::from(c) - u32::from('０'), 10).unwrap_or(c),
        c => c,
    };
    text.contains(is_full_width)
        .then(|| text.chars().map(to_ascii).collect())
}

/// Currency codes and their signs.
const CURRENCIES: [(&str, char); 14] = [
    ("USD", '$'),
    ("EUR", '€'),
    ("GBP", '£'),
    ("JPY", '¥'),
    ("CNY", '¥'),
    ("INR", '₹'),
    ("KRW", '₩'),
    ("RUB", '₽'),
    ("TRY", '₺'),
    ("CHF", '₣'),
    ("US$", '$'),
    ("R$", 'R'),
    ("zł", 'z'),
    ("kr", 'k'),
];

/// Removes plus and minus signs and the unit. Returns the rest, whether the number is negative, and
/// the unit.
fn strip_signs_and_unit(text: &str) -> Option<(&str, bool, Option<char>)> {
    let is_unit = |c: &char| matches!(c, '$' | '€' | '£' | '¥' | '₹' | '₩' | '₽' | '₺' | '%');
    let strip_code = |strip: for<'a> fn(&'a str, &str) -> Option<&'a str>| {
        let mut currencies = CURRENCIES.iter();
        currencies.find_map(|(code, sign)| Some((strip(text, code)?.trim(), *sign)))
    };
    let without_code = strip_code(|text, code| text.strip_prefix(code))
        .or_else(|| strip_code(|t, c| t.strip_suffix(c)));
    if let Some((rest, sign)) = without_code {
        let (rest, negative, unit) = strip_signs_and_unit(rest)?;
        return unit.is_none().then_some((rest, negative, Some(sign)));
    }

    let mut text = text;
    let mut negative = false;
    let mut unit = None;
    if let Some(inner) = text.strip_prefix('(').and_then(|t| t.strip_suffix(')')) {
        text = inner.trim();
        negative = true;
    }

    let mut signs = 0;
    loop {
        if let Some(first) = text.chars().next().filter(|c| is_unit(c) && *c != '%') {
            if unit.replace(first).is_some() {
                return None;
            }
            text = text[first.len_utf8()..].trim_start();
        } else if let Some(rest) = text.strip_prefix(['-', '−', '+']) {
            negative |= !text.starts_with('+');
            signs += 1;
            text = rest.trim_start();
        } else {
            break;
        }
    }

    if let Some(last) = text.chars().last().filter(is_unit) {
        if unit.replace(last).is_some() {
            return None;
        }
        text = text[..text.len() - last.len_utf8()].trim_end();
    }

    // SAP writes the minus sign last.
    if let Some(rest) = text.strip_suffix('-') {
        text = rest;
        negative = true;
        signs += 1;
    }

    (signs <= 1).then_some((text, negative, unit))
}

/// Removes the thousands separators and writes a decimal point. In India, all groups of digits but
/// the last have two.
fn remove_thousands_separators(text: &str, decimal: Decimal) -> Option<String> {
    let (decimal_mark, thousands_mark) = match decimal {
        Decimal::Point => ('.', ','),
        Decimal::Comma => (',', '.'),
    };
    let (number, exponent) = match text.find(['e', 'E']) {
        Some(at) => text.split_at(at),
        None => (text, ""),
    };
    let (integer_part, decimals) = match number.split_once(decimal_mark) {
        Some((integer_part, decimals)) => (integer_part, Some(decimals)),
        None => (number, None),
    };

    let are_digits = |t: &str| t.bytes().all(|b| b.is_ascii_digit());
    if !decimals.is_none_or(are_digits) {
        return None;
    }

    let is_space = |c: char| matches!(c, ' ' | '\u{a0}' | '\u{202f}' | '\u{2009}');
    let is_group_mark = |c: char| c == thousands_mark || matches!(c, '\'' | '’') || is_space(c);
    let mut groups = integer_part.split(is_group_mark);
    let first = groups.next()?;
    let rest: Vec<&str> = groups.collect();
    if let Some((last, middle)) = rest.split_last() {
        let group_marks = integer_part.chars().filter(|c| is_group_mark(*c));
        let distinct_marks: std::collections::BTreeSet<char> = group_marks.collect();
        let has_groups_of_three = first.len() <= 3 && middle.iter().all(|g| g.len() == 3);
        let has_indian_groups =
            thousands_mark == ',' && first.len() <= 2 && middle.iter().all(|g| g.len() == 2);
        if distinct_marks.len() > 1
            || first.is_empty()
            || first.starts_with('0')
            || last.len() != 3
            || !(has_groups_of_three || has_indian_groups)
        {
            return None;
        }
    }

    let mut digits = String::with_capacity(text.len());
    digits.push_str(first);
    rest.iter().for_each(|group| digits.push_str(group));
    if !are_digits(&digits) || (digits.is_empty() && decimals.is_none_or(str::is_empty)) {
        return None;
    }

    if let Some(decimals) = decimals {
        digits.push('.');
        digits.push_str(decimals);
    }

    digits.push_str(exponent);
    Some(digits)
}

/// Whether `text` is an integer other than `x`.
fn is_rounded(text: &str, x: f64) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_other = || match text.parse::<i128>() {
        Ok(n) => n != x as i128,
        Err(_) => digits.trim_start_matches('0') != format!("{:.0}", x.abs()),
    };
    digits.bytes().all(|b| b.is_ascii_digit()) && is_other()
}

/// Whether an integer has no exact f64.
pub(crate) fn is_inexact(n: i128) -> bool {
    (n as f64) as i128 != n
}

pub(crate) use bonfire_spec::cells::number_text as text;

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the value of a text if decimals are written with a point, and if with a comma.
    #[track_caller]
    fn check(text: &str, point: Option<f64>, comma: Option<f64>) {
        let read = |decimal| parse(text, decimal).map(|n| n.value);
        assert_eq!(read(Decimal::Point), point, "{text:?}");
        assert_eq!(read(Decimal::Comma), comma, "{text:?}");
    }

    #[test]
    fn short_numbers_have_the_bits_of_the_standard_parser() {
        for seed in 0..20_000 {
            let random = crate::permute::mix(seed);
            let mut text = (random % 10_u64.pow(1 + seed as u32 % 14)).to_string();
            text.insert(1 + (random >> 50) as usize % text.len(), '.');
            for text in [format!("-{text}"), text.replace('.', ""), text] {
                assert_eq!(
                    parse_short(&text).map(f64::to_bits),
                    text.parse().ok().map(f64::to_bits),
                    "{text}"
                );
            }
        }
        for text in ["", "-", ".", "1.2.3", "1e3", " 1", "9007199254740993"] {
            assert_eq!(parse_short(text), None, "{text}");
        }
    }

    #[test]
    fn common_ways_to_write_numbers_are_parsed() {
        let both = |x| (Some(x), Some(x));
        let cases = [
            ("5", both(5.0)),
            (" -1500 ", both(-1500.0)),
            ("-1.5e3", (Some(-1500.0), None)),
            ("1.5", (Some(1.5), None)),
            ("1,5", (None, Some(1.5))),
            ("7,380", (Some(7380.0), Some(7.38))),
            ("7.380", (Some(7.38), Some(7380.0))),
            ("1,234,567.89", (Some(1_234_567.89), None)),
            ("1.234.567,89", (None, Some(1_234_567.89))),
            ("1 234,5", (None, Some(1234.5))),
            ("1\u{a0}234", both(1234.0)),
            ("1\u{202f}234\u{202f}567", both(1_234_567.0)),
            ("1'234.5", (Some(1234.5), None)),
            ("12,34,567", (Some(1_234_567.0), None)),
            ("$1,234.50", (Some(1234.5), None)),
            ("-$5", both(-5.0)),
            ("US$ 5", both(5.0)),
            ("5 EUR", both(5.0)),
            ("5-", both(-5.0)),
            ("－１２．５", (Some(-12.5), None)),
            ("5 €", both(5.0)),
            ("12 %", both(12.0)),
            ("(250)", both(-250.0)),
            ("−3", both(-3.0)),
            ("inf", both(f64::INFINITY)),
        ];
        for (text, (point, comma)) in cases {
            check(text, point, comma);
        }

        for text in [
            "",
            "abc",
            "1,23,4",
            "12-5",
            "1 2",
            "--5",
            "$",
            "%",
            "$5%",
            "1.2.3",
            "3 cm",
            "1,2345,678",
            "(5",
            "030 123 456",
            "1e",
            "1,234 567",
            "+-5",
            "a1",
            "0047583319E5185",
            "$1e999",
        ] {
            check(text, None, None);
        }
    }

    #[test]
    fn inexact_integers_are_marked() {
        let rounded = |text: &str| parse(text, Decimal::Point).map(|n| (n.value, n.rounded));
        let even = 9_007_199_254_740_992.0;
        assert_eq!(rounded("9007199254740992"), Some((even, false)));
        assert_eq!(rounded("9007199254740993"), Some((even, true)));
        assert_eq!(rounded("9,007,199,254,740,993"), Some((even, true)));
        assert_eq!(rounded("0.1000000000000000055"), Some((0.1, false)));
        assert_eq!(rounded(&"9".repeat(50)), Some((1e50, true)));
        assert_eq!(rounded(&"9".repeat(400)), None);
    }

    #[test]
    fn shortest_text_is_written() {
        for (x, expected) in [
            (5.0, "5"),
            (-0.0, "0"),
            (0.1, "0.1"),
            (1e-8, "1e-8"),
            (2.5e20, "2.5e20"),
            (-3.0, "-3"),
        ] {
            assert_eq!(text(x), expected);
        }
    }
}
