//! Credentials and certificates for an MLflow server, from the variables of MLflow's own client.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bonfire_web::{Check, Client, Trust, WebError, variable};

/// The length of the secret in a token of a fleet, in hexadecimal digits.
const TOKEN_DIGITS: usize = 64;

/// One way to log in.
pub(super) struct Credential {
    /// The variable that has the secret.
    pub(super) variable: &'static str,
    pub(super) secret: String,
    /// The value of the header `Authorization`.
    pub(super) header: String,
}

/// The credentials in the environment. As in MLflow's client, a password comes before a token.
pub(super) fn credentials() -> Vec<Credential> {
    let mut found = Vec::new();
    if let Some(user) = variable("MLFLOW_TRACKING_USERNAME")
        && let Some(secret) = variable("MLFLOW_TRACKING_PASSWORD")
    {
        found.push(Credential {
            variable: "MLFLOW_TRACKING_PASSWORD",
            header: format!("Basic {}", STANDARD.encode(format!("{user}:{secret}"))),
            secret,
        });
    }

    if let Some(token) = variable("MLFLOW_TRACKING_TOKEN") {
        let secret = token.trim().to_owned();
        found.push(Credential {
            variable: "MLFLOW_TRACKING_TOKEN",
            header: format!("Bearer {secret}"),
            secret,
        });
    }
    found
}

impl Credential {
    /// The parts of the secret that have the form of a fleet's token.
    pub(super) fn possible_tokens(&self) -> impl Iterator<Item = String> {
        self.secret
            .split(|c: char| !c.is_ascii_hexdigit())
            .filter(|part| part.len() == TOKEN_DIGITS)
            .map(str::to_ascii_lowercase)
    }

    /// Hides this credential in a server's message, which may quote the request.
    pub(super) fn hide_in(&self, message: &str) -> String {
        let encoded = self.header.rsplit(' ').next().unwrap_or_default();
        message.replace(encoded, "***").replace(&self.secret, "***")
    }
}

/// A client with the certificates that the environment names.
pub(super) fn client() -> Result<Client, String> {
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

    let client = bonfire_web::builder()
        .and_then(|builder| bonfire_web::build(builder.tls_backend_preconfigured(tls)));
    client.map_err(|error: WebError| error.to_string())
}
