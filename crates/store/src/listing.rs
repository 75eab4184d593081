//! Finds the paths that a command names, and lists their files. A worker and a client do that in
//! the same way, so that their listings can be compared.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bonfire_domain::Digest;
use bonfire_domain::admission::paths::words;
use bonfire_domain::model::step_files::{ALL_FILES, LISTED_MAX, Listing, Stamp};
use bonfire_domain::spec::Program;
use ignore::WalkBuilder;

use crate::credentials::{is_credentials, is_data_directory};

/// The folder of a project to which the files of earlier runs are moved. Nothing deletes them.
pub const EARLIER: &str = ".bonfire-earlier";
/// Larger files are compared by size and time.
const HASHED_FILE_BYTES_MAX: u64 = 16 << 20;
/// So are the further files of a folder, after this many bytes.
const HASHED_FOLDER_BYTES_MAX: u64 = 64 << 20;
/// These files belong to a machine, and may well differ between a client and a worker.
#[rustfmt::skip]
const SYSTEM: [&str; 11] = [
    "/bin", "/dev", "/etc", "/lib", "/lib64", "/nix", "/proc", "/run", "/sbin", "/sys", "/usr",
];

#[rustfmt::skip]
const CODE: [&str; 14] = [
    ".py", ".pyx", ".ipynb", ".sh", ".bash", ".R", ".jl", ".rs", ".c", ".cc", ".cpp", ".cu", ".lua", ".sql",
];
const SETTINGS: [&str; 7] = [".yaml", ".yml", ".toml", ".ini", ".cfg", ".gin", ".json"];

pub fn is_code(path: &str) -> bool {
    CODE.iter().any(|extension| path.ends_with(extension))
}

pub fn is_setting(path: &str) -> bool {
    SETTINGS.iter().any(|extension| path.ends_with(extension))
}

/// The words of a command that may be paths, in the order of the command.
pub fn candidate_names(command: &[String]) -> Vec<String> {
    let parts: Vec<&str> = command
        .iter()
        .flat_map(|argument| words(argument))
        .collect();
    let modules = parts
        .windows(2)
        .filter(|pair| pair[0] == "-m")
        .map(|pair| pair[1].replace('.', "/"))
        .flat_map(|module| [format!("{module}.py"), format!("{module}/__main__.py")]);
    // A whole argument, or the value of an option, may be a path with spaces.
    let values = command
        .iter()
        .filter_map(|argument| Some(argument.split_once('=')?.1));
    let names = values.chain(parts.iter().copied()).map(str::to_owned);
    let mut seen = BTreeSet::new();
    let all = modules.chain(command.iter().cloned()).chain(names);
    all.filter(|name| seen.insert(name.clone())).collect()
}

/// The absolute paths that the command of a step names, whether they exist or not. In a copy, a
/// relative path is among the uploaded files, and so is left out.
pub fn named_paths(program: &Program, command: &[String]) -> BTreeSet<String> {
    let folder = program.here.as_ref().map(|here| Path::new(&here.folder));
    // What a shell appends to is a log, which neither decides a result nor is one.
    let logs: Vec<&str> = command
        .iter()
        .flat_map(|argument| argument.split(">>").skip(1))
        .filter_map(|rest| words(rest).find(|word| !word.is_empty()))
        .collect();

    let path_of = |name: &String| {
        // A pattern stands for its folder.
        let name = match name.split_once(['*', '?']) {
            Some((start, _)) => start.rsplit_once('/')?.0,
            None => name,
        };
        let base = folder.or_else(|| name.starts_with('/').then_some(Path::new("/")))?;
        let path: PathBuf = base.join(name).components().collect();
        let real = path.canonicalize().unwrap_or_else(|_| path.clone());
        let is_too_wide = base.starts_with(&real) || real == Path::new("/tmp");
        let is_in_folder = folder.is_some_and(|folder| real.starts_with(folder));
        let is_system = !is_in_folder && SYSTEM.iter().any(|top| real.starts_with(top));
        if is_too_wide || is_system || real.ancestors().any(is_credentials) {
            return None;
        }
        path.into_os_string().into_string().ok()
    };
    let names = candidate_names(command);
    let names = names.iter().filter(|name| !logs.contains(&name.as_str()));
    names.filter_map(path_of).collect()
}

/// Like [`named_paths`], for the values of `env`.
pub fn paths_in_env(program: &Program) -> BTreeSet<String> {
    let values: Vec<String> = program.env.values().cloned().collect();
    named_paths(program, &values)
}

/// The absolute paths of the `files` of a program in place. The default, `.`, names nothing, since
/// the folder has the outputs of all steps. [`list_project`] takes its place.
pub fn listed_paths(program: &Program) -> BTreeSet<String> {
    let Some(here) = &program.here else {
        return BTreeSet::new();
    };
    if program.files == ["."] {
        return BTreeSet::new();
    }

    // An entry such as `..` has become the program's folder, and contains the other entries.
    let is_above =
        |entry: &String| entry.starts_with("..") && entry.trim_matches(['.', '/']).is_empty();
    if program.files.iter().any(is_above) {
        return BTreeSet::from([here.folder.clone()]);
    }
    let path_of = |entry| {
        let path: PathBuf = Path::new(&here.folder).join(entry).components().collect();
        path.into_os_string().into_string().ok()
    };
    program.files.iter().filter_map(path_of).collect()
}

/// Lists up to `files_max` files of a file or folder. `None` if there is no such path.
///
/// - `is_listed`: whether the root is an entry of `files`, for which ignore files count.
pub fn list(root: &str, is_listed: bool, files_max: usize) -> Option<Listing> {
    let root = Path::new(root);
    let kind = fs::metadata(root).ok()?;
    if !kind.is_file() && !kind.is_dir() {
        return None;
    }

    let mut listing = Listing::default();
    let mut hashed_bytes = 0;
    let mut all = blake3::Hasher::new();
    for name in names_below(root, is_listed) {
        let has_room = listing.files.len() < files_max;
        let may_hash = has_room && hashed_bytes < HASHED_FOLDER_BYTES_MAX;
        let path = if name.is_empty() {
            root.to_owned()
        } else {
            root.join(&name)
        };
        let Some(stamp) = stamp(&path, may_hash) else {
            continue;
        };
        all.update(format!("{name}\0{} {}\0", stamp.bytes, stamp.modified_ns).as_bytes());
        if has_room {
            hashed_bytes += stamp.digest.map_or(0, |_| stamp.bytes);
            listing.files.insert(name, stamp);
        } else {
            listing.is_partial = true;
        }
    }

    if listing.is_partial {
        let stamp = Stamp {
            bytes: 0,
            modified_ns: 0,
            digest: Some(Digest(*all.finalize().as_bytes())),
        };
        listing.files.insert(ALL_FILES.to_owned(), stamp);
    }
    Some(listing)
}

/// The code and then the settings of a project, each with those at its top first.
pub fn names_in_project(folder: &str) -> Vec<String> {
    let names = names_below(Path::new(folder), true);
    let mut names: Vec<String> = names
        .filter(|name| is_code(name) || is_setting(name))
        .collect();
    names.sort_by_key(|name| (!is_code(name), name.matches('/').count()));
    names
}

/// Lists the first of [`names_in_project`]. The listing is partial if it lacks code.
pub fn list_project(folder: &str) -> Listing {
    let names = names_in_project(folder);
    let is_partial = names.get(LISTED_MAX).is_some_and(|name| is_code(name));
    let files = names.into_iter().take(LISTED_MAX).filter_map(|name| {
        let stamp = stamp(&Path::new(folder).join(&name), true)?;
        Some((name, stamp))
    });
    Listing {
        files: files.collect(),
        is_partial,
    }
}

/// The paths of a folder's entries at any depth, in a fixed order. The first is the empty one.
pub fn names_below(root: &Path, follows_ignore_files: bool) -> impl Iterator<Item = String> {
    let mut walk = WalkBuilder::new(root);
    walk.standard_filters(false)
        .follow_links(true)
        .sort_by_file_name(Ord::cmp)
        .filter_entry(|entry| entry.depth() == 0 || !is_left_out(entry.path()));
    if follows_ignore_files {
        walk.git_ignore(true)
            .require_git(false)
            .add_custom_ignore_filename(".bonfireignore");
    }
    walk.build().flatten().filter_map(move |entry| {
        let name = entry.path().strip_prefix(root).ok()?;
        name.to_str().map(str::to_owned)
    })
}

/// `None` unless the path is a file.
pub fn stamp(path: &Path, may_hash: bool) -> Option<Stamp> {
    let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    let content = if may_hash && file.len() <= HASHED_FILE_BYTES_MAX {
        fs::File::open(path).and_then(crate::blob_of).ok()
    } else {
        None
    };
    let seconds_ns = file.mtime().saturating_mul(1_000_000_000);
    Some(Stamp {
        bytes: file.len(),
        modified_ns: seconds_ns.saturating_add(file.mtime_nsec()),
        digest: content.map(|blob| blob.digest),
    })
}

/// Repositories, caches, credentials, virtual environments and bonfire's own data.
fn is_left_out(path: &Path) -> bool {
    let is_environment = || path.join("pyvenv.cfg").exists() || path.join("conda-meta").is_dir();
    path.ends_with(".git")
        || path.ends_with("__pycache__")
        || path.ends_with(EARLIER)
        || is_credentials(path)
        || (path.is_dir() && (is_data_directory(path) || is_environment()))
}

#[cfg(test)]
mod tests {
    use bonfire_domain::spec::Here;

    use super::*;

    #[test]
    fn a_command_names_its_data_but_no_logs_keys_or_files_of_the_system() {
        let line = "/bin/cat /disk/parts/*.csv raw.csv /home/a/.netrc /tmp . .. >> /disk/log";
        let command = [line.to_owned()];
        let found = |program: &Program| {
            let mut paths = named_paths(program, &command);
            paths.retain(|path| !path.contains(' '));
            paths.into_iter().collect::<Vec<_>>()
        };
        let mut program = Program::default();
        assert_eq!(found(&program), ["/disk/parts"]);

        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().canonicalize().unwrap().display().to_string();
        program.here = Some(Here {
            folder: folder.clone(),
            ..Here::default()
        });
        assert_eq!(
            found(&program),
            ["/disk/parts", &format!("{folder}/raw.csv")]
        );
    }
}
