//! Gets images into the store of Docker or Podman. Users keep their own images there, so the tags
//! stay as they are.

use std::fs;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use bonfire_domain::Digest;
use serde_json::Value;

use super::{Images, archive, cannot, repository};
use crate::container::runtime::run;

impl Images<'_> {
    /// `None` if the engine does not have the image.
    pub(super) fn inspect(&self, name: &str) -> Result<Option<Value>, String> {
        let Ok(printed) = self.runtime.ask(&["image", "inspect", name])? else {
            return Ok(None);
        };
        let mut images: Vec<Value> = serde_json::from_str(&printed).map_err(|e| e.to_string())?;
        Ok(images.pop())
    }

    pub(super) fn pull(&self, name: &str) -> Result<(), String> {
        let mut pull = self.runtime.command();
        pull.args(["pull", name]);
        // The user may have built the image with another engine of this machine.
        let engine = self.runtime.program();
        (self.run)(pull).map_err(|error| format!("{engine} pull: {error}"))
    }

    /// Pulls a tag, and returns the digest of its image. If the pull fails, a local image with that
    /// tag is used.
    pub(super) fn pull_tag(&self, name: &str) -> Result<String, String> {
        let _claim = self.claim(name)?;
        // A tag from an earlier pull of this worker may move. Any other was set by a user, and is
        // restored after the pull.
        let noted = self.path(name, "tag");
        let downloaded = fs::read_to_string(&noted).unwrap_or_default();
        let of_user = self.inspect(name)?.filter(|image| id(image) != downloaded);
        let pulled = self.pull(name);
        let Some(found) = self.inspect(name)? else {
            return Err(pulled.err().unwrap_or("it does not exist".to_owned()));
        };

        let digest = digest_of(name, &found);
        match of_user {
            Some(own) if id(&own) != id(&found) => {
                self.tag_again(&own)?;
                (self.warn)(&format!(
                    "the image {name} was pulled from its registry ({}). A worker has another one with this tag ({}). \
                     To use that one, push it, or set image to a file from docker save",
                    describe(&found),
                    describe(&own)
                ));
            }
            Some(_) => {}
            // If this fails, the next pull treats the tag as a user's.
            None => drop(fs::write(noted, id(&found))),
        }

        if let Err(error) = pulled {
            if !(self.wait)() {
                return Err(error);
            }
            // An image that was built on this machine is in no registry.
            let error = error.lines().next().unwrap_or_default();
            (self.warn)(&format!(
                "the image {name} is a worker's local copy ({}), because the download has failed: {error}",
                describe(&found)
            ));
        }

        Ok(digest)
    }

    /// Locks a tag for all workers of this machine. Otherwise one could restore the user's image
    /// just after another has pulled the tag, and that one would mistake it for the registry's.
    fn claim(&self, name: &str) -> Result<Option<UnixDatagram>, String> {
        let name = format!("bonfire-tag/{}", Digest::of(name.as_bytes()).hex());
        loop {
            match SocketAddr::from_abstract_name(&name).and_then(|at| UnixDatagram::bind_addr(&at))
            {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    if !(self.wait)() {
                        return Err("another worker is downloading it".to_owned());
                    }
                }
                claim => return Ok(claim.ok()),
            }
        }
    }

    /// Restores the tags of an image. An engine cannot pull a tag without moving it.
    fn tag_again(&self, image: &Value) -> Result<(), String> {
        let tags = image["RepoTags"].as_array().into_iter().flatten();
        for tag in tags.filter_map(Value::as_str) {
            self.runtime.expect_answer(&["tag", id(image), tag])?;
        }
        Ok(())
    }

    /// Returns the id of the image in an archive. `digest`: that of the file.
    pub(super) fn load(&self, path: &Path, digest: &str) -> Result<String, String> {
        let noted = self.path(digest, "id");
        if let Ok(id) = fs::read_to_string(&noted)
            && self.inspect(&id)?.is_some()
        {
            return Ok(id);
        }
        let (content, _) = archive::open(path).map_err(cannot("read it"))?;
        let (reader, writer) = io::pipe().map_err(cannot("load it"))?;
        let copy = std::thread::Builder::new().name("image".into());
        let copy = copy
            .spawn(move || archive::copy_without_tags(content, writer))
            .map_err(cannot("load it"))?;
        let mut load = self.runtime.command();
        load.arg("load").stdin(reader);
        let answer = run(load, self.wait).map_err(cannot("load it"))?;
        // A broken pipe means that the engine has failed first, so its error is the one to report.
        if let Ok(Err(error)) = copy.join()
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            return Err(format!(
                "it is not a complete file from docker save: {error}"
            ));
        }
        let printed = answer?;
        let name = loaded_name(&printed).ok_or("it contains no image")?;
        let found = self.inspect(name)?.ok_or("it is missing after loading")?;
        fs::write(noted, id(&found)).map_err(cannot("note its id"))?;
        Ok(id(&found).to_owned())
    }
}

/// `image`: here and below, from `image inspect`.
fn id(image: &Value) -> &str {
    image["Id"].as_str().unwrap_or_default()
}

/// The short id, as in `docker images`, and the day of the build.
fn describe(image: &Value) -> String {
    let short = id(image).trim_start_matches("sha256:").get(..12);
    let day = image["Created"].as_str().and_then(|time| time.get(..10));
    let short = short.unwrap_or_default();
    let day = day.unwrap_or("an unknown day");
    format!("id {short}, built on {day}")
}

/// The digest of an image in its registry, or else its id.
fn digest_of(name: &str, image: &Value) -> String {
    let wanted = repository(name);
    let mut names = image["RepoDigests"].as_array().into_iter().flatten();
    let in_registry = names.find_map(|name| {
        let (found, digest) = name.as_str()?.split_once('@')?;
        // One of the two may leave out docker.io.
        (found.ends_with(wanted) || wanted.ends_with(found)).then_some(digest)
    });
    let digest = in_registry.unwrap_or(id(image));
    format!("sha256:{}", digest.trim_start_matches("sha256:"))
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
            assert_eq!(digest_of(name, &image), expected);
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
