//! Opens a bucket of Amazon S3 or a compatible store, of Google Cloud Storage or of Azure.
//! Credentials are found where the provider's own tools find them.

mod archived;
mod aws;
mod azure;
mod google;
mod renewal;
mod requests;

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::signer::Signer;
use object_store::{ObjectStore, RetryConfig};

pub use self::archived::ArchivedKeys;
pub use self::aws::s3_trust;
use self::requests::Requests;
use crate::{Problem, Url, WebError};

/// Interrupted downloads continue until this time, so that it must be enough for large files.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// By how much the clocks of a cloud and of this machine may differ. Beyond that, the clouds refuse
/// all signed requests.
pub const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(15 * 60);

/// What the stores of all providers can do.
pub trait Store: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Store for T {}

#[derive(Clone, Debug)]
pub struct Bucket {
    pub store: Arc<dyn Store>,
    /// Signs addresses for `GET` and `PUT`, or says why these credentials cannot.
    pub signer: Result<Arc<dyn Signer>, &'static str>,
    /// What follows the name of the bucket in its address, without the first slash. May be empty.
    pub path: String,
    pub archived: ArchivedKeys,
}

impl Bucket {
    fn new(store: impl Store + Signer) -> Bucket {
        let store = Arc::new(store);
        Bucket {
            store: store.clone(),
            signer: Ok(store),
            path: String::new(),
            archived: ArchivedKeys::default(),
        }
    }

    fn without_signer(self, reason: &'static str) -> Bucket {
        let signer = Err(reason);
        Bucket { signer, ..self }
    }
}

/// Why a bucket cannot be used, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{problem}; {hint}")]
pub struct BucketError {
    pub problem: String,
    pub hint: String,
    /// Whether the hint is only to try again later.
    pub needs_only_retry: bool,
}

impl BucketError {
    fn new(problem: impl Into<String>, hint: impl Into<String>) -> BucketError {
        BucketError {
            problem: problem.into(),
            hint: hint.into(),
            needs_only_retry: false,
        }
    }

    fn retry_later(problem: impl Into<String>) -> BucketError {
        BucketError {
            needs_only_retry: true,
            ..BucketError::new(problem, "try again later")
        }
    }

    fn invalid_settings(error: &object_store::Error, hint: &str) -> BucketError {
        BucketError::new(explain(error).problem, hint)
    }

    fn no_credentials(error: &object_store::Error, hint: &str) -> BucketError {
        let problem = explain(error).problem;
        BucketError::new(format!("no credentials were found ({problem})"), hint)
    }
}

impl From<WebError> for BucketError {
    fn from(error: WebError) -> BucketError {
        BucketError::new(error.to_string(), "correct this setting")
    }
}

/// Opens the bucket in an address such as `s3://BUCKET/PATH`, and gets the credentials for it.
/// Sends no request to the bucket.
///
/// # Errors
/// The address or a setting is invalid, or there are no credentials.
pub async fn open(address: &str) -> Result<Bucket, BucketError> {
    let retry = RetryConfig {
        retry_timeout: DOWNLOAD_TIMEOUT,
        ..RetryConfig::default()
    };
    open_with(address, retry).await
}

/// Like [`open`], with other limits for repeating failed requests.
///
/// # Errors
/// As [`open`].
pub async fn open_with(address: &str, retry: RetryConfig) -> Result<Bucket, BucketError> {
    let (scheme, rest) = address.split_once("://").unwrap_or_default();
    let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
    let scheme = scheme.to_ascii_lowercase();
    let url = format!("{scheme}://{name}");
    let bucket = match scheme.as_str() {
        "s3" | "s3a" if !name.is_empty() => aws::open(&url, retry).await?,
        "gs" if !name.is_empty() => google::open(&url, retry).await?,
        "az" | "azure" | "abfs" | "abfss" if !name.is_empty() => azure::open(&url, retry).await?,
        _ => {
            let hint = "write s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH";
            return Err(BucketError::new(
                "this is not the address of a bucket",
                hint,
            ));
        }
    };
    let path = path.to_owned();
    Ok(Bucket { path, ..bucket })
}

/// What changes with the content of an object.
pub fn version_of(object: &object_store::ObjectMeta) -> String {
    // Lists have tags without quotes on Azure, and times with milliseconds, unlike the answers
    // about a single object.
    match &object.e_tag {
        Some(tag) => tag.trim_matches('"').to_owned(),
        None => object.last_modified.timestamp().to_string(),
    }
}

/// Describes the error of a request in a few words.
pub fn explain(error: &object_store::Error) -> BucketError {
    let first: &(dyn std::error::Error + 'static) = error;
    let mut causes = std::iter::successors(Some(first), |&cause| cause.source());
    if let Some(problem) = causes.find_map(|cause| cause.downcast_ref::<Problem>()) {
        return match &problem.hint {
            Some(hint) => BucketError::new(&problem.text, hint),
            None => BucketError::retry_later(&problem.text),
        };
    }
    explain_answer(&error.to_string())
}

/// - `error`: the library's text, which may end with the status and the body of an answer.
fn explain_answer(error: &str) -> BucketError {
    let Some((_, answer)) = error.split_once("status code: ") else {
        return BucketError::new(error, "check the address and the settings of the store");
    };
    let (status, body) = answer.split_once(':').unwrap_or((answer, ""));
    let element = |name: &str| {
        let (_, rest) = body.split_once(&format!("<{name}>"))?;
        rest.split(['<', '\n']).next()
    };
    let detail = element("Message")
        .or_else(|| element("Code"))
        .map(|text| format!(": {text}"))
        .unwrap_or_default();
    let problem = format!("the store answered {status}{detail}");
    let hint = match (status.get(..3), element("Region")) {
        _ if matches!(element("Code"), Some("InvalidObjectState" | "BlobArchived")) => {
            "restore the object from the archive".to_owned()
        }
        (_, Some(region)) => format!("set AWS_REGION={region}"),
        (Some("400" | "401" | "403"), _) => {
            "check that the credentials are current, and that they give access to this bucket"
                .to_owned()
        }
        (Some("404"), _) => "check the name of the bucket and the path".to_owned(),
        _ => return BucketError::retry_later(problem),
    };
    BucketError::new(problem, hint)
}

/// Whether a setting is true, in one of the ways that the library accepts.
fn is_on(setting: Option<String>) -> bool {
    let setting = setting.unwrap_or_default().to_ascii_lowercase();
    ["1", "true", "on", "yes", "y"].contains(&setting.as_str())
}

/// Refuses an endpoint at which the library would panic.
fn check_endpoint(name: &str, endpoint: Option<String>) -> Result<(), BucketError> {
    let is_valid = |text: &String| {
        let scheme = text
            .parse::<http::Uri>()
            .ok()
            .and_then(|uri| uri.into_parts().scheme);
        Url::parse(text).is_ok() && scheme.is_some_and(|s| matches!(s.as_str(), "http" | "https"))
    };
    endpoint.iter().all(is_valid).ok_or_else(|| {
        BucketError::new(
            format!("{name} is not an address"),
            "write it as https://HOST or http://HOST:PORT",
        )
    })
}

/// The settings of the library in the variables whose names start with `prefix`. Empty ones count
/// as not set.
fn settings<Key: FromStr>(prefix: &str) -> Vec<(Key, String)> {
    let setting = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        let name = name.to_str().filter(|name| name.starts_with(prefix))?;
        let value = value.into_string().ok().filter(|value| !value.is_empty())?;
        Some((name.to_ascii_lowercase().parse().ok()?, value))
    };
    std::env::vars_os().filter_map(setting).collect()
}

/// The code in the XML of a store's error, such as `SlowDown`.
pub fn error_code(body: &str) -> Option<&str> {
    let code = body.split_once("<Code>")?.1.split_once('<')?.0;
    let is_word = code.len() <= 64 && code.chars().all(|c| c.is_ascii_alphanumeric());
    is_word.then_some(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_shortened() {
        let explained = |answer: &str| {
            let error = format!("Generic S3 error: Server returned non-2xx status code: {answer}");
            explain_answer(&error).to_string()
        };
        assert_eq!(
            explained("404 Not Found: <Error><Code>NoSuchBucket</Code></Error>"),
            "the store answered 404 Not Found: NoSuchBucket; check the name of the bucket and the path"
        );
        assert_eq!(
            explained("400 Bad Request: <Message>Wrong region</Message><Region>eu-west-1</Region>"),
            "the store answered 400 Bad Request: Wrong region; set AWS_REGION=eu-west-1"
        );
        assert!(explained("403 Forbidden: ").contains("Forbidden; check that the credentials"));
    }

    #[tokio::test]
    async fn other_addresses_are_refused() {
        for address in ["shop/sales", "ftp://shop/sales", "s3:///sales"] {
            let error = open(address).await.unwrap_err();
            assert!(error.hint.contains("s3://BUCKET"), "{address}");
        }
    }
}
