//! Supports `workdir: here`, with which a program runs in the user's folder. bonfire only ever
//! reads that folder.
//!
//! Such a trial also has the usual private working directory, in which no program runs. That
//! directory gets the restored checkpoints and copies of what `keep` names. So the agent, which
//! stores and deletes, never learns the path of the user's folder.

mod outputs;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use bonfire_domain::spec::Here;
use bonfire_launch::files::blob_of;
use bonfire_runtime::protocol::spool::versions_below;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

pub(super) use self::outputs::{InitialFiles, collect_outputs, keep_matches, named_files};

/// Whether the file or folder `own` has all that `restored` has, with the same bytes.
pub(super) fn contains_same_files(own: &Path, restored: &Path) -> bool {
    versions_below(restored)
        .iter()
        .all(|(name, (_, bytes, _))| {
            let [own, restored] =
                [own, restored].map(|top| top.join(name).components().collect::<PathBuf>());
            own.metadata().is_ok_and(|file| file.len() == *bytes)
                && blob_of(&own).is_ok_and(|own| blob_of(&restored).ok() == Some(own))
        })
}

/// Gives a command the umask of the shell, and at least the shell's limit of open files.
#[allow(unsafe_code)]
pub(super) fn inherit_from_shell(command: &mut Command, here: &Here) {
    let umask = here.umask;
    let limits = here.open_files.zip(getrlimit(Resource::RLIMIT_NOFILE).ok());
    if let Some((wanted, (_, hard))) = limits
        && wanted > hard
    {
        eprintln!(
            "your shell may open {wanted} files (ulimit -n), but this worker only allows {hard}: its operator can raise LimitNOFILE"
        );
    }
    // SAFETY: the closure only makes system calls.
    unsafe {
        command.pre_exec(move || {
            if let Some(mask) = umask {
                libc::umask(mask);
            }
            if let Some((wanted, (soft, hard))) = limits {
                setrlimit(Resource::RLIMIT_NOFILE, wanted.clamp(soft, hard), hard)?;
            }
            Ok(())
        });
    }
}
