//! Selects the files of a program from a user's archive, and checks that the selection includes the
//! files that the program's command names.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bonfire_domain::admission::Notices;
use bonfire_domain::admission::leftover_checkpoints::LeftOver;
use bonfire_domain::admission::paths::{relative_path, script_of, words};
use bonfire_domain::spec::{Problem, Program};

use super::archive::{Archive, SubmittedEntry, inner_path};

/// Names of files and folders that are never stored.
const PRIVATE: [&str; 3] = [".git", "__pycache__", ".env"];
/// Maximum number of paths that a note names.
const NAMED_MAX: usize = 5;

#[derive(Default)]
pub(super) struct Selection {
    pub(super) problems: Vec<Problem>,
    pub(super) notices: Notices,
}

/// Removes from an archive the private files, the files that the program's `files` does not list,
/// and checkpoints of earlier runs.
pub(super) fn select(archive: &mut Archive, program: &Program) -> Selection {
    let mut selection = Selection::default();
    let private = find_private(archive);
    archive.files.retain(|path, _| !is_in(&private, path));
    selection.notices.notes.extend(private_note(&private));

    let mut listed = BTreeSet::new();
    for (i, entry) in program.files.iter().enumerate() {
        let message = match inner_path(Path::new(entry)) {
            Err(_) => "must be in the folder of the spec: move the spec up in the archive",
            Ok(path) if is_in(&private, &path) => {
                "is never stored; list environment variables in secrets:, and install packages with setup:"
            }
            Ok(path) if !has(archive, &path) => {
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

    // Empty folders are not stored, and a program cannot miss anything in them.
    archive
        .files
        .retain(|_, entry| !matches!(entry, SubmittedEntry::Folder));

    // Finds the paths that the command names, and that the archive has before the selection but not
    // after.
    let named = program.command.iter().flat_map(|argument| words(argument));
    let mut left_out: BTreeSet<_> = named.filter_map(relative_path).collect();
    left_out.retain(|path| has(archive, path));
    archive.files.retain(|path, _| is_in(&listed, path));
    left_out.retain(|path| !has(archive, path));

    let mut left_over = LeftOver::new(program, listed.into_iter().collect());
    archive.files.retain(|path, _| left_over.keeps(path));
    selection.notices.warnings.extend(left_over.warnings());

    // `setup` may create the script.
    let script = script_of(&program.command).filter(|_| program.setup.is_none());
    for path in left_out {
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

    selection
}

/// Whether an archive has a path, or something below that path. In sort order, the contents of a
/// folder come right after the folder itself.
fn has(archive: &Archive, path: &Path) -> bool {
    let next = archive.files.range(path.to_owned()..).next();
    next.is_some_and(|(next, _)| next.starts_with(path))
}

/// Whether `path` is in `paths`, or below one of `paths`.
fn is_in(paths: &BTreeSet<PathBuf>, path: &Path) -> bool {
    path.ancestors().any(|part| paths.contains(part))
}

/// Finds the paths that must not be stored: repositories, caches, secrets, virtual environments,
/// and data directories with their tokens. All readers of the fleet can download the files of a
/// program.
fn find_private(archive: &Archive) -> BTreeSet<PathBuf> {
    let mut private = BTreeSet::new();
    for (path, entry) in &archive.files {
        for part in path.ancestors() {
            let name = part.file_name().and_then(|name| name.to_str());
            let found = match name.unwrap_or_default() {
                name if PRIVATE.contains(&name) => Some(part),
                "pyvenv.cfg" | "conda-meta" => part.parent(),
                "format" if part == path && archive.is_format_of_data(*entry) => part.parent(),
                _ => None,
            };
            let found = found.filter(|found| !found.as_os_str().is_empty());
            private.extend(found.map(Path::to_owned));
        }
    }
    private
}

fn private_note(private: &BTreeSet<PathBuf>) -> Option<String> {
    let is_outermost =
        |path: &&PathBuf| !path.parent().is_some_and(|parent| is_in(private, parent));
    let mut names: Vec<_> = private
        .iter()
        .filter(is_outermost)
        .map(|path| path.display().to_string())
        .collect();
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX).len();
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| format!("these files are not stored: {}", names.join(", ")))
}
