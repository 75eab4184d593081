//! The address of the MLflow server to which a coordinator sends its sweeps.

use bonfire_domain::model::password;
use bonfire_web::Url;

/// Checks the address of an MLflow server, and removes a final slash.
///
/// # Errors
/// A message that says what is expected. The message does not repeat the address.
pub fn parse_mlflow_address(text: &str) -> Result<String, String> {
    let expected = "expected the address of an MLflow server, such as http://HOST:5000";
    let url = Url::parse(&password::escape(text.trim())).map_err(|_| expected)?;
    if !["http", "https"].contains(&url.scheme()) {
        return Err(expected.to_owned());
    }

    // The address is shown in documents, and others can see a command's arguments.
    if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
        return Err("the address must not contain credentials or a query: set MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD, or MLFLOW_TRACKING_TOKEN".to_owned());
    }

    // An address that was copied from a browser ends with the page, such as `#/experiments/1`.
    let origin = url.origin().ascii_serialization();
    Ok(format!("{origin}{}", url.path().trim_end_matches('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_server_has_one_address() {
        for text in [
            "https://A.example/ml/",
            "https://a.example:443/ml/#/experiments/1",
        ] {
            assert_eq!(parse_mlflow_address(text).unwrap(), "https://a.example/ml");
        }
    }

    #[test]
    fn other_stores_and_credentials_are_refused() {
        for text in ["mlruns", "host:5000", "sqlite:///mlflow.db", "databricks"] {
            assert!(parse_mlflow_address(text).unwrap_err().contains("http://"));
        }
        for text in [
            "http://ann:a/b@host",
            "http://key@host",
            "http://host?key=1",
        ] {
            assert!(parse_mlflow_address(text).unwrap_err().contains("MLFLOW_"));
        }
    }
}
