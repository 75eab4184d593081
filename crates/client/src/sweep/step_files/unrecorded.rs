//! Finds what a program may have read beyond the record of its workers: files whose times must
//! tell, and variables of its user's shell.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bonfire_domain::WallMs;
use bonfire_domain::model::step_files::{FileRecord, path_in};
use bonfire_domain::spec::Program;
use bonfire_store::credentials::is_data_directory;
use bonfire_store::listing::{self, listed_paths, names_below};

use super::disk::{is_moved, named_paths, start_of};
use super::{Surroundings, below, may_be_writing, shown, usage};
use crate::Error;
use crate::sweep::spec_file::SpecFile;

/// These differ from shell to shell, and scripts only pass them on.
const INCIDENTAL: [&str; 6] = ["_", "OLDPWD", "PATH", "PWD", "SHLVL", "TMPDIR"];

/// The code and the settings that a program certainly uses, as they are now: texts by path.
pub type Sources = BTreeMap<String, String>;

/// - `project`: gives the paths of the code and the settings in a folder.
///
/// # Errors
/// The files of a program in a copy cannot be listed.
pub fn sources(
    file: &SpecFile,
    project: impl FnOnce(&str) -> Vec<String>,
) -> Result<Sources, Error> {
    let Some(program) = &file.spec.program else {
        return Ok(Sources::new());
    };
    if let Some(here) = &program.here {
        let files = project(&here.folder);
        let mut sources = usage::used_files(&files, &named_paths(program), start_of);
        add_modules_above(&mut sources, Path::new(&here.folder), program);
        return Ok(sources);
    }

    let uploaded = file.program_files()?;
    let absolute = |path: &Path| uploaded.root().join(path).to_string_lossy().into_owned();
    let files = uploaded.iter().map(|(path, ..)| absolute(path));
    let files: Vec<String> = files
        .filter(|path| listing::is_code(path) || listing::is_setting(path))
        .collect();
    let names = listing::candidate_names(&program.command);
    let named = names
        .iter()
        .map(|name| absolute(Path::new(name.trim_start_matches("./"))));
    Ok(usage::used_files(&files, &named.collect(), start_of))
}

/// Adds the Python modules that the sources import from outside their folder: through `sys.path`,
/// `PYTHONPATH`, or a project that is installed for editing.
fn add_modules_above(sources: &mut Sources, folder: &Path, program: &Program) {
    let search_path = program.env.get("PYTHONPATH").cloned();
    let search_path = search_path
        .or_else(|| std::env::var("PYTHONPATH").ok())
        .unwrap_or_default();
    let above = folder
        .ancestors()
        .skip(1)
        .flat_map(|above| [above.to_owned(), above.join("src")]);
    let bases: Vec<PathBuf> = std::env::split_paths(&search_path)
        .filter_map(|base| folder.join(base).canonicalize().ok())
        .chain(above)
        .filter(|base| !base.starts_with(folder) && base.is_dir())
        .collect();

    let mut open: Vec<String> = sources
        .keys()
        .filter(|path| path.ends_with(".py"))
        .cloned()
        .collect();
    let mut seen = BTreeSet::new();
    while let Some(path) = open.pop() {
        let names = usage::imports(&sources[&path])
            .into_iter()
            .map(str::to_owned);
        let names: Vec<String> = names
            .filter(|name| !name.is_empty() && seen.insert(name.clone()))
            .collect();
        // A module of the folder hides those with its name. Our own module is no code of the user.
        let names = names
            .iter()
            .filter(|name| *name != "bonfire" && module_files(folder, name).is_empty());
        for file in names.flat_map(|name| bases.iter().flat_map(|base| module_files(base, name))) {
            if !Path::new(&file).starts_with(folder) && !sources.contains_key(&file) {
                sources.insert(file.clone(), start_of(&file));
                open.push(file);
            }
        }
    }
}

/// The file of a module, or all files of a package.
fn module_files(base: &Path, name: &str) -> Vec<String> {
    let root = base.join(name).to_string_lossy().into_owned();
    let module = format!("{root}.py");
    if Path::new(&module).is_file() {
        return vec![module];
    }

    // A folder of data may have the name of a library.
    let mut entries = fs::read_dir(&root).into_iter().flatten().flatten();
    if !entries.any(|entry| entry.path().extension().is_some_and(|it| it == "py")) {
        return Vec::new();
    }
    let names = names_below(Path::new(&root), true).filter(|name| name.ends_with(".py"));
    names.map(|name| path_in(&root, &name)).collect()
}

/// Whether a program may read one of its uploaded files: its command or its sources name the file,
/// a folder above it, or a pattern for it.
pub fn may_read(program: &Program, sources: &Sources, file: &Path) -> bool {
    let names: Vec<&str> = file.iter().filter_map(|name| name.to_str()).collect();
    let mut texts = sources.values().chain(&program.command);
    texts.any(|text| {
        let mut words = text.split(|c: char| !c.is_alphanumeric() && !"_.-".contains(c));
        words.any(|word| names.contains(&word))
            || names
                .last()
                .is_some_and(|name| usage::has_pattern_for(text, name))
    })
}

/// A doubt for each of the `changed` variables of the shell that a program in place may read.
pub fn variables(program: &Program, sources: &Sources, changed: &BTreeSet<String>) -> Vec<String> {
    let counts = |name: &&String| {
        let mut texts = sources.values().chain(&program.command);
        !INCIDENTAL.contains(&name.as_str())
            && !program.env.contains_key(*name)
            && texts.any(|text| usage::reads_variable(text, name))
    };
    let names = changed.iter().filter(counts);
    names
        .map(|name| {
            format!("the variable {name} differs in this shell, and the program may read it")
        })
        .collect()
}

/// A doubt for each file of a step that was touched after the step, and that no worker has
/// recorded. The worker may be older, may have another disk, or may have run the step in a
/// container.
///
/// - `ran`: from the start of the sweep to its end.
pub fn files(
    program: &Program,
    sources: &Sources,
    record: Option<&FileRecord>,
    ran: RangeInclusive<WallMs>,
    around: &Surroundings,
) -> Vec<String> {
    let listed = listed_paths(program);
    let in_command = listing::named_paths(program, &program.command);
    let is_judged = |path: &String| match record {
        Some(record) => record.roots.contains_key(path),
        // Without a record, only the files that the command names are compared.
        None => {
            around.has_compared_named
                && in_command.contains(path)
                && !listed.contains(path)
                && Path::new(path).is_file()
        }
    };
    let is_output = |path: &String| {
        let mut outputs = around.outputs_of_others.iter();
        outputs.any(|output| below(output, path).is_some())
    };
    // A running step has not reported the files that it creates.
    if record.is_some_and(|record| may_be_writing(record, around)) {
        return Vec::new();
    }

    // A folder in a variable is often a cache, to which other programs add files.
    let mut named = named_paths(program);
    named.retain(|path| {
        in_command.contains(path) || listed.contains(path) || Path::new(path).is_file()
    });
    let paths = named
        .iter()
        .filter(|path| !is_judged(path) && !is_output(path));
    let mut touched: Vec<String> = paths
        .filter_map(|path| touched_after(path, *ran.end()).next())
        .collect();

    let is_recorded = |path: &String| {
        let mut roots = record.iter().flat_map(|record| &record.roots);
        roots.any(|(root, listed)| {
            below(path, root).is_some_and(|name| {
                name == "."
                    || listed.last.files.contains_key(name)
                    || (Path::new(path).is_dir() && around.folder.as_ref() != Some(root))
            })
        })
    };
    if around.folder.is_some() && program.files == ["."] {
        let code = sources
            .keys()
            .filter(|path| listing::is_code(path) && !is_recorded(path) && !is_judged(path));
        touched.extend(code.filter_map(|path| touched_after(path, *ran.start()).next()));
    }

    // Code and settings name their data. What a step has written there is no change.
    let command = program.command.join(" ");
    let mut in_files: BTreeSet<String> = sources
        .iter()
        .flat_map(|(file, text)| paths_in(program, file, text))
        .collect();
    if let Some(folder) = &around.folder {
        let texts: Vec<&String> = sources.values().chain([&command]).collect();
        let names = fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok());
        let matched =
            names.filter(|name| texts.iter().any(|text| usage::has_pattern_for(text, name)));
        in_files.extend(matched.map(|name| path_in(folder, &name)));
    }
    in_files.retain(|path| !Path::new(path).ancestors().any(is_data_directory));
    if !around.is_completed {
        in_files.retain(|path| !is_new_signal(path, *ran.end()));
    }
    let is_of_step = |path: &String| {
        let time = last_modified(path).0;
        around
            .times_of_others
            .iter()
            .any(|times| times.contains(&time))
    };
    let folder = around.folder.as_deref().unwrap_or("/");
    let mut files = in_files.iter().flat_map(|path| {
        touched_after(path, *ran.end()).chain(replaced_after(path, folder, *ran.end()))
    });
    touched.extend(
        files.find(|path| !is_recorded(path) && !is_of_step(path) && *path != around.pipeline),
    );

    let doubt = |path: &String| {
        let path = shown(path, around.folder.as_deref());
        format!("{path} was touched since, and no worker has recorded it")
    };
    touched.iter().map(doubt).collect()
}

/// The paths that a file may name. In Python and its like, only quoted texts count.
fn paths_in(program: &Program, file: &str, text: &str) -> BTreeSet<String> {
    let has_bare_paths = !listing::is_code(file) || file.ends_with("sh");
    let texts = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(|line| {
            let parts = line.split(['"', '\'']).enumerate();
            parts
                .filter(|(index, _)| has_bare_paths || index % 2 == 1)
                .map(|(_, part)| part)
        });
    // A sentence is no path.
    let texts = texts.filter(|text| has_bare_paths || !text.contains(' '));
    listing::named_paths(program, &texts.map(str::to_owned).collect::<Vec<_>>())
}

/// The files and folders at or below a path that were modified after this time. A folder shows that
/// a file was deleted, or that another folder has taken its place.
fn touched_after(root: &str, time: WallMs) -> impl Iterator<Item = String> {
    let paths = names_below(Path::new(root), false).map(move |name| path_in(root, &name));
    let (files, folders): (Vec<_>, Vec<_>) = paths
        .filter(move |path| last_modified(path) > time)
        .partition(|path| Path::new(path).is_file());
    files.into_iter().chain(folders)
}

/// Whether this is an empty file that was created after this time. Scripts wait for such files.
fn is_new_signal(path: &str, time: WallMs) -> bool {
    let time = UNIX_EPOCH + Duration::from_millis(time.0);
    fs::metadata(path).is_ok_and(|entry| {
        entry.is_file() && entry.len() == 0 && entry.created().is_ok_and(|created| created > time)
    })
}

/// A file that was moved or copied with its old time counts as modified, and so does a new link.
fn last_modified(path: &str) -> WallMs {
    let path = Path::new(path);
    let entries = [path.metadata(), path.symlink_metadata()]
        .into_iter()
        .flatten();
    let times = entries.map(|entry| entry.ctime() * 1_000 + entry.ctime_nsec() / 1_000_000);
    WallMs(times.max().unwrap_or(0).cast_unsigned())
}

/// The folders and links between `folder` and a path in it that were put there after this time.
fn replaced_after<'a>(
    path: &'a str,
    folder: &'a str,
    time: WallMs,
) -> impl Iterator<Item = String> {
    let is_replaced = move |above: &&Path| {
        above.symlink_metadata().is_ok_and(|entry| is_moved(&entry))
            && above
                .to_str()
                .is_some_and(|above| last_modified(above) > time)
    };
    let above = Path::new(path)
        .ancestors()
        .skip(1)
        .take_while(move |above| !Path::new(folder).starts_with(above));
    above
        .filter(is_replaced)
        .map(|above| above.to_string_lossy().into_owned())
}
