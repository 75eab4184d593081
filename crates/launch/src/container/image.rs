//! Downloads or converts an image for the runtime of this machine, and finds its digest. All slots
//! of a worker share the result.

mod archive;
mod hidden;
mod store;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use bonfire_domain::Digest;
use bonfire_store::Lock;
use serde_json::Value;

use crate::container::runtime::Runtime;
use crate::files::{blob_of, paths_in, remove};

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

/// An image that the runtime has.
#[derive(Default)]
pub struct Image {
    /// What the runtime calls it.
    pub name: String,
    pub digest: String,
    /// Its variable `HOME`, or empty.
    pub home: String,
    /// The name or id of its user. Empty with Apptainer.
    pub user: String,
}

/// The images of a worker. Errors are messages for the user.
pub struct Images<'a> {
    pub runtime: Runtime,
    pub folder: PathBuf,
    /// Runs a command, and writes its output to the trial's log.
    pub run: &'a dyn Fn(Command) -> Result<(), String>,
    /// Waits a moment. Returns false if the attempt must end.
    pub wait: &'a dyn Fn() -> bool,
    /// Tells the user that the image may not be the expected one.
    pub warn: &'a dyn Fn(&str),
}

/// What was last found out about an image. Other slots wait while this exists.
struct Note {
    path: PathBuf,
    _lock: File,
}

impl Note {
    /// Returns the noted answer if it is for the same question. Otherwise calls `find`, and notes
    /// the result.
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
    /// `pinned`: the digest that the image must have.
    pub fn ensure(&self, source: &ImageSource<'_>, pinned: Option<&str>) -> Result<Image, String> {
        let (name, digest) = self.get(source, pinned)?;
        let mut image = Image {
            name,
            digest,
            ..Image::default()
        };
        if self.runtime.is_detached()
            && let Some(found) = self.inspect(&image.name)?
        {
            let mut variables = found["Config"]["Env"].as_array().into_iter().flatten();
            let home = variables.find_map(|it| it.as_str()?.strip_prefix("HOME="));
            let user = found["Config"]["User"].as_str().unwrap_or_default();
            let user = user.split(':').next().filter(|user| !user.is_empty());
            home.unwrap_or_default().clone_into(&mut image.home);
            user.unwrap_or("0").clone_into(&mut image.user);
        }
        Ok(image)
    }

    /// Returns what the runtime calls the image, and its digest.
    fn get(
        &self,
        source: &ImageSource<'_>,
        pinned: Option<&str>,
    ) -> Result<(String, String), String> {
        match source {
            ImageSource::Registry { name, sweep } => {
                let note = self.lock(name)?;
                let digest = match pinned.or(name.split_once('@').map(|(_, digest)| digest)) {
                    Some(digest) => digest.to_owned(),
                    None => note.answer(sweep, || self.resolve(name))?,
                };
                let found = self.with_digest(name, &digest).map_err(|error| match pinned {
                    Some(_) => format!(
                        "the sweep began with its version {digest}, which this worker does not have and cannot pull. Restore that, \
                         or give the new image another tag, write it into the spec, and run bonfire sweep retry: {error}"
                    ),
                    None => error,
                });
                Ok((found?, digest))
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
                Ok((self.of_file(path, *is_sif, &digest)?, digest))
            }
        }
    }

    fn lock(&self, name: &str) -> Result<Note, String> {
        fs::create_dir_all(&self.folder).map_err(cannot("make a folder for images"))?;
        let lock = loop {
            match Lock::EXCLUSIVE.creating().take(&self.path(name, "lock")) {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock && (self.wait)() => {}
                locked => break locked.map_err(cannot("lock it"))?,
            }
        };
        Ok(Note {
            path: self.path(name, "json"),
            _lock: lock,
        })
    }

    fn path(&self, name: &str, extension: &str) -> PathBuf {
        let key = Digest::of(name.as_bytes()).hex();
        self.folder.join(format!("{key}.{extension}"))
    }

    /// Downloads the image with a tag, and returns its digest.
    fn resolve(&self, name: &str) -> Result<String, String> {
        eprintln!("downloading the image {name}");
        match self.runtime {
            Runtime::Apptainer => self.build(name, &format!("docker://{name}"), None, None),
            Runtime::Podman | Runtime::Docker => self.pull_tag(name),
        }
    }

    /// The image with this digest. It is downloaded if necessary.
    fn with_digest(&self, name: &str, digest: &str) -> Result<String, String> {
        let exact = format!("{}@{digest}", repository(name));
        let is_apptainer = self.runtime == Runtime::Apptainer;
        let find = || -> Result<Option<String>, String> {
            if is_apptainer {
                return Ok(self.converted(digest));
            }
            for name in [&*exact, digest] {
                if self.inspect(name)?.is_some() {
                    return Ok(Some(name.to_owned()));
                }
            }
            Ok(None)
        };
        if let Some(found) = find()? {
            return Ok(found);
        }
        eprintln!("downloading the image {exact}");
        if is_apptainer {
            drop(self.build(&exact, &format!("docker://{exact}"), None, Some(digest))?);
        } else {
            self.pull(&exact)?;
        }
        find()?.ok_or_else(|| format!("{exact} is missing after its download"))
    }

    /// Makes a file usable for the runtime.
    fn of_file(&self, path: &Path, is_sif: bool, digest: &str) -> Result<String, String> {
        match (self.runtime, is_sif) {
            (Runtime::Apptainer, true) => Ok(path.display().to_string()),
            (Runtime::Apptainer, false) => {
                if self.converted(digest).is_none() {
                    self.build(digest, "image.tar", Some(path), Some(digest))?;
                }
                self.converted(digest)
                    .ok_or_else(|| "it is missing after its conversion".to_owned())
            }
            (runtime, true) => Err(format!(
                "a .sif file needs Apptainer, but this worker uses {}",
                runtime.program()
            )),
            (_, false) => self.load(path, digest),
        }
    }

    /// The file for Apptainer, if it exists. Its time shows when it was last used.
    fn converted(&self, digest: &str) -> Option<String> {
        let path = self.path(digest, "sif");
        let _ = File::open(&path)
            .ok()?
            .set_modified(std::time::SystemTime::now());
        Some(path.display().to_string())
    }

    /// Makes the file for Apptainer and returns its digest. `archive`: the file that is put at the
    /// path `source`.
    fn build(
        &self,
        name: &str,
        source: &str,
        archive: Option<&Path>,
        digest: Option<&str>,
    ) -> Result<String, String> {
        let scratch = self.path(name, "build");
        let made = remove(&scratch).and_then(|()| fs::create_dir(&scratch));
        made.map_err(cannot("make a folder for it"))?;
        let source = match archive {
            Some(path) => {
                let format =
                    unpack(path, &scratch.join(source)).inspect_err(|_| drop(remove(&scratch)));
                format!("{}:{source}", format.map_err(cannot("read it"))?)
            }
            None => source.to_owned(),
        };
        self.delete_oldest();
        let mut build = self.runtime.command();
        build
            .args(["build", "image.sif", &source])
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
        let mut images: Vec<PathBuf> = paths_in(&self.folder)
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

/// Puts a plain archive at `to`, and returns its format.
fn unpack(path: &Path, to: &Path) -> io::Result<&'static str> {
    match archive::open(path)? {
        (mut content, true) => {
            io::copy(&mut content, &mut File::create(to)?)?;
        }
        (_, false) => symlink(path, to)?,
    }
    archive::format(to)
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
