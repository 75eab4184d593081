//! Downloads the files of a model from the Hugging Face Hub, into the cache that its own tools use.
//! The crate `hf-hub` is not used, because it needs another TLS library.
//!
//! Source: the documentation of `huggingface_hub`, "Environment variables" and "Understand caching".

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bonfire_domain::hex;
use bonfire_proto::web::variable;
use http::{HeaderMap, Method};
use ring::digest::{Context, SHA256};
use tempfile::NamedTempFile;

use super::CONFIG;
use crate::connect::web::escape;
use crate::dataset::source::{HttpServer, credentials};
use crate::output::errors::{Exit, Failure, cannot_write};
use crate::output::note;

const ENDPOINT: &str = "https://huggingface.co";
/// Number of hexadecimal digits in a commit, and in the SHA-256 digest that the hub gives for large files.
const COMMIT_DIGITS: usize = 40;
const DIGEST_DIGITS: usize = 64;

/// A revision of a model.
pub struct Snapshot {
    name: String,
    pub commit: String,
    endpoint: String,
    token: Option<String>,
    /// The folder of the model in the cache.
    cache: PathBuf,
    /// Whether only the cache is used.
    is_offline: bool,
}

/// Whether the hub may have a model or a revision with this name. It is used in paths.
pub fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_part =
        |part: &str| !part.is_empty() && !part.starts_with('.') && part.chars().all(is_allowed);
    name.split('/').count() <= 3 && name.split('/').all(is_part)
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|b| b.is_ascii_hexdigit())
}

impl Snapshot {
    /// Finds the commit of a branch or tag. If the hub cannot be reached, it is the one that was downloaded last.
    ///
    /// # Errors
    /// There is no such model or revision, or neither the hub nor the cache can say.
    pub async fn find(name: &str, revision: &str) -> Result<Snapshot, Failure> {
        let path = |name| variable(name).map(PathBuf::from);
        let caches = path("XDG_CACHE_HOME").or_else(|| Some(std::env::home_dir()?.join(".cache")));
        let home = path("HF_HOME").or(caches.map(|caches| caches.join("huggingface")));
        let home =
            home.ok_or_else(|| Failure::failed("there is no home folder").hint("set HF_HOME"))?;
        let token_file = path("HF_TOKEN_PATH").unwrap_or_else(|| home.join("token"));
        let token = variable("HF_TOKEN").or_else(|| fs::read_to_string(token_file).ok());
        let is_true = |text: String| {
            matches!(
                text.to_ascii_lowercase().as_str(),
                "1" | "on" | "yes" | "true"
            )
        };
        let cache = path("HF_HUB_CACHE").unwrap_or_else(|| home.join("hub"));
        let mut snapshot = Snapshot {
            name: name.to_owned(),
            commit: revision.to_owned(),
            endpoint: variable("HF_ENDPOINT")
                .as_deref()
                .unwrap_or(ENDPOINT)
                .trim_end_matches('/')
                .to_owned(),
            token: token
                .map(|token| token.trim().to_owned())
                .filter(|token| !token.is_empty()),
            cache: cache.join(format!("models--{}", name.replace('/', "--"))),
            is_offline: variable("HF_HUB_OFFLINE").is_some_and(is_true),
        };
        if !is_hex(revision, COMMIT_DIGITS) || !snapshot.path(CONFIG).is_file() {
            snapshot.resolve(revision).await?;
        }
        Ok(snapshot)
    }

    async fn resolve(&mut self, revision: &str) -> Result<(), Failure> {
        let reference = self.cache.join("refs").join(revision);
        let headers = match self.request(CONFIG, Method::HEAD).await {
            Ok((_, headers)) => headers,
            Err(failure) => {
                let known = fs::read_to_string(reference)
                    .ok()
                    .filter(|commit| is_hex(commit, COMMIT_DIGITS));
                let Some(commit) = known.filter(|_| failure.exit == Exit::Unreachable) else {
                    return Err(failure);
                };
                note(&format!(
                    "{}; the copy in {} is used",
                    failure.text,
                    self.cache.display()
                ));
                (self.commit, self.is_offline) = (commit, true);
                return Ok(());
            }
        };
        let commit =
            header(&headers, "x-repo-commit").filter(|commit| is_hex(commit, COMMIT_DIGITS));
        let commit = commit.ok_or_else(|| {
            Failure::failed(format!(
                "the hub does not say which commit of {} it sends",
                self.name
            ))
            .hint("check HF_ENDPOINT")
        })?;
        commit.clone_into(&mut self.commit);
        if revision != self.commit {
            let file = self.temporary_file()?;
            fs::write(&file, &self.commit).map_err(cannot_write(&reference))?;
            keep(file, &reference)?;
        }
        Ok(())
    }

    /// Its address, without a user or password.
    pub fn address(&self) -> String {
        let (endpoint, _) = credentials(&self.endpoint, None);
        format!("{endpoint}/{}/tree/{}", self.name, self.commit)
    }

    /// The path of a file, which is downloaded unless the cache has it. `None` if the model has no such file.
    ///
    /// # Errors
    /// It cannot be downloaded or stored.
    pub async fn file(&self, name: &str) -> Result<Option<PathBuf>, Failure> {
        let path = self.path(name);
        if !path.is_file() {
            match self.download(name).await {
                Err(failure) if failure.exit == Exit::NotFound => return Ok(None),
                downloaded => keep(downloaded?, &path)?,
            }
        }
        Ok(Some(path))
    }

    fn path(&self, file: &str) -> PathBuf {
        self.cache.join("snapshots").join(&self.commit).join(file)
    }

    /// Is created next to the folder of the model, so that a name that the hub does not have leaves nothing behind.
    fn temporary_file(&self) -> Result<NamedTempFile, Failure> {
        let folder = self.cache.parent().unwrap_or(&self.cache);
        let file = fs::create_dir_all(folder).and_then(|()| NamedTempFile::new_in(folder));
        file.map_err(|e| {
            cannot_write(folder)(e).hint("set HF_HOME to a folder that you can write to")
        })
    }

    async fn download(&self, file: &str) -> Result<NamedTempFile, Failure> {
        // The hub itself states the digest, and may then redirect to another server.
        let (_, headers) = self.request(file, Method::HEAD).await?;
        let (to, _) = self.request(file, Method::GET).await?;
        let expected = header(&headers, "x-linked-etag").or(header(&headers, "etag"));
        if let Some(expected) = expected.filter(|digest| is_hex(digest, DIGEST_DIGITS))
            && sha256(to.path()).map_err(cannot_write(to.path()))? != expected
        {
            let text = format!(
                "{file} of {} does not have the digest that the hub states",
                self.name
            );
            return Err(Failure::failed(text).hint("try again"));
        }
        Ok(to)
    }

    async fn request(
        &self,
        file: &str,
        method: Method,
    ) -> Result<(NamedTempFile, HeaderMap), Failure> {
        let name = format!("{file} of {}", self.name);
        if self.is_offline {
            let failure = Failure::unreachable(format!(
                "{name} is not downloaded, since the hub is offline"
            ));
            return Err(
                failure.hint("unset HF_HUB_OFFLINE, or name a folder with the model in model.name")
            );
        }
        let url = format!(
            "{}/{}/resolve/{}/{file}",
            self.endpoint,
            self.name,
            escape(&self.commit)
        );
        let server = HttpServer::at(&url, self.token.clone(), name);
        let mut server = server.map_err(|failure| failure.context("HF_ENDPOINT or HF_TOKEN"))?;
        let (url, to) = (server.access.url.clone(), self.temporary_file()?);
        let headers = match method {
            Method::HEAD => server.head(&url, to.path()).await,
            _ => server.download(&url, to.path()).await,
        };
        let headers = headers.map_err(|mut failure| {
            let first = failure.hint.take();
            let hint = match failure.exit {
                // The hub does not tell a private model from one that does not exist.
                Exit::Invalid | Exit::NotFound => "check the name; for a private or gated model, set HF_TOKEN".to_owned(),
                _ => {
                    let first = first.map(|hint| format!("{hint}; ")).unwrap_or_default();
                    format!("{first}without access to the hub, set HF_ENDPOINT to a mirror, or name a folder with the model in model.name")
                }
            };
            failure.hint(hint)
        })?;
        Ok((to, headers))
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    Some(headers.get(name)?.to_str().ok()?.trim_matches('"'))
}

/// Gives a complete file its name.
fn keep(file: NamedTempFile, path: &Path) -> Result<(), Failure> {
    let keep = || {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        // A cache may be shared by several users.
        file.as_file()
            .set_permissions(fs::Permissions::from_mode(0o644))?;
        file.as_file().sync_all()?;
        file.persist(path).map(drop).map_err(io::Error::from)
    };
    keep().map_err(cannot_write(path))
}

fn sha256(path: &Path) -> io::Result<String> {
    let (mut file, mut digest, mut buffer) =
        (File::open(path)?, Context::new(&SHA256), vec![0; 1 << 16]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex(digest.finish().as_ref())),
            count => digest.update(&buffer[..count]),
        }
    }
}
