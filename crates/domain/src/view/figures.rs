//! Numbers and durations as texts.

/// At most six significant digits, without trailing zeros.
pub fn number(value: f64) -> String {
    if value == 0.0 {
        return "0".to_owned();
    }
    let size = value.abs();
    if !value.is_finite() {
        return value.to_string();
    }
    if !(1e-4..1e9).contains(&size) {
        let text = format!("{value:.4e}");
        let Some((digits, exponent)) = text.split_once('e') else {
            return text;
        };
        return format!("{}e{exponent}", trimmed(digits));
    }
    // The value is between 1e-4 and 1e9, so this is from -4 to 8.
    let whole_digits = size.log10().floor() as i32 + 1;
    let decimals = (6 - whole_digits).clamp(0, 9) as usize;
    trimmed(&format!("{value:.decimals$}")).to_owned()
}

fn trimmed(text: &str) -> &str {
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        text
    }
}

/// For example `41 s`, `3 m 20 s`, `2 h 05 m`.
pub fn seconds(seconds: f64) -> String {
    let rounded = seconds.max(0.0).round() as u64;
    match rounded {
        0 => format!("{:.1} s", seconds.max(0.0)),
        1..60 => format!("{rounded} s"),
        60..3600 => format!("{} m {:02} s", rounded / 60, rounded % 60),
        _ => format!("{} h {:02} m", rounded / 3600, rounded % 3600 / 60),
    }
}
