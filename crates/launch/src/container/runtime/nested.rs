//! A worker in a container that has the socket of its engine. The containers of its trials run
//! beside it, and the engine knows its files by other paths.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Runtime;

/// The container in which this process runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnContainer {
    pub id: String,
    /// Whether other containers may use its shared memory.
    pub shares_ipc: bool,
    /// Each mount point, and the engine's path for it. A tmpfs has none.
    mounts: Vec<(PathBuf, Option<PathBuf>)>,
}

impl OwnContainer {
    /// # Errors
    /// The engine does not answer.
    pub(super) fn find(runtime: Runtime) -> Result<Option<OwnContainer>, String> {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let Some(id) = own_id(&mounts) else {
            return Ok(None);
        };
        // An engine that runs inside this container does not know it.
        let printed = runtime.ask(&["container", "inspect", id])?.ok();
        let found = printed.and_then(|text| serde_json::from_str::<Value>(&text).ok());
        Ok(found.map(|found| OwnContainer::read(id, &found[0])))
    }

    fn read(id: &str, inspected: &Value) -> OwnContainer {
        let mounts = inspected["Mounts"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|mount| {
                let source = mount["Source"].as_str().filter(|path| !path.is_empty());
                let inside = PathBuf::from(mount["Destination"].as_str()?);
                Some((inside, source.map(PathBuf::from)))
            });
        OwnContainer {
            id: id.to_owned(),
            shares_ipc: inspected["HostConfig"]["IpcMode"] == "shareable",
            mounts: mounts.collect(),
        }
    }

    /// `path` must not contain links.
    pub(super) fn outside(&self, path: &Path) -> Option<PathBuf> {
        let above = self.mounts.iter().filter(|(at, _)| path.starts_with(at));
        let (at, source) = above.max_by_key(|(at, _)| at.components().count())?;
        let below = path.strip_prefix(at).ok()?;
        Some(source.as_ref()?.iter().chain(below).collect())
    }
}

/// Docker and Podman mount `/etc/hostname` from a folder that has the id of the container in its
/// path.
fn own_id(mountinfo: &str) -> Option<&str> {
    let is_id = |part: &&str| part.len() == 64 && part.bytes().all(|b| b.is_ascii_hexdigit());
    mountinfo.lines().find_map(|line| {
        let mut fields = line.split(' ').skip(3);
        let source = fields.next()?;
        let at = fields.next()?;
        let id = source.rsplit('/').find(is_id);
        id.filter(|_| at == "/etc/hostname")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_id_is_found_in_the_mounts() {
        let id = "1f".repeat(32);
        let line = |at| format!("9 8 254:0 /var/lib/docker/containers/{id}/hostname {at} rw\n");
        assert_eq!(own_id(&line("/etc/hostname")), Some(&*id));
        assert_eq!(own_id(&line("/mnt/other")), None);
    }

    #[test]
    fn the_innermost_mount_decides() {
        let mounts = [
            ("/volumes/a", "/data"),
            ("/nfs", "/data/b"),
            ("", "/data/c"),
        ]
        .map(|(source, at)| json!({ "Source": source, "Destination": at }));
        let own = OwnContainer::read("1f", &json!({ "Mounts": mounts }));
        for (path, expected) in [
            ("/data/spool", Some("/volumes/a/spool")),
            ("/data/b", Some("/nfs")),
            ("/data/c/rows", None),
            ("/database", None),
        ] {
            assert_eq!(own.outside(Path::new(path)), expected.map(PathBuf::from));
        }
    }
}
