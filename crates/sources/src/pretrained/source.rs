//! Reads the files of a network from a folder or from the hub.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};

use bonfire_client::{Error, Reporter, text};
use bonfire_domain::network::{Architecture, CONFIG, ConfigFiles, PREPROCESSOR};
use bonfire_engine::pretrained::{check_weights, merge_shards};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::hub::{self, Snapshot};

pub const WEIGHTS: &str = "model.safetensors";
/// Names the shard of each tensor.
const INDEX: &str = "model.safetensors.index.json";
/// Maximum size of the weights, which are read into memory, and of the other files.
const WEIGHTS_BYTES_MAX: u64 = 8 << 30;
const OTHER_BYTES_MAX: u64 = 64 << 20;

/// Where the files of a network are.
pub enum Source {
    Folder(PathBuf),
    Hub(Box<Snapshot>),
}

#[derive(Deserialize)]
struct Index {
    weight_map: BTreeMap<String, String>,
    #[serde(default)]
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
struct Metadata {
    /// The bytes of all tensors. Some indexes write it as a float.
    total_size: Option<f64>,
}

/// A file for the fleet.
pub struct NetworkFile {
    /// `None` if it was made from published files.
    pub path: Option<PathBuf>,
    pub content: Vec<u8>,
}

pub fn damaged(problem: &dyn Display, path: &Path) -> Error {
    Error::invalid(format!("{problem}")).hint(format!("replace or delete {}", path.display()))
}

impl Source {
    /// - `name`: a path that is relative to `folder`, or `NAME[@REVISION]` at the hub.
    pub async fn open(name: &str, folder: &Path, reporter: Reporter) -> Result<Source, Error> {
        let path = folder.join(name);
        if path.is_dir() {
            return Ok(Source::Folder(path));
        }
        if path.is_file() {
            let failure = Error::invalid(format!("{} is a file", path.display()));
            return Err(failure.hint("name the folder that save_pretrained has written"));
        }

        let (name, revision) = name.split_once('@').unwrap_or((name, "main"));
        if !hub::is_name(name) || !hub::is_name(revision) {
            let text = format!(
                "there is no folder {}, and this is no name of the hub",
                path.display()
            );
            return Err(Error::invalid(text).hint("such a name is timm/resnet18.a1_in1k"));
        }
        let snapshot = Snapshot::find(name, revision, reporter).await?;
        Ok(Source::Hub(Box::new(snapshot)))
    }

    /// The path and the content of a file; `None` if there is none.
    pub async fn read(&self, name: &str) -> Result<Option<(PathBuf, Vec<u8>)>, Error> {
        let Some(path) = self.find(name).await? else {
            return Ok(None);
        };
        let content = read(&path, OTHER_BYTES_MAX)?;
        Ok(Some((path, content)))
    }

    /// The content of a file that many networks lack.
    pub async fn read_optional(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let path = self.find_optional(name).await?;
        path.map(|path| read(&path, OTHER_BYTES_MAX)).transpose()
    }

    /// The files in which the network describes itself.
    pub async fn configs(&self) -> Result<ConfigFiles, Error> {
        let mut files = ConfigFiles::default();
        while let Some(name) = files.next_needed() {
            check_name(&name)?;
            let path = if name == CONFIG || name == PREPROCESSOR {
                self.find(&name).await?
            } else {
                self.find_optional(&name).await?
            };
            let values = path
                .map(|path| read_json::<Value>(&name, &path))
                .transpose()?;
            files.0.insert(name, values.unwrap_or_default());
        }
        Ok(files)
    }

    /// The weights in one file, which has all tensors of the architecture; `None` if there are
    /// none.
    pub async fn weights(&self, architecture: &Architecture) -> Result<Option<NetworkFile>, Error> {
        // Shards in the cache are used without the hub.
        let is_sharded = self.is_local(INDEX) && !self.is_local(WEIGHTS);
        let (path, content, is_published) =
            if !is_sharded && let Some(path) = self.find(WEIGHTS).await? {
                let content = read(&path, WEIGHTS_BYTES_MAX)?;
                (path, content, true)
            } else if let Some(index) = self.find(INDEX).await? {
                let content = self.merged_shards(&index).await?;
                (index, content, false)
            } else {
                return Ok(None);
            };
        check_weights(architecture, &content).map_err(|e| damaged(&e, &path))?;
        let path = is_published.then_some(path);
        Ok(Some(NetworkFile { path, content }))
    }

    async fn merged_shards(&self, index: &Path) -> Result<Vec<u8>, Error> {
        let index: Index = read_json(INDEX, index)?;
        // The stated size saves the download of a network that is too large, but it may be missing.
        check_size(index.metadata.total_size.unwrap_or_default() as u64)?;

        let names: BTreeSet<&str> = index.weight_map.values().map(String::as_str).collect();
        let mut paths = Vec::new();
        let mut shards = Vec::new();
        let mut size = 0;
        for name in names {
            check_name(name)?;
            let path = self.find(name).await?.ok_or_else(|| {
                Error::invalid(format!("{INDEX} names {name}, which is missing"))
                    .hint("copy all shards of the network")
            })?;
            let shard = read(&path, WEIGHTS_BYTES_MAX)?;
            size += shard.len() as u64;
            check_size(size)?;
            shards.push(shard);
            paths.push(path);
        }
        merge_shards(&shards).map_err(|(at, problem)| {
            damaged(&format!("a shard cannot be used: {problem}"), &paths[at])
        })
    }

    async fn find(&self, name: &str) -> Result<Option<PathBuf>, Error> {
        match self {
            Source::Folder(folder) => Ok(Some(folder.join(name)).filter(|path| path.is_file())),
            Source::Hub(snapshot) => snapshot.file(name).await,
        }
    }

    async fn find_optional(&self, name: &str) -> Result<Option<PathBuf>, Error> {
        match self {
            Source::Folder(_) => self.find(name).await,
            Source::Hub(snapshot) => snapshot.optional_file(name).await,
        }
    }

    fn is_local(&self, name: &str) -> bool {
        match self {
            Source::Folder(folder) => folder.join(name).is_file(),
            Source::Hub(snapshot) => snapshot.path(name).is_file(),
        }
    }
}

fn check_size(bytes: u64) -> Result<(), Error> {
    if bytes <= WEIGHTS_BYTES_MAX {
        return Ok(());
    }

    let limit = text::bytes(WEIGHTS_BYTES_MAX);
    let failure = Error::invalid(format!("its weights are larger than {limit}"));
    Err(failure.hint("choose a smaller network, or train this one with your own script"))
}

/// A file that another one names must be inside the folder of the network.
fn check_name(name: &str) -> Result<(), Error> {
    hub::is_name(name).ok_or_else(|| {
        let name = text::cut(name, 100);
        Error::invalid(format!(
            "it names {name:?}, which is not a file in its folder"
        ))
    })
}

fn read(path: &Path, bytes_max: u64) -> Result<Vec<u8>, Error> {
    let failed = |e| Error::failed(format!("cannot read {}: {e}", path.display()));
    if path.metadata().map_err(failed)?.len() > bytes_max {
        let text = format!(
            "{} is larger than {}",
            path.display(),
            text::bytes(bytes_max)
        );
        return Err(Error::invalid(text));
    }
    std::fs::read(path).map_err(failed)
}

fn read_json<T: DeserializeOwned>(name: &str, path: &Path) -> Result<T, Error> {
    let content = read(path, OTHER_BYTES_MAX)?;
    // Editors on Windows may begin a file with a byte order mark.
    let json = content
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(&content);
    serde_json::from_slice(json)
        .map_err(|e| damaged(&format!("{name} cannot be read as JSON: {e}"), path))
}
