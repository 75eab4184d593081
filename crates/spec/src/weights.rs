//! The rules for a column of sample weights, `data.weight`.

/// Checks a weight.
///
/// # Errors
/// What is wrong with it.
pub fn checked(weight: f64) -> Result<f64, String> {
    if weight == 0.0 || (1e-30..=1e30).contains(&weight) {
        return Ok(weight);
    }
    Err(format!(
        "{weight:?} is not a sample weight: it must be 0, or from 1e-30 to 1e30"
    ))
}

/// Whether a column is left out of the features because it has the weights. A pattern in
/// `data.features` does not bring it back; its name does.
pub fn keeps_out(weight: Option<&str>, column: &str, features: &[String]) -> bool {
    weight == Some(column) && !features.iter().any(|name| name == column)
}
