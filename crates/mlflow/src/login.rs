//! The login at an MLflow server, from the variables and the file of MLflow's own client. Users
//! also put the token of a fleet there, to log to that fleet. Such a token must reach no other
//! server.

use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bonfire_domain::Digest;
use bonfire_domain::model::secrets::token::{TokenProof, candidates, has_checksum};
use bonfire_proto::Token;
use bonfire_web::ini::ini_section;
use bonfire_web::{Url, variable};

const URI: &str = "MLFLOW_TRACKING_URI";
const USERNAME: &str = "MLFLOW_TRACKING_USERNAME";
const PASSWORD: &str = "MLFLOW_TRACKING_PASSWORD";
const TOKEN: &str = "MLFLOW_TRACKING_TOKEN";

/// The credentials in the environment, for one server.
pub struct MlflowLogin {
    /// As in MLflow's client, a password comes before a token.
    credentials: Vec<Credential>,
    meant_for: MeantFor,
    /// Whether the server has answered [`MlflowLogin::needed_proof`] correctly.
    has_proof: OnceLock<bool>,
}

/// One way to log in.
struct Credential {
    /// The variable that has the secret.
    variable: &'static str,
    secret: String,
    /// The value of the header `Authorization`.
    header: String,
}

/// The server that `MLFLOW_TRACKING_URI` names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MeantFor {
    ThisServer,
    AnotherServer,
    Unknown,
}

impl MlflowLogin {
    /// The login for the server at `address`.
    pub fn from_environment(address: &str) -> MlflowLogin {
        let path = variable("HOME").map(|home| format!("{home}/.mlflow/credentials"));
        let text = path.and_then(|path| std::fs::read_to_string(path).ok());
        let file = text
            .and_then(|text| ini_section(&text, "mlflow"))
            .unwrap_or_default();
        // Python's reader takes `%%` for `%`.
        let in_file = |name: &str| {
            let value = file.get(&name.to_ascii_lowercase())?;
            [USERNAME, PASSWORD]
                .contains(&name)
                .then(|| value.replace("%%", "%"))
        };
        MlflowLogin::new(address, |name| variable(name).or_else(|| in_file(name)))
    }

    fn new(address: &str, variable: impl Fn(&str) -> Option<String>) -> MlflowLogin {
        let mut credentials = Vec::new();
        if let Some(user) = variable(USERNAME)
            && let Some(secret) = variable(PASSWORD)
        {
            credentials.push(Credential {
                variable: PASSWORD,
                header: format!("Basic {}", STANDARD.encode(format!("{user}:{secret}"))),
                secret,
            });
        }

        if let Some(token) = variable(TOKEN) {
            let secret = token.trim().to_owned();
            credentials.push(Credential {
                variable: TOKEN,
                header: format!("Bearer {secret}"),
                secret,
            });
        }

        let origin = |address: &str| Some(Url::parse(address).ok()?.origin());
        let named = variable(URI).and_then(|uri| origin(&uri));
        let meant_for = match named {
            // A folder or a database has no host.
            Some(named) if !named.is_tuple() => MeantFor::Unknown,
            Some(_) if named == origin(address) => MeantFor::ThisServer,
            Some(_) => MeantFor::AnotherServer,
            None => MeantFor::Unknown,
        };
        MlflowLogin {
            credentials,
            meant_for,
            has_proof: OnceLock::new(),
        }
    }

    /// The value of the header `Authorization`, if a credential may be sent.
    ///
    /// - `is_own`: whether a token belongs to the fleet that sends or imports the runs.
    pub fn header(&self, is_own: impl Fn(&Token) -> bool) -> Option<&str> {
        self.credentials
            .iter()
            .find(|credential| self.objection(credential, &is_own).is_none())
            .map(|credential| credential.header.as_str())
    }

    /// What the server must answer to get a token that is held back. `None` if there is no such
    /// token, or if the server has answered.
    pub fn needed_proof(&self, is_own: impl Fn(&Token) -> bool) -> Option<TokenProof> {
        if self.has_proof.get().is_some() || self.header(&is_own).is_some() {
            return None;
        }
        let token = Token::parse(&self.credentials.first()?.secret).ok()?;
        (!is_own(&token)).then(|| TokenProof::of(Digest::of(token.expose().as_bytes())))
    }

    pub fn set_has_proof(&self, has_proof: bool) {
        self.has_proof.get_or_init(|| has_proof);
    }

    /// Why a credential is not sent, and what to do about it.
    ///
    /// - `is_own`: as for [`MlflowLogin::header`].
    pub fn withheld(&self, is_own: impl Fn(&Token) -> bool) -> Option<String> {
        self.credentials
            .iter()
            .find_map(|credential| self.objection(credential, &is_own))
    }

    /// Hides the credentials in a server's message, which may quote the request.
    pub fn hide_in(&self, mut message: String) -> String {
        for Credential { header, secret, .. } in &self.credentials {
            let encoded = header.rsplit(' ').next().unwrap_or_default();
            message = message.replace(encoded, "***").replace(secret, "***");
        }
        message
    }

    fn objection(
        &self,
        credential: &Credential,
        is_own: &impl Fn(&Token) -> bool,
    ) -> Option<String> {
        let variable = credential.variable;
        let secret = &credential.secret;
        let tokens: Vec<Token> = candidates(secret.as_bytes())
            .into_iter()
            .filter_map(|place| Token::parse(&secret[place]).ok())
            .collect();
        if tokens.iter().any(is_own) {
            return Some(format!(
                "{variable} has a token of this fleet, which is never sent: set the server's own credentials"
            ));
        }

        let is_of_other_fleet = match self.meant_for {
            _ if self.has_proof.get() == Some(&true) => false,
            MeantFor::ThisServer => false,
            MeantFor::AnotherServer => !tokens.is_empty(),
            // Other servers use secrets of 64 digits, too, but add no checksum or fingerprint.
            MeantFor::Unknown => {
                let is_recognised = |token: &Token| has_checksum(token.expose().as_bytes());
                tokens.iter().any(is_recognised)
                    || Token::parse(secret).is_ok_and(|token| token.authority().is_some())
            }
        };
        is_of_other_fleet.then(|| {
            format!(
                "{variable} has the form of a fleet's token, which is sent only to that fleet or to the server in {URI}: set this server's own credentials, or set {URI} to its address"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str = "https://mlflow.example.org/team";

    #[track_caller]
    fn check(secret: &str, uri: Option<&str>, is_sent: bool) {
        let is_own = |token: &Token| token.expose() == "ab".repeat(32);
        for name in [TOKEN, PASSWORD] {
            let variable = |wanted: &str| match wanted {
                URI => uri.map(str::to_owned),
                USERNAME => Some("ann".to_owned()),
                _ => (wanted == name).then(|| secret.to_owned()),
            };
            let login = MlflowLogin::new(SERVER, variable);
            assert_eq!(login.header(is_own).is_some(), is_sent, "{name}");
            assert_eq!(login.withheld(is_own).is_none(), is_sent, "{name}");
        }
    }

    #[test]
    fn a_token_of_the_own_fleet_is_never_sent() {
        let own = "ab".repeat(32);
        for uri in [None, Some(SERVER), Some("http://127.0.0.1:7400")] {
            check(&own, uri, false);
            check(&own.to_uppercase(), uri, false);
            check(&format!("{own}.{}\n", "cd".repeat(32)), uri, false);
        }
    }

    #[test]
    fn a_token_of_another_fleet_goes_only_to_that_fleet() {
        let with_checksum = Token::from_bits([7; 32]).text();
        let plain = "12".repeat(32);
        let encrypted = format!("{plain}.{}", "cd".repeat(32));
        for token in [&with_checksum, &plain, &encrypted] {
            check(token, Some("https://mlflow.example.org:443/"), true);
            check(token, Some("https://mlflow.example.org:7400"), false);
            check(token, Some("http://mlflow.example.org"), false);
        }
        check(&with_checksum, None, false);
        check(&encrypted, None, false);
    }

    #[test]
    fn the_secrets_of_other_servers_are_sent() {
        check("theirs", Some("http://127.0.0.1:7400"), true);
        check(&"12".repeat(32), None, true);
        check(&"12".repeat(32), Some("sqlite:///mlflow.db"), true);
    }
}
