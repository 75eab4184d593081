//! Copies the outputs of a program in place from the user's folder to the private folder.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use bonfire_domain::cluster::{check_artifact_name, list_names};
use bonfire_domain::model::outputs::UNCOPIED_OUTPUTS;
use bonfire_launch::files::entries_in;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::spool::{RIVAL, Version, note_uncopied, stamp_of, versions_below};
use ignore::gitignore::GitignoreBuilder;
use ignore::{DirEntry, WalkBuilder};

use crate::folder::AttemptFolder;

/// A few names are enough to tell a user that a folder is incomplete.
const UNCOPIED_PER_FOLDER_MAX: usize = 100;

/// The size and the time of each file, link and empty folder, by path in the user's folder.
type FileFingerprints = BTreeMap<PathBuf, (u64, i128)>;

/// The version of each file, by path in the private folder.
type FileVersions = BTreeMap<String, Version>;

/// A snapshot of the files at the start of the program. A comparison at the end shows which files
/// the program has written.
#[derive(Default)]
pub(crate) struct InitialFiles {
    /// The matches of `keep` that this trial has not written.
    pub keep_matches: FileFingerprints,
    /// The paths that later steps name in their `inputs`, and what was there.
    pub named_paths: Vec<String>,
    pub named_files: FileFingerprints,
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
pub(crate) fn keep_matches(work: &Path, keep: &[String]) -> io::Result<FileFingerprints> {
    let mut patterns = GitignoreBuilder::new(".");
    let mut roots = BTreeSet::new();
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
            || path.ends_with(bonfire_store::listing::EARLIER)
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
        let is_folder = entry.file_type().is_some_and(|kind| kind.is_dir());
        let name = entry.path().strip_prefix(work).ok().filter(|name| {
            !name.as_os_str().is_empty()
                && patterns
                    .matched_path_or_any_parents(name, is_folder)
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
        Some((name.to_owned(), fingerprint_of(&entry)?))
    });
    Ok(files.collect())
}

/// The files at and below the paths that later steps name.
pub(crate) fn named_files(work: &Path, paths: &[String]) -> FileFingerprints {
    let mut files = FileFingerprints::new();
    // A client may have sent a spec that was never validated.
    for path in paths
        .iter()
        .filter(|path| check_artifact_name(path).is_ok())
    {
        let walk = WalkBuilder::new(work.join(path))
            .standard_filters(false)
            .build();
        for entry in walk.flatten() {
            // The search follows a named link to a folder, and lists the files behind the link.
            let is_followed =
                entry.depth() == 0 && entry.path_is_symlink() && entry.path().is_dir();
            if let Ok(name) = entry.path().strip_prefix(work)
                && !is_followed
            {
                files.extend(fingerprint_of(&entry).map(|found| (name.to_owned(), found)));
            }
        }
    }
    files
}

/// `None` for a special file, and for a folder with entries.
fn fingerprint_of(entry: &DirEntry) -> Option<(u64, i128)> {
    let file = entry.metadata().ok()?;
    let is_listed =
        file.is_file() || file.is_symlink() || (file.is_dir() && is_empty_folder(entry.path()));
    is_listed.then(|| stamp_of(&file))
}

fn is_empty_folder(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

/// Copies the outputs into the private folder, and warns of stray files. Must be called when a
/// program in the user's folder has ended, before the trial's files are stored.
pub(crate) fn collect_outputs(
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

    match copy_outputs(folder, keep.unwrap_or_default(), initial_files) {
        Ok(copied) => note_uncopied(
            &trial.begin.spool,
            &uncopied_neighbours(&folder.work, &copied),
        ),
        Err(error) => {
            // Later steps wait because of this warning.
            let text = format!("not stored, but still in your folder: {error}");
            trial.outbox.warn(UNCOPIED_OUTPUTS, &text);
        }
    }
}

/// Copies what has changed among the matches of `keep` and the files that later steps name, so that
/// the copies become artifacts. Returns the paths of the copies.
fn copy_outputs(
    folder: &AttemptFolder,
    keep: &[String],
    initial_files: &InitialFiles,
) -> io::Result<BTreeSet<PathBuf>> {
    let mut outputs = keep_matches(&folder.work, keep)?;
    outputs.retain(|name, found| initial_files.keep_matches.get(name) != Some(found));
    // A named folder may also have terabytes of raw data, which the program has only read.
    for (name, found) in named_files(&folder.work, &initial_files.named_paths) {
        if initial_files.named_files.get(&name) != Some(&found) {
            outputs.entry(name).or_insert(found);
        }
    }

    // A stray file exists nowhere else, while the file in the user's folder stays.
    let stray_files = initial_files.stray_files(folder);
    outputs.retain(|name, _| !stray_files.contains_key(&*name.to_string_lossy()));

    let mut failed = Vec::new();
    let mut last_error = None;
    for (name, fingerprint) in &outputs {
        // The copy of a link comes first, and stands for the files behind the link. Writing through
        // that copy would change the user's files.
        if name
            .ancestors()
            .skip(1)
            .any(|parent| outputs.contains_key(parent))
        {
            continue;
        }

        let copy = folder.private.join(name);
        // The path may have a restored file, which may be a link into the cache.
        let _ = fs::remove_file(&copy);
        if let Err(error) = fs::create_dir_all(copy.with_file_name(""))
            .and_then(|()| copy_entry(&folder.work.join(name), &copy, *fingerprint))
        {
            let _ = fs::remove_file(copy);
            failed.push(name.display().to_string());
            last_error = Some(error);
        }
    }

    match last_error {
        Some(error) => Err(io::Error::other(format!(
            "{}: {error}",
            list_names(&failed)
        ))),
        None => Ok(outputs.into_keys().collect()),
    }
}

/// A link stays a link, unless the search has followed it and so has listed the `fingerprint` of
/// its target.
fn copy_entry(from: &Path, to: &Path, fingerprint: (u64, i128)) -> io::Result<()> {
    if from.is_symlink() && stamp_of(&from.symlink_metadata()?) == fingerprint {
        std::os::unix::fs::symlink(fs::read_link(from)?, to)
    } else if from.is_dir() {
        fs::create_dir_all(to)
    } else {
        fs::copy(from, to).map(drop)
    }
}

/// Some of the files and folders that are in a subfolder with outputs, but have no copy.
fn uncopied_neighbours(work: &Path, copied: &BTreeSet<PathBuf>) -> Vec<String> {
    let parents: BTreeSet<&Path> = copied
        .iter()
        .flat_map(|name| name.ancestors().skip(1))
        .filter(|parent| !parent.as_os_str().is_empty())
        .collect();
    let uncopied_in = |parent: &&Path| -> Vec<String> {
        entries_in(&work.join(parent))
            .map(|entry| parent.join(entry.file_name()))
            .filter(|name| !copied.contains(name) && !parents.contains(name.as_path()))
            .filter(|name| !name.ends_with("__pycache__"))
            .take(UNCOPIED_PER_FOLDER_MAX)
            .map(|name| name.display().to_string())
            .collect()
    };
    parents.iter().flat_map(uncopied_in).collect()
}
