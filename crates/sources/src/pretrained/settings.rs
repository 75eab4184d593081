//! The environment variables of `huggingface_hub`, with the meanings that they have there.

use std::path::PathBuf;
use std::time::Duration;

use bonfire_client::Error;
use bonfire_web::variable;

const ENDPOINT: &str = "https://huggingface.co";
const HURRY_SECONDS: u64 = 10;

pub struct HubSettings {
    pub endpoint: String,
    pub token: Option<String>,
    /// The folder with all models.
    pub cache: PathBuf,
    pub is_offline: bool,
    /// How long to wait for the hub if the cache has the model.
    pub hurry: Duration,
}

impl HubSettings {
    /// # Errors
    /// Nothing says where the cache is.
    pub fn read() -> Result<HubSettings, Error> {
        let path = |name| variable(name).map(|text| expand(&text));
        let caches = path("XDG_CACHE_HOME").or_else(|| Some(std::env::home_dir()?.join(".cache")));
        let home = path("HF_HOME").or(caches.map(|caches| caches.join("huggingface")));
        let in_home = |name: &str| home.as_ref().map(|home| home.join(name));
        let cache = path("HF_HUB_CACHE")
            .or(path("HUGGINGFACE_HUB_CACHE"))
            .or(in_home("hub"));
        let token_file = path("HF_TOKEN_PATH").or(in_home("token"));
        let clean = |token: String| {
            Some(token.replace(['\r', '\n'], "").trim().to_owned())
                .filter(|token| !token.is_empty())
        };
        let token = variable("HF_TOKEN")
            .or(variable("HUGGING_FACE_HUB_TOKEN"))
            .and_then(clean)
            .or_else(|| clean(std::fs::read_to_string(token_file?).ok()?));

        let endpoint = variable("HF_ENDPOINT").unwrap_or_else(|| ENDPOINT.to_owned());
        let seconds = variable("HF_HUB_ETAG_TIMEOUT").and_then(|text| text.parse::<u64>().ok());
        Ok(HubSettings {
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            token: token.filter(|_| !is_true(variable("HF_HUB_DISABLE_IMPLICIT_TOKEN"))),
            cache: cache
                .ok_or_else(|| Error::failed("there is no home folder").hint("set HF_HOME"))?,
            is_offline: is_true(variable("HF_HUB_OFFLINE").or(variable("TRANSFORMERS_OFFLINE"))),
            hurry: Duration::from_secs(
                seconds
                    .filter(|seconds| *seconds > 0)
                    .unwrap_or(HURRY_SECONDS),
            ),
        })
    }
}

fn is_true(value: Option<String>) -> bool {
    value.is_some_and(|text| matches!(&*text.to_ascii_lowercase(), "1" | "on" | "yes" | "true"))
}

/// Replaces a leading `~`, `$NAME` and `${NAME}`. Unknown names stay as they are.
fn expand(path: &str) -> PathBuf {
    let mut parts = path.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let braced = part
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'));
        let (name, rest) = braced.unwrap_or_else(|| part.split_at(end.unwrap_or(part.len())));
        match std::env::var(name) {
            Ok(value) => text.extend([value.as_str(), rest]),
            Err(_) => text.extend(["$", part]),
        }
    }
    let path = PathBuf::from(text);
    let in_home = path
        .strip_prefix("~")
        .ok()
        .zip(std::env::home_dir())
        .map(|(rest, home)| home.join(rest));
    in_home.unwrap_or(path)
}
