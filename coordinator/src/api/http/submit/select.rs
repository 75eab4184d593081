//! Selects the files of a program from a user's archive, and checks that the selection includes the
//! files that the program's command names.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_domain::admission::Notices;
use bonfire_domain::admission::leftover_checkpoints::LeftoverFilter;
use bonfire_domain::admission::paths::{relative_path, script_of, words};
use bonfire_domain::spec::{Problem, Program};
use bonfire_store::credentials::{Filter, Verdict, is_credentials, is_named_by, left_out_note};
use bonfire_store::program_archive::{ENVIRONMENT_MARKS, EXCLUDED};

use super::archive::{Archive, SubmittedEntry, normalize_path};

/// Maximum number of paths that a note names.
const LISTED_PATHS_MAX: usize = 5;

#[derive(Default)]
pub(super) struct Selection {
    pub(super) problems: Vec<Problem>,
    pub(super) notices: Notices,
}

/// Removes from an archive the private files, the files that the program's `files` does not list,
/// and checkpoints that are left over from running the program earlier.
///
/// # Errors
/// The temporary file cannot be read.
pub(super) fn select(
    archive: &mut Archive,
    program: &Program,
    filter: &Filter,
) -> io::Result<Selection> {
    let mut selection = Selection::default();
    let private = find_private(archive);
    archive.files.retain(|path, _| !is_under(&private, path));
    if let Some(note) = private_note(&private) {
        selection.notices.notes.push(note);
    }

    let mut listed = BTreeSet::new();
    for (i, entry) in program.files.iter().enumerate() {
        let message = match normalize_path(Path::new(entry)) {
            Err(_) => "must be in the folder of the spec: move the spec up in the archive",
            Ok(path) if is_under(&private, &path) => {
                "is never stored: remove this entry, and install packages with setup:"
            }
            Ok(path) if !contains_path(archive, &path) => {
                "the archive has no such file or folder beside the spec"
            }
            Ok(path) => {
                listed.insert(path);
                continue;
            }
        };
        selection
            .problems
            .push(Problem::at_path(format!("files[{i}]"), message));
    }

    // Drop the entries of folders. Only empty folders are lost that way, and these hold no files.
    archive
        .files
        .retain(|_, entry| !matches!(entry, SubmittedEntry::Folder));

    // Keep only the listed files. `unlisted` gets the paths that this removes although the command
    // names them.
    let mut unlisted: BTreeSet<_> = program
        .command
        .iter()
        .flat_map(|argument| words(argument))
        .filter_map(relative_path)
        .collect();
    unlisted.retain(|path| contains_path(archive, path));
    archive.files.retain(|path, _| is_under(&listed, path));
    unlisted.retain(|path| !contains_path(archive, path));

    let listed: Vec<PathBuf> = listed.into_iter().collect();
    let credentials = remove_credentials(archive, filter, &listed, &mut selection)?;
    let mut old_checkpoints = LeftoverFilter::new(program, listed);
    archive.files.retain(|path, _| old_checkpoints.keeps(path));
    selection
        .notices
        .warnings
        .extend(old_checkpoints.warnings());

    // An unlisted script is an error, unless there is a `setup`, which may create the script.
    let script = if program.setup.is_none() {
        script_of(&program.command)
    } else {
        None
    };
    if let Some(script) = script.as_ref().filter(|it| credentials.contains(*it)) {
        let text = format!(
            "{} has credentials: remove them, and use secrets",
            script.display()
        );
        selection.problems.push(Problem::at_path("command", text));
    }
    for path in unlisted {
        let text = format!(
            "{} is in the archive, but is not stored, because files does not list it",
            path.display()
        );
        if Some(&path) == script.as_ref() {
            selection.problems.push(Problem::at_path("command", text));
        } else {
            selection.notices.warnings.push(format!("command: {text}"));
        }
    }

    if let Some((link, _)) = archive
        .files
        .iter()
        .find(|(_, entry)| matches!(entry, SubmittedEntry::Link))
    {
        let message = format!("{link:?} is a link: put its target in the archive (tar -h)");
        selection.problems.push(Problem::at_path("files", message));
    }

    Ok(selection)
}

/// Removes the files and folders with credentials, and returns their paths.
fn remove_credentials(
    archive: &mut Archive,
    filter: &Filter,
    listed: &[PathBuf],
    selection: &mut Selection,
) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for path in archive.files.keys() {
        let is_named = is_named_by(listed, path);
        if !is_named && let Some(place) = path.ancestors().find(|part| is_credentials(part)) {
            found.insert(place.to_owned());
            continue;
        }
        match archive.judge(filter, path, is_named)? {
            Verdict::Send => {}
            Verdict::LeaveOut => _ = found.insert(path.clone()),
            Verdict::Refuse(why) => {
                let text = format!("{} {why}", path.display());
                selection.problems.push(Problem::at_path("files", text));
            }
        }
    }

    archive.files.retain(|path, _| !is_under(&found, path));
    if !found.is_empty() {
        let names: Vec<String> = found.iter().map(|it| it.display().to_string()).collect();
        selection.notices.notes.push(left_out_note(&names));
    }
    Ok(found)
}

/// Whether an archive has a path, or something below that path. In sort order, the contents of a
/// folder come right after the folder itself.
fn contains_path(archive: &Archive, path: &Path) -> bool {
    let next = archive.files.range(path.to_owned()..).next();
    next.is_some_and(|(next, _)| next.starts_with(path))
}

/// Whether `path` is in `paths`, or below one of `paths`.
fn is_under(paths: &BTreeSet<PathBuf>, path: &Path) -> bool {
    path.ancestors().any(|part| paths.contains(part))
}

/// Finds the paths that must not be stored: repositories, caches, virtual environments, and data
/// directories.
fn find_private(archive: &Archive) -> BTreeSet<PathBuf> {
    let mut private = BTreeSet::new();
    for (path, entry) in &archive.files {
        for part in path.ancestors() {
            let name = part.file_name().and_then(|name| name.to_str());
            let private_path = match name.unwrap_or_default() {
                name if EXCLUDED.contains(&name) => Some(part),
                name if ENVIRONMENT_MARKS.contains(&name) => part.parent(),
                "format" if part == path && archive.is_data_directory_marker(*entry) => {
                    part.parent()
                }
                _ => None,
            };
            if let Some(private_path) = private_path
                && !private_path.as_os_str().is_empty()
            {
                private.insert(private_path.to_owned());
            }
        }
    }
    private
}

fn private_note(private: &BTreeSet<PathBuf>) -> Option<String> {
    let is_outermost = |path: &&PathBuf| {
        !path
            .parent()
            .is_some_and(|parent| is_under(private, parent))
    };
    let mut names: Vec<_> = private
        .iter()
        .filter(is_outermost)
        .map(|path| path.display().to_string())
        .collect();
    if names.len() > LISTED_PATHS_MAX {
        let more = names.split_off(LISTED_PATHS_MAX).len();
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| format!("these files are not stored: {}", names.join(", ")))
}
