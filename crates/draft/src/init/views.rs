//! Read-only views of files that are too large to copy. Through a plain link, a script could
//! overwrite the original.
//!
//! The views are bind mounts in a namespace of the command. Outside that namespace, their folders
//! are empty.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

const MOUNT: &str = r#"while [ "$1" != -- ]; do
  mount --rbind "$1" "$2" && mount -o remount,bind,ro "$2" || exit; shift 2
done; shift; exec "$@""#;

/// Links these files of the current folder into `work`, and returns the words that must precede a
/// command that reads the links.
/// Links nothing, and returns `None`, if this machine allows no such namespace.
pub(super) fn link(files: &[PathBuf], work: &Path) -> io::Result<Option<Vec<OsString>>> {
    // A view is read-only down to the next mount point, so each mount gets a view of its own.
    let mut roots = BTreeMap::<_, PathBuf>::new();
    let mut originals = Vec::new();
    for file in files {
        let original = file.canonicalize()?;
        let found = statx(CWD, &original, AtFlags::empty(), StatxFlags::MNT_ID)?;
        let mount = (found.stx_mnt_id, found.stx_dev_major, found.stx_dev_minor);
        let root = roots.entry(mount).or_insert_with(|| original.clone());
        while !original.starts_with(&root) && root.pop() {}
        originals.push((original, mount));
    }

    let view = |(id, major, minor)| work.with_file_name(format!("view-{id}-{major}-{minor}"));
    let own = work.metadata()?;
    let is_root = own.uid() == 0;
    let flags = if is_root { "-m" } else { "-rm" };
    let mut words = Vec::from(["unshare", flags, "sh", "-c", MOUNT, "sh"].map(OsString::from));

    for (mount, root) in &roots {
        if root.is_dir() {
            fs::create_dir_all(view(*mount))?;
        } else {
            fs::write(view(*mount), "")?;
        }
        words.extend([root.into(), view(*mount).into()]);
    }

    words.push("--".into());
    if !is_root {
        let own_ids = format!(
            "unshare --map-user={} --map-group={} --",
            own.uid(),
            own.gid()
        );
        words.extend(own_ids.split(' ').map(OsString::from));
    }

    let probe = Command::new(&words[0])
        .args(&words[1..])
        .arg("true")
        .output();
    if !probe.is_ok_and(|probe| probe.status.success()) {
        return Ok(None);
    }

    for (file, (original, mount)) in files.iter().zip(originals) {
        let mut target = view(mount);
        target.extend(original.iter().skip(roots[&mount].iter().count()));
        symlink(target, work.join(file))?;
    }

    Ok(Some(words))
}
