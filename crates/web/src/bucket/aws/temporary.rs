//! Credentials for S3 that a program prints, or that the service of a container gives.

use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;

use object_store::aws::AwsCredential;
use serde_json::Value;
use tokio::process::Command;

use crate::bucket::BucketError;
use crate::bucket::renewal::{Expiring, Source, ask, text_at, time_at};
use crate::{Client, Problem, Trust, Url, variable};

/// Timeout for a program that prints credentials.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);
/// The services of ECS and EKS. Only these and this machine get the token of a container without
/// encryption.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];

/// - `token`: the key of the session token.
fn parse(json: &[u8], token: &str) -> Result<Expiring<AwsCredential>, String> {
    let json: Value = serde_json::from_slice(json).unwrap_or_default();
    let has_token = json[token].as_str().is_some_and(|text| !text.is_empty());
    let credential = AwsCredential {
        key_id: text_at(&json, "AccessKeyId")?,
        secret_key: text_at(&json, "SecretAccessKey")?,
        token: has_token.then(|| text_at(&json, token)).transpose()?,
    };
    Ok((credential, time_at(&json, "Expiration")?))
}

/// A program that prints credentials as JSON.
pub(super) struct Program {
    words: Vec<String>,
    /// What to do if it fails.
    hint: String,
}

impl Program {
    /// The program `aws`, for logins and roles.
    pub(super) fn aws(profile: &str) -> Program {
        let words = ["aws", "configure", "export-credentials", "--profile"];
        Program {
            words: words.into_iter().chain([profile]).map(Into::into).collect(),
            hint: format!(
                "install version 2 of the program aws, and log in, for example with aws sso login --profile {profile}"
            ),
        }
    }

    /// The `credential_process` of a profile.
    pub(super) fn of_profile(profile: &str, line: String) -> Program {
        Program {
            words: vec!["sh".to_owned(), "-c".to_owned(), line],
            hint: format!("check credential_process in the profile {profile}"),
        }
    }

    async fn run(&self) -> Result<Expiring<AwsCredential>, String> {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]);
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(PROGRAM_TIMEOUT, output)
            .await
            .map_err(|_| "it did not end within a minute".to_owned())?
            .map_err(|e| format!("cannot start {}: {e}", self.words[0]))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            let last = errors.trim().lines().next_back();
            return Err(last.map_or_else(|| output.status.to_string(), str::to_owned));
        }
        parse(&output.stdout, "SessionToken")
    }
}

#[async_trait::async_trait]
impl Source<AwsCredential> for Program {
    async fn fetch(&self) -> Result<Expiring<AwsCredential>, Problem> {
        self.run().await.map_err(|why| Problem {
            text: format!("the program for the credentials has failed: {why}"),
            hint: Some(self.hint.clone()),
            is_permanent: true,
        })
    }
}

/// The service that gives a container the credentials of its role.
pub(super) struct Container {
    address: Url,
    http: Client,
}

impl Container {
    /// The one that the environment names, if any.
    pub(super) fn find(trust: &Trust) -> Result<Option<Container>, BucketError> {
        let relative = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let address = relative.map(|path| format!("http://{}{path}", CONTAINER_HOSTS[0]));
        let Some(address) = address.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI"))
        else {
            return Ok(None);
        };
        let address = Url::parse(&address).ok().filter(is_safe).ok_or_else(|| {
            BucketError::new(
                "the address for the credentials of the container is not allowed",
                "set AWS_CONTAINER_CREDENTIALS_FULL_URI to an address with https, of this machine, or of the service of ECS or EKS",
            )
        })?;
        let http = crate::build(crate::builder_with(trust.clone())?.no_proxy())?;
        Ok(Some(Container { address, http }))
    }

    async fn ask(&self) -> Result<Expiring<AwsCredential>, String> {
        // The file is replaced from time to time.
        let token = match variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
            Some(file) => {
                let token = tokio::fs::read_to_string(&file).await;
                Some(token.map_err(|e| format!("cannot read {file}: {e}"))?)
            }
            None => variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
        };
        let request = || {
            let request = self.http.get(self.address.clone());
            match &token {
                Some(token) => request.header(http::header::AUTHORIZATION, token.trim()),
                None => request,
            }
        };
        parse(ask(request).await?.as_bytes(), "Token")
    }
}

#[async_trait::async_trait]
impl Source<AwsCredential> for Container {
    async fn fetch(&self) -> Result<Expiring<AwsCredential>, Problem> {
        self.ask().await.map_err(|why| Problem {
            text: format!("the service for the credentials of the container has failed: {why}"),
            hint: Some("check the variables AWS_CONTAINER_*".to_owned()),
            is_permanent: false,
        })
    }
}

fn is_safe(address: &Url) -> bool {
    let host = address.host_str().unwrap_or_default();
    let host = host.trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match address.scheme() {
        "http" => is_local || CONTAINER_HOSTS.contains(&host),
        scheme => scheme == "https",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_of_a_container_does_not_cross_the_network_unencrypted() {
        let check = |address: &str| is_safe(&Url::parse(address).unwrap());
        for host in ["localhost:1", "127.0.0.2", "[::1]", "[fd00:ec2::23]"] {
            assert!(check(&format!("http://{host}/keys")), "{host}");
        }
        assert!(check("https://example.org/keys"));
        assert!(!check("http://example.org/keys") && !check("ftp://localhost/keys"));
        assert!(!check("http://169.254.170.2@example.org/keys"));
    }
}
