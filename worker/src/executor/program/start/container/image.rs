//! Downloads or converts an image for the runtime of this machine, and finds its digest. All slots of a worker share the result.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bonfire_domain::Digest;
use serde_json::Value;

use crate::executor::program::folder::remove;
use crate::machine::disk::blob_of;
use crate::protocol::runtime::Runtime;

/// Maximum number of converted images. The least recently used ones are deleted.
const IMAGES_MAX: usize = 5;

pub enum ImageSource<'a> {
    /// A name in a registry. `sweep`: the first trials of a sweep download the image only once.
    Registry { name: &'a str, sweep: &'a str },
    /// `digest`: that of its content, if it is known.
    File {
        path: PathBuf,
        is_sif: bool,
        digest: Option<Digest>,
    },
}

/// The images of a worker. Errors are messages for the user.
pub struct Images<'a> {
    pub runtime: Runtime,
    pub folder: PathBuf,
    /// Runs a command, and writes its output to the trial's log.
    pub run: &'a dyn Fn(Command) -> Result<(), String>,
    /// Waits a moment for another slot. Returns false if the attempt must end.
    pub wait: &'a dyn Fn() -> bool,
}

/// What was last found out about an image. Other slots wait while this exists.
struct Note {
    path: PathBuf,
    _lock: File,
}

impl Note {
    /// The answer to a question, from the note if it is about the same question.
    fn answer(
        &self,
        question: &str,
        find: impl FnOnce() -> Result<String, String>,
    ) -> Result<String, String> {
        let noted = fs::read_to_string(&self.path).unwrap_or_default();
        if let Ok((asked, answer)) = serde_json::from_str::<(String, String)>(&noted)
            && asked == question
        {
            return Ok(answer);
        }
        let answer = find()?;
        // Without the note, the next trial finds the answer again.
        let _ = fs::write(&self.path, Value::from(vec![question, &answer]).to_string());
        Ok(answer)
    }
}

impl Images<'_> {
    /// Returns what the runtime calls the image, and its digest. `pinned`: the digest that it must have.
    pub fn ensure(
        &self,
        source: &ImageSource<'_>,
        pinned: Option<&str>,
    ) -> Result<(String, String), String> {
        match source {
            ImageSource::Registry { name, sweep } => {
                let note = self.lock(name)?;
                let digest = match pinned.or(name.split_once('@').map(|(_, digest)| digest)) {
                    Some(digest) => digest.to_owned(),
                    None => note.answer(sweep, || self.pull(name, None))?,
                };
                Ok((self.with_digest(name, &digest)?, digest))
            }
            ImageSource::File {
                path,
                is_sif,
                digest,
            } => {
                let note = self.lock(&path.display().to_string())?;
                let hex = match digest {
                    Some(digest) => digest.hex(),
                    None => hash(path, &note)?,
                };
                let digest = format!("blake3:{hex}");
                if pinned.is_some_and(|pinned| pinned != digest) {
                    return Err("the file has changed since the first trial; restore it, or start a new sweep".to_owned());
                }
                Ok((self.load(path, *is_sif, &digest)?, digest))
            }
        }
    }

    fn lock(&self, name: &str) -> Result<Note, String> {
        fs::create_dir_all(&self.folder).map_err(cannot("make a folder for images"))?;
        let lock = File::create(self.path(name, "lock")).map_err(cannot("lock it"))?;
        loop {
            match lock.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) if (self.wait)() => {}
                Err(error) => return Err(cannot("lock it")(error.into())),
            }
        }
        Ok(Note {
            path: self.path(name, "json"),
            _lock: lock,
        })
    }

    fn path(&self, name: &str, extension: &str) -> PathBuf {
        let key = Digest::of(name.as_bytes()).hex();
        self.folder.join(format!("{key}.{extension}"))
    }

    /// Downloads an image and returns its digest, which is `known` if the name contains it.
    fn pull(&self, name: &str, known: Option<&str>) -> Result<String, String> {
        eprintln!("downloading the image {name}");
        if self.runtime == Runtime::Apptainer {
            return self.build(name, &format!("docker://{name}"), None, known);
        }
        let mut pull = self.runtime.command();
        pull.args(["pull", name]);
        let pulled = (self.run)(pull);
        // An image that was built on this machine is in no registry.
        let found = self.inspect(name).map_err(|e| pulled.err().unwrap_or(e))?;
        digest_of(name, &found)
            .ok_or_else(|| format!("{} shows no digest for it", self.runtime.program()))
    }

    /// The image with this digest. It is downloaded if necessary.
    fn with_digest(&self, name: &str, digest: &str) -> Result<String, String> {
        let exact = format!("{}@{digest}", repository(name));
        let find = || match self.runtime {
            Runtime::Apptainer => self.converted(digest),
            _ => [&*exact, digest]
                .into_iter()
                .find(|name| self.inspect(name).is_ok())
                .map(str::to_owned),
        };
        if let Some(found) = find() {
            return Ok(found);
        }
        self.pull(&exact, Some(digest))?;
        find().ok_or_else(|| format!("{exact} is missing after its download"))
    }

    /// Makes a file usable for the runtime.
    fn load(&self, path: &Path, is_sif: bool, digest: &str) -> Result<String, String> {
        match (self.runtime, is_sif) {
            (Runtime::Apptainer, true) => Ok(path.display().to_string()),
            (Runtime::Apptainer, false) => {
                if self.converted(digest).is_none() {
                    let format = archive_format(path).map_err(cannot("read it"))?;
                    self.build(
                        digest,
                        &format!("{format}:image.tar"),
                        Some(path),
                        Some(digest),
                    )?;
                }
                self.converted(digest)
                    .ok_or_else(|| "it is missing after its conversion".to_owned())
            }
            (_, true) => {
                Err("a .sif file needs Apptainer, which this worker does not have".to_owned())
            }
            (_, false) => {
                let noted = self.path(digest, "id");
                let id = fs::read_to_string(&noted).ok();
                if let Some(id) = id.filter(|id| self.inspect(id).is_ok()) {
                    return Ok(id);
                }
                let printed = output(self.runtime.command().args(["load", "--input"]).arg(path))?;
                let name = loaded_name(&printed).ok_or("it contains no image")?;
                let id = self.inspect(name)?["Id"]
                    .as_str()
                    .unwrap_or(name)
                    .to_owned();
                fs::write(noted, &id).map_err(cannot("note its id"))?;
                Ok(id)
            }
        }
    }

    fn inspect(&self, name: &str) -> Result<Value, String> {
        let printed = output(self.runtime.command().args(["image", "inspect", name]))?;
        let mut images: Vec<Value> = serde_json::from_str(&printed).map_err(|e| e.to_string())?;
        images.pop().ok_or_else(|| "it does not exist".to_owned())
    }

    /// The file for Apptainer, if it exists. Its time shows when it was last used.
    fn converted(&self, digest: &str) -> Option<String> {
        let path = self.path(digest, "sif");
        let _ = File::open(&path)
            .ok()?
            .set_modified(std::time::SystemTime::now());
        Some(path.display().to_string())
    }

    /// Makes the file for Apptainer and returns its digest. `archive`: the file that `source` calls `image.tar`.
    fn build(
        &self,
        name: &str,
        source: &str,
        archive: Option<&Path>,
        digest: Option<&str>,
    ) -> Result<String, String> {
        let scratch = self.path(name, "build");
        let made = remove(&scratch).and_then(|()| fs::create_dir(&scratch));
        let linked = made
            .and_then(|()| archive.map_or(Ok(()), |path| symlink(path, scratch.join("image.tar"))));
        linked.map_err(cannot("make a folder for it"))?;
        self.delete_oldest();
        let mut build = self.runtime.command();
        build
            .args(["build", "image.sif", source])
            .current_dir(&scratch);
        // Apptainer does not print the digest. But in an empty cache, this is the only image.
        build
            .env("APPTAINER_CACHEDIR", &scratch)
            .env_remove("APPTAINER_DISABLE_CACHE");
        build.env("APPTAINER_TMPDIR", &scratch);
        let built = (self.run)(build).and_then(|()| {
            let digest = digest.map(str::to_owned).or_else(|| cached_digest(&scratch));
            let digest = digest.ok_or("this version of Apptainer shows no digest; add it to the name, as in NAME@sha256:...")?;
            fs::rename(scratch.join("image.sif"), self.path(&digest, "sif")).map_err(cannot("store it"))?;
            Ok(digest)
        });
        let _ = remove(&scratch); // the next build of this image tries again
        built
    }

    /// A running container keeps its file open, so deleting it does no harm.
    fn delete_oldest(&self) {
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        let mut images: Vec<PathBuf> = paths
            .filter(|path| path.extension().is_some_and(|e| e == "sif"))
            .collect();
        images.sort_by_cached_key(|path| {
            std::cmp::Reverse(fs::metadata(path).and_then(|m| m.modified()).ok())
        });
        for image in images.iter().skip(IMAGES_MAX - 1) {
            let _ = fs::remove_file(image);
        }
    }
}

fn cannot(what: &'static str) -> impl Fn(io::Error) -> String {
    move |error| format!("cannot {what}: {error}")
}

/// Runs a command and returns what it has printed.
fn output(command: &mut Command) -> Result<String, String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(cannot("start the runtime"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// The digest of a file in hexadecimal digits. A file that has not changed is read only once.
fn hash(path: &Path, note: &Note) -> Result<String, String> {
    let file = fs::metadata(path).map_err(cannot("read it on this worker"))?;
    let version = format!(
        "{} {} {} {}",
        file.ino(),
        file.len(),
        file.ctime(),
        file.ctime_nsec()
    );
    note.answer(&version, || {
        Ok(blob_of(path).map_err(cannot("read it"))?.digest.hex())
    })
}

/// Apptainer's name for the format of an archive.
fn archive_format(path: &Path) -> io::Result<&'static str> {
    for entry in tar::Archive::new(File::open(path)?).entries_with_seek()? {
        if entry?.path()?.ends_with("manifest.json") {
            return Ok("docker-archive");
        }
    }
    Ok("oci-archive")
}

fn cached_digest(cache: &Path) -> Option<String> {
    let index = fs::read(cache.join("cache/blob/index.json")).ok()?;
    let index: Value = serde_json::from_slice(&index).ok()?;
    Some(index["manifests"][0]["digest"].as_str()?.to_owned())
}

/// A name without its tag and digest.
fn repository(name: &str) -> &str {
    let name = name.split_once('@').map_or(name, |(name, _)| name);
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.map_or(name, |(name, _)| name)
}

/// The digest of an image in its registry, or else its id. `image`: from `image inspect`.
fn digest_of(name: &str, image: &Value) -> Option<String> {
    let wanted = repository(name);
    let mut names = image["RepoDigests"].as_array().into_iter().flatten();
    let in_registry = names.find_map(|name| {
        let (found, digest) = name.as_str()?.split_once('@')?;
        // One of the two may leave out docker.io.
        (found.ends_with(wanted) || wanted.ends_with(found)).then_some(digest)
    });
    let digest = in_registry.or(image["Id"].as_str())?;
    Some(format!("sha256:{}", digest.trim_start_matches("sha256:")))
}

/// The name or id in what `load` has printed.
fn loaded_name(printed: &str) -> Option<&str> {
    let line = printed
        .lines()
        .find(|line| line.starts_with("Loaded image"))?;
    line.split_once(": ")?.1.trim().split(',').next()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn digests_are_those_of_the_named_repository() {
        assert_eq!(repository("localhost:5000/a/b"), "localhost:5000/a/b");
        assert_eq!(
            repository("localhost:5000/a:1@sha256:1f"),
            "localhost:5000/a"
        );
        let image = json!({ "Id": "c3", "RepoDigests": ["ghcr.io/o/a@sha256:a1", "docker.io/library/python@sha256:b2"] });
        for (name, expected) in [
            ("ghcr.io/o/a:1", "sha256:a1"),
            ("python:3", "sha256:b2"),
            ("own", "sha256:c3"),
        ] {
            assert_eq!(digest_of(name, &image).unwrap(), expected);
        }
    }

    #[test]
    fn the_loaded_image_is_found() {
        assert_eq!(
            loaded_name("Storing signatures\nLoaded image:  a/b:1\n"),
            Some("a/b:1")
        );
        assert_eq!(
            loaded_name("Loaded image ID: sha256:1f\n"),
            Some("sha256:1f")
        );
        assert_eq!(loaded_name(""), None);
    }
}
