//! The certificates for an MLflow server, from the variables of MLflow's own client.

use std::path::Path;
use std::time::Duration;

use bonfire_web::{Check, Client, Trust, WebError, variable};

/// A client with the certificates that the environment names.
pub fn client(silence_max: Duration) -> Result<Client, String> {
    let name = "MLFLOW_TRACKING_SERVER_CERT_PATH";
    let mut trust = match variable(name) {
        Some(file) => Trust::file(Path::new(&file)).map_err(|error| format!("{name}: {error}"))?,
        None => Trust::system(),
    };

    let insecure = variable("MLFLOW_TRACKING_INSECURE_TLS").unwrap_or_default();
    if insecure.eq_ignore_ascii_case("true") || insecure == "1" {
        trust = trust.with_check(Check::Nothing);
    }

    // This file has both the certificate and its key.
    let name = "MLFLOW_TRACKING_CLIENT_CERT_PATH";
    let file = variable(name);
    let identity = file.as_ref().map(|file| (Path::new(file), Path::new(file)));
    let tls = trust
        .config(identity)
        .map_err(|error| format!("{name}: {error}"))?;

    let client = bonfire_web::builder().and_then(|builder| {
        bonfire_web::build(
            builder
                .tls_backend_preconfigured(tls)
                .read_timeout(silence_max),
        )
    });
    client.map_err(|error: WebError| error.to_string())
}
