//! Supports `workdir: here`, with which a program runs in the user's folder. bonfire only ever
//! reads that folder.
//!
//! Such a trial also has the usual private working directory, in which no program runs. That
//! directory gets the restored checkpoints and copies of what `keep` names. So the agent, which
//! stores and deletes, never learns the path of the user's folder.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use bonfire_domain::spec::Here;
use bonfire_launch::files::blob_of;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::spool::{RIVAL, Version, stamp_of, versions_below};
use ignore::WalkBuilder;
use ignore::gitignore::GitignoreBuilder;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::folder::AttemptFolder;

/// The size and the time of each file, by path in the user's folder.
type FileFingerprints = BTreeMap<PathBuf, (u64, i128)>;

/// The version of each file, by path in the private folder.
type FileVersions = BTreeMap<String, Version>;

/// A snapshot of the files at the start of the program. A comparison at the end shows which files
/// the program has written.
#[derive(Default)]
pub(super) struct InitialFiles {
    /// The matches of `keep` that this trial has not written.
    pub keep_matches: FileFingerprints,
    /// The files in the private folder.
    pub restored: FileVersions,
}

impl InitialFiles {
    /// The files that the program has written into the private folder. Scripts do that by saving
    /// beside the path of `{resume}`.
    fn stray_files(&self, folder: &AttemptFolder) -> FileVersions {
        let mut files: FileVersions = versions_below(&folder.private).into_iter().collect();
        files.retain(|name, version| {
            self.restored.get(name) != Some(version) && !name.starts_with(RIVAL)
        });
        files
    }
}

/// The files that `keep` names.
pub(super) fn keep_matches(work: &Path, keep: &[String]) -> io::Result<FileFingerprints> {
    let mut patterns = GitignoreBuilder::new(".");
    let mut roots = std::collections::BTreeSet::new();
    for pattern in keep {
        let pattern = pattern
            .strip_prefix('.')
            .filter(|rest| rest.starts_with('/'))
            .unwrap_or(pattern);
        patterns.add_line(None, pattern).map_err(io::Error::other)?;
        // The folder may have terabytes of data, so only a pattern for any depth searches the whole
        // folder.
        // The search follows a link only if a pattern names the link.
        if !pattern.starts_with('!') {
            let fixed_prefix: PathBuf = pattern
                .split('/')
                .filter(|part| !part.is_empty())
                .take_while(|part| !part.contains(['*', '?', '[']))
                .collect();
            roots.insert(work.join(fixed_prefix));
            roots.extend((!pattern.trim_end_matches('/').contains('/')).then(|| work.to_owned()));
        }
    }

    let patterns = patterns.build().map_err(io::Error::other)?;
    let is_git_or_bonfire_data = |path: &Path| {
        path.ends_with(".git")
            || fs::read(path.join("format")).is_ok_and(|text| text.starts_with(b"bonfire-data "))
    };

    let entries = roots.iter().flat_map(|root| {
        WalkBuilder::new(root)
            .standard_filters(false)
            .filter_entry(move |entry| {
                !(entry.file_type().is_some_and(|kind| kind.is_dir())
                    && is_git_or_bonfire_data(entry.path()))
            })
            .build()
    });

    let files = entries.flatten().filter_map(|entry| {
        let name = entry.path().strip_prefix(work).ok().filter(|name| {
            patterns
                .matched_path_or_any_parents(name, false)
                .is_ignore()
        })?;
        // The files behind a link to a folder may be matches too, and their copies must not go
        // through a copy of the link.
        if entry.path_is_symlink()
            && roots.iter().any(|root| root.starts_with(entry.path()))
            && entry.path().is_dir()
        {
            return None;
        }
        Some((
            name.to_owned(),
            stamp_of(
                &entry
                    .metadata()
                    .ok()
                    .filter(|file| file.is_file() || file.is_symlink())?,
            ),
        ))
    });
    Ok(files.collect())
}

/// Copies the changed matches of `keep` into the private folder, and warns of stray files. Must be
/// called when a program in the user's folder has ended, before the trial's files are stored.
pub(super) fn collect_outputs(
    trial: &Trial<'_>,
    keep: Option<&[String]>,
    folder: &AttemptFolder,
    initial_files: &InitialFiles,
) {
    if let Some(name) = initial_files.stray_files(folder).keys().next() {
        let label = &trial.begin.order.label;
        let text = format!(
            "{label} has saved {name} beside the copy that {{resume}} named. Such files are no checkpoints, and are not in your folder: fetch them with bonfire trial artifact get {label} . FOLDER, and give the script a fixed folder for its saves"
        );
        trial.outbox.warn("earlier-folder", &text);
    }
    if let Some(keep) = keep
        && let Err(error) = copy_kept(folder, keep, initial_files)
    {
        let text = format!("not stored, but still in your folder: {error}");
        trial.outbox.warn("keep", &text);
    }
}

/// Copies the matches of `keep` that have changed, so that the copies become artifacts.
fn copy_kept(
    folder: &AttemptFolder,
    keep: &[String],
    initial_files: &InitialFiles,
) -> io::Result<()> {
    let stray_files = initial_files.stray_files(folder);
    let mut result = Ok(());
    for (name, fingerprint) in keep_matches(&folder.work, keep)?
        .iter()
        // A stray file exists nowhere else, while the file in the user's folder stays.
        .filter(|(name, fingerprint)| {
            initial_files.keep_matches.get(*name) != Some(fingerprint)
                && !stray_files.contains_key(&*name.to_string_lossy())
        })
    {
        let copy = folder.private.join(name);
        // The path may have a restored file, which may be a link into the cache.
        let _ = fs::remove_file(&copy);
        if let Err(error) = fs::create_dir_all(copy.with_file_name(""))
            .and_then(|()| copy_entry(&folder.work.join(name), &copy, *fingerprint))
        {
            let _ = fs::remove_file(copy);
            result = Err(io::Error::other(format!("{}: {error}", name.display())));
        }
    }
    result
}

/// A link stays a link, unless the search has followed it and so has listed the `fingerprint` of
/// its target.
fn copy_entry(from: &Path, to: &Path, fingerprint: (u64, i128)) -> io::Result<()> {
    if from.is_symlink() && stamp_of(&from.symlink_metadata()?) == fingerprint {
        std::os::unix::fs::symlink(fs::read_link(from)?, to)
    } else {
        fs::copy(from, to).map(drop)
    }
}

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
