//! Downloads the files of a model from the Hugging Face Hub, into the cache that its own tools use.
//! The crate `hf-hub` is not used, because it needs another TLS library.
//!
//! Source: the documentation of `huggingface_hub`, "Environment variables" and "Understand
//! caching".

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_client::api::escape;
use bonfire_client::{Error, ErrorKind, Reporter, cannot_write};
use bonfire_domain::hex;
use bonfire_domain::network::CONFIG;
use http::HeaderMap;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use tempfile::NamedTempFile;

use super::README;
use super::settings::HubSettings;
use crate::remote::{HttpServer, credentials};

/// Number of hexadecimal digits in a commit, and in the SHA-256 digest that the hub gives for large
/// files.
const COMMIT_DIGITS: usize = 40;
const DIGEST_DIGITS: usize = 64;

/// A revision of a model.
pub struct Snapshot {
    name: String,
    revision: String,
    pub commit: String,
    settings: HubSettings,
    /// The folder of the model in the cache.
    cache: PathBuf,
    origin: Origin,
    /// Copies of small files that a read-only cache lacks.
    uncached: Mutex<Vec<NamedTempFile>>,
    reporter: Reporter,
}

/// How the commit was found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Hub,
    /// The spec names it, and the cache has it.
    Spec,
    /// The hub has failed to say it.
    Cache,
}

/// A request for the headers of a file that has failed.
struct Refusal {
    failure: Error,
    /// Whether the hub itself says that the revision or the file does not exist.
    is_certain: bool,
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
    /// Finds the commit of a branch or tag. If the hub does not say it, it is the one that was
    /// downloaded last.
    ///
    /// # Errors
    /// There is no such model or revision, or neither the hub nor the cache can say.
    pub async fn find(name: &str, revision: &str, reporter: Reporter) -> Result<Snapshot, Error> {
        let settings = HubSettings::read()?;
        let mut snapshot = Snapshot {
            name: name.to_owned(),
            revision: revision.to_owned(),
            commit: revision.to_owned(),
            cache: settings
                .cache
                .join(format!("models--{}", name.replace('/', "--"))),
            settings,
            origin: Origin::Spec,
            uncached: Mutex::default(),
            reporter,
        };
        if !is_hex(revision, COMMIT_DIGITS) || !snapshot.path(CONFIG).is_file() {
            (snapshot.commit, snapshot.origin) = snapshot.resolve().await?;
        }
        Ok(snapshot)
    }

    async fn resolve(&self) -> Result<(String, Origin), Error> {
        let is_cached = |commit: &String| {
            self.cache
                .join("snapshots")
                .join(commit)
                .join(CONFIG)
                .is_file()
        };
        let cached = self.last_commit().filter(is_cached);
        let hurry = cached.as_ref().map(|_| self.settings.hurry);
        let failure = match self.head(CONFIG, hurry).await {
            Ok(headers) => match header(&headers, "x-repo-commit") {
                Some(commit) if is_hex(commit, COMMIT_DIGITS) => {
                    return Ok((commit.to_owned(), Origin::Hub));
                }
                _ => Error::failed(format!(
                    "the hub does not say which commit of {} it sends",
                    self.name
                ))
                .hint("check HF_ENDPOINT, and whether a firewall answers in its place"),
            },
            Err(refusal) if refusal.is_certain => return Err(refusal.failure),
            Err(refusal) => refusal.failure,
        };

        let Some(commit) = cached else {
            return Err(failure);
        };

        self.reporter.note(&format!(
            "{}; the copy in {} is used",
            failure.text,
            self.cache.display()
        ));
        Ok((commit, Origin::Cache))
    }

    fn reference(&self) -> PathBuf {
        self.cache.join("refs").join(&self.revision)
    }

    fn last_commit(&self) -> Option<String> {
        let commit = fs::read_to_string(self.reference()).ok();
        commit.filter(|commit| is_hex(commit, COMMIT_DIGITS))
    }

    /// Notes in the cache which commit the revision is. Call it when all files are there, so that
    /// an interrupted update leaves the last commit in use.
    pub fn remember(&self) {
        if self.revision == self.commit || self.last_commit().as_ref() == Some(&self.commit) {
            return;
        }
        // A cache that cannot be written is used all the same.
        if let Ok(file) = self.temporary_file()
            && fs::write(&file, &self.commit).is_ok()
        {
            let _ = keep(file, &self.reference());
        }
    }

    /// Its address, without a user or password.
    pub fn address(&self) -> String {
        let (endpoint, _) = credentials(&self.settings.endpoint, None);
        format!("{endpoint}/{}/tree/{}", self.name, self.commit)
    }

    /// The path of a file, which is downloaded unless the cache has it. `None` if the model has no
    /// such file.
    ///
    /// # Errors
    /// It cannot be downloaded or stored.
    pub async fn file(&self, name: &str) -> Result<Option<PathBuf>, Error> {
        let path = self.path(name);
        if path.is_file() {
            return Ok(Some(path));
        }
        // A cached model does not wait for its card.
        let hurry = match self.origin {
            Origin::Cache if name == README => return Ok(None),
            Origin::Spec if name == README => Some(self.settings.hurry),
            _ => None,
        };
        match self.head(name, hurry).await {
            Ok(headers) => self.download(name, &headers).await?,
            Err(refusal) if refusal.failure.kind == ErrorKind::NotFound => return Ok(None),
            Err(refusal) => return Err(refusal.failure),
        }
        Ok(Some(path))
    }

    /// Like [`Snapshot::file`], for a file that many models do not have. A cached model is used
    /// even if the hub cannot say whether this one has it.
    ///
    /// # Errors
    /// It cannot be downloaded or stored.
    pub async fn optional_file(&self, name: &str) -> Result<Option<PathBuf>, Error> {
        let path = self.path(name);
        let absence = self.cache.join(".no_exist").join(&self.commit).join(name);
        if path.is_file() || absence.is_file() {
            return Ok(path.is_file().then_some(path));
        }

        if self.origin != Origin::Cache {
            let hurry = (self.origin == Origin::Spec).then_some(self.settings.hurry);
            match self.head(name, hurry).await {
                Ok(_) if self.temporary_file().is_err() => return self.copy(name).await.map(Some),
                Ok(headers) => return self.download(name, &headers).await.map(|()| Some(path)),
                Err(refusal) if refusal.failure.kind == ErrorKind::NotFound => {
                    // The tools of the hub trust this mark, so a firewall's answer must not make
                    // one.
                    if refusal.is_certain
                        && let Ok(file) = self.temporary_file()
                    {
                        let _ = keep(file, &absence);
                    }
                    return Ok(None);
                }
                Err(refusal) if self.origin == Origin::Hub => return Err(refusal.failure),
                Err(_) => {}
            }
        }

        // Also with --quiet, because the model may be another one than with the hub.
        self.reporter.alert(&format!(
            "the cache does not say whether {} has {name}, so the pooling or prompt that this may set is not used; run once with access to the hub",
            self.name
        ));
        Ok(None)
    }

    /// Downloads a file without the cache.
    async fn copy(&self, name: &str) -> Result<PathBuf, Error> {
        let file = NamedTempFile::new().map_err(cannot_write(&std::env::temp_dir()))?;
        let mut server = self.server(name)?;
        let path = file.path().to_owned();
        let url = server.access.url.clone();
        let downloaded = server.download(&url, &path).await;
        downloaded.map_err(|failure| self.explain(failure, None))?;
        let mut kept = self.uncached.lock();
        kept.push(file);
        Ok(path)
    }

    /// Where the cache has a file, if it has it.
    pub fn path(&self, file: &str) -> PathBuf {
        self.cache.join("snapshots").join(&self.commit).join(file)
    }

    /// Is created next to the folder of the model, so that a name that the hub does not have leaves
    /// nothing behind.
    fn temporary_file(&self) -> Result<NamedTempFile, Error> {
        let folder = self.cache.parent().unwrap_or(&self.cache);
        let file = fs::create_dir_all(folder).and_then(|()| NamedTempFile::new_in(folder));
        file.map_err(|e| {
            cannot_write(folder)(e).hint("set HF_HOME to a folder that you can write to")
        })
    }

    /// Stores a file as a blob, which the commits that have it share.
    ///
    /// - `headers`: what the hub says about it.
    async fn download(&self, file: &str, headers: &HeaderMap) -> Result<(), Error> {
        // The ETag of a server that stores the content may look like a SHA-256 digest without being
        // one.
        let linked = header(headers, "x-linked-etag");
        let digest = linked.filter(|tag| is_hex(tag, DIGEST_DIGITS));
        let tag = linked
            .or(header(headers, "etag"))
            .filter(|tag| is_hex(tag, DIGEST_DIGITS) || is_hex(tag, COMMIT_DIGITS));
        let size = header(headers, "x-linked-size").or(header(headers, "content-length"));
        let size = size
            .and_then(|text| text.parse::<u64>().ok())
            .filter(|size| *size > 0);
        let has_digest = |path: &Path| {
            digest.is_some_and(|digest| sha256(path).is_ok_and(|found| found == digest))
        };

        let path = self.path(file);
        let blob = tag.map_or_else(|| path.clone(), |tag| self.cache.join("blobs").join(tag));
        if !has_digest(&blob) {
            let mut server = self.server(file)?;
            let to = self.temporary_file()?;
            let url = server.access.url.clone();
            let downloaded = server.download(&url, to.path()).await;
            downloaded.map_err(|failure| self.explain(failure, None))?;
            let bytes = to
                .as_file()
                .metadata()
                .map_err(cannot_write(to.path()))?
                .len();
            let (is_intact, what) = match digest {
                Some(_) => (has_digest(to.path()), "digest"),
                None => (size.is_none_or(|size| size == bytes), "size"),
            };
            if !is_intact {
                let text = format!(
                    "{file} of {} does not have the {what} that the hub states",
                    self.name
                );
                return Err(Error::failed(text).hint("try again"));
            }
            keep(to, &blob)?;
        }

        match tag {
            Some(tag) => {
                link(tag, &blob, &path, file.matches('/').count()).map_err(cannot_write(&path))
            }
            None => Ok(()),
        }
    }

    fn server(&self, file: &str) -> Result<HttpServer, Error> {
        let name = format!("{file} of {}", self.name);
        if self.settings.is_offline {
            let text = format!("{name} is not downloaded, since the hub is offline");
            return Err(Error::unreachable(text).hint(
                "unset HF_HUB_OFFLINE and TRANSFORMERS_OFFLINE, or name a folder with the model in model.name",
            ));
        }
        let endpoint = &self.settings.endpoint;
        let commit = escape(&self.commit);
        let url = format!("{endpoint}/{}/resolve/{commit}/{file}", self.name);
        let server = HttpServer::at(&url, self.settings.token.clone(), name, self.reporter);
        server.map_err(|failure| failure.context("HF_ENDPOINT or HF_TOKEN"))
    }

    async fn head(&self, file: &str, hurry: Option<Duration>) -> Result<HeaderMap, Refusal> {
        let mut server = self.server(file).map_err(|failure| Refusal {
            failure,
            is_certain: false,
        })?;
        // Such a redirect describes the file. Its target only has the content.
        let is_final = |headers: &HeaderMap| headers.contains_key("x-linked-etag");
        let answer = server.head(is_final, hurry).await;
        let code = header(&server.refusal, "x-error-code");
        answer.map_err(|failure| Refusal {
            failure: self.explain(failure, code),
            is_certain: matches!(code, Some("RevisionNotFound" | "EntryNotFound")),
        })
    }

    /// - `code`: the hub's own name for the error.
    fn explain(&self, mut failure: Error, code: Option<&str>) -> Error {
        let name = &self.name;
        let first = failure.hint.take();
        let token = match self.settings.token {
            Some(_) => "check that your token is valid and may read it",
            None => "set HF_TOKEN",
        };
        match (code, failure.kind) {
            (Some("RevisionNotFound"), _) => {
                Error::invalid(format!("{name} has no revision {}", self.commit))
                    .hint("write a branch, a tag or a commit after the @")
            }
            (Some("EntryNotFound"), _) => failure,
            (Some("GatedRepo"), _) => Error::invalid(format!("{name} is gated")).hint(format!(
                "ask for access on its page of the hub, and {token}"
            )),
            // The hub does not tell a private model from one that does not exist.
            (_, ErrorKind::Invalid | ErrorKind::NotFound) => {
                failure.hint(format!("check the name; for a private model, {token}"))
            }
            _ => {
                let first = first.map(|hint| format!("{hint}; ")).unwrap_or_default();
                failure.hint(format!(
                    "{first}without access to the hub, set HF_ENDPOINT to a mirror, or name a folder with the model in model.name"
                ))
            }
        }
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let text = headers.get(name)?.to_str().ok()?;
    Some(text.trim_start_matches("W/").trim_matches('"'))
}

/// Makes a blob a file of a snapshot. On a file system without symbolic links, it is moved there.
///
/// - `depth`: the number of folders between the snapshot and the file.
fn link(tag: &str, blob: &Path, path: &Path, depth: usize) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    match std::os::unix::fs::symlink(format!("{}blobs/{tag}", "../".repeat(depth + 2)), path) {
        // Another command has made the link, or it has outlasted its blob.
        Err(_) if path.is_file() => Ok(()),
        Err(_) => fs::rename(blob, path),
        Ok(()) => Ok(()),
    }
}

/// Gives a complete file its name.
fn keep(file: NamedTempFile, path: &Path) -> Result<(), Error> {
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
    let mut file = File::open(path)?;
    let mut digest = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 16];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex(digest.finish().as_ref())),
            count => digest.update(&buffer[..count]),
        }
    }
}
