//! Takes what a user's program needs from this machine: its files, its image, its virtual
//! environment and variables of the shell.

use std::fs::File;
use std::path::{Path, PathBuf};

use bonfire_domain::admission::paths::script_of;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::secrets::{token, written_secrets};
use bonfire_domain::spec::{Problem, Program, SEED, parameter_names};
use bonfire_store::credentials::{Filter, left_out_note};
use itertools::Itertools;

use crate::dataset::import::interrupted;
use crate::sweep::files::{Files, IGNORE_FILE, is_environment, product_of, root_of};
use crate::sweep::spec_file::SpecFile;
use crate::sweep::step_files::unrecorded;
use crate::sweep::{build, history, left_out};
use crate::{Client, Error};

/// Maximum number of warnings about files that are left out.
const WARNINGS_MAX: usize = 5;
/// How many folders above the spec a script is looked for.
const LEVELS_MAX: usize = 3;

/// Makes paths in a virtual environment of the project absolute, since it is not uploaded. Returns
/// its folder. A `setup` command or an image provides its own.
pub fn use_environment(folder: &Path, program: &mut Program) -> Option<PathBuf> {
    if program.setup.is_some() || program.here.is_some() || program.image.is_some() {
        return None;
    }
    let root = root_of(folder, program);
    let mut found = None;
    for argument in program.command.iter_mut().chain(&mut program.serve) {
        let environment_of = |word: &str| {
            // The program itself is often a link, which must not be resolved.
            let path = Path::new(word);
            let bin = path
                .parent()
                .filter(|bin| bin.ends_with("bin") && path.is_relative())?;
            let environment = root.join(bin.parent()?).canonicalize().ok()?;
            let absolute = environment.join("bin").join(path.file_name()?);
            is_environment(&environment).then_some((environment, absolute))
        };
        if let Some((environment, absolute)) = environment_of(argument.as_str()) {
            *argument = absolute.display().to_string();
            found = Some(environment);
        }
    }
    found
}

/// Lets the command name `build.product` as the spec does, also if the product gets another path in
/// the working directory.
pub fn use_product(folder: &Path, program: &mut Program) {
    let Some((build, sent)) = program.build.as_ref().zip(product_of(folder, program)) else {
        return;
    };
    for argument in program.command.iter_mut().chain(&mut program.serve) {
        if *argument == build.product {
            *argument = Path::new(".").join(&sent).display().to_string();
        }
    }
}

/// Refuses a spec with a secret in it. The error does not quote the spec, since it may get into a
/// log.
fn check_secrets(file: &SpecFile) -> Result<(), Error> {
    let problems = written_secrets(&file.spec, &super::here::shell_variables());
    if problems.is_empty() {
        return Ok(());
    }
    let text = problems.iter().join("\n");
    Err(Error {
        problems,
        ..Error::invalid(text)
    })
}

/// Refuses files with the token of this client, if the token has no checksum by which
/// [`SpecFile::program_files`] would have recognised it.
fn check_own_token(client: &Client, files: &Files) -> Result<(), Error> {
    let own = client.fleet.token().expose();
    if token::has_checksum(own.as_bytes()) {
        return Ok(());
    }
    let mut rest = files.clone();
    rest.remove_credentials(&Filter::default().with_token(own))
        .map_err(Error::invalid)?;
    match rest.private().difference(files.private()).next() {
        Some(path) => Err(Error::invalid(format!(
            "{} holds your token, which all readers of the fleet could then use",
            path.display()
        ))
        .hint(format!(
            "remove the token, or list the file in {IGNORE_FILE}"
        ))),
        None => Ok(()),
    }
}

/// Checks that the spec has no secrets, that the files can be uploaded, and that they contain the
/// script that the command starts.
///
/// # Errors
/// What is missing, at its position in the spec.
pub fn check(file: &SpecFile) -> Result<(), Error> {
    check_secrets(file)?;
    check_seed(file)?;
    let files = file.program_files()?;
    let Some(program) = file.copied_program() else {
        return Ok(());
    };

    let problem = |key, message| Err(file.problems(vec![Problem::at_path(key, message)]));
    if let Some(image) = image_to_upload(file).filter(|image| !image.is_file()) {
        return problem("image", format!("there is no file {}", image.display()));
    }

    // `build` and `setup` may create the script.
    let product = product_of(file.folder(), program);
    let Some(script) = script_of(&program.command)
        .filter(|script| Some(script) != product.as_ref())
        .filter(|script| program.setup.is_none() && !files.contains(script))
    else {
        return Ok(());
    };

    let folder = canonical_folder(file);
    let mut above = folder.ancestors().take(LEVELS_MAX + 1).enumerate();
    let Some((levels, found)) = above.find(|(_, above)| above.join(&script).is_file()) else {
        return Ok(()); // it may be in the PATH, or be written by the command
    };

    let shown = script.display();
    let message = if script
        .ancestors()
        .skip(1)
        .any(|part| is_environment(&found.join(part)))
    {
        format!(
            "{shown} is in a virtual environment, which is not uploaded: write its absolute path, or install the packages with setup:"
        )
    } else if found == files.root() {
        format!(
            "{shown} is not uploaded, {}",
            why_and_how(file, &files, &script)
        )
    } else if levels == 0 {
        let root = files.root().display();
        format!(
            "{shown} is not found, because the command runs in a copy of {root}: write its path from there"
        )
    } else {
        let up = vec![".."; levels].join("/");
        format!(
            "{shown} is above the folder of the spec: to run the command in a copy of {}, write files: [{up}]",
            found.display()
        )
    };
    problem("command", message)
}

/// Refuses `train.seeds` for a program that would repeat one training.
fn check_seed(file: &SpecFile) -> Result<(), Error> {
    let Some(program) = &file.spec.program else {
        return Ok(());
    };
    let takes_seed = |text: &str| {
        let imports_it =
            |line: &str| line.starts_with("from bonfire import") && line.contains(SEED);
        text.contains("BONFIRE_SEED")
            || text.contains("bonfire.seed")
            || text.lines().any(imports_it)
    };
    let is_passed = |word: &String| word.contains("{seed") || takes_seed(word);
    // The crates for Rust programs read the seed by themselves.
    let gets_seed = program.command.iter().any(is_passed)
        || program.build.is_some()
        || parameter_names(&file.spec).contains(SEED);
    if gets_seed || file.spec.repeats_of_winner() == 0 {
        return Ok(());
    }

    let sources = unrecorded::sources(file, history::files_of_project)?;
    if sources.values().any(|text| takes_seed(text)) {
        return Ok(());
    }
    let message = "the program does not get the seed, so all its runs would be the same: add \"--seed={seed}\" to its command, or read \
                   bonfire.seed or BONFIRE_SEED in its code";
    Err(file.problems(vec![Problem::at_path("train.seeds", message)]))
}

/// Why a path is not uploaded, and how to change that.
fn why_and_how(file: &SpecFile, files: &Files, path: &Path) -> String {
    let why = if !files.is_listed(path) {
        "files does not list it"
    } else if files
        .private()
        .iter()
        .any(|private| path.starts_with(private))
    {
        "it may have credentials"
    } else {
        ".gitignore excludes it"
    };
    let folder = canonical_folder(file);
    let below_root = folder.strip_prefix(files.root()).unwrap_or(Path::new(""));
    let up = "../".repeat(below_root.components().count());
    let added = format!("{up}{}", path.display());
    let listed = file.spec.program.iter().flat_map(|program| &program.files);
    let entries = listed.chain([&added]).join(", ");
    format!("because {why}: to include it, write files: [{entries}]")
}

fn canonical_folder(file: &SpecFile) -> PathBuf {
    let folder = Path::new(".").join(file.folder());
    folder.canonicalize().unwrap_or_default()
}

/// What the program may miss on a worker.
pub fn warnings(file: &SpecFile) -> Vec<String> {
    let (Some(program), Ok(files)) = (&file.spec.program, file.program_files()) else {
        return Vec::new();
    };

    let mut warnings: Vec<_> = file.environment.iter().map(|folder| {
        format!(
            "the virtual environment {} is not uploaded, so workers need it at this path; for other machines, install the packages with setup:",
            folder.display()
        )
    }).collect();

    warnings.extend(super::sbatch::notes(
        &root_of(file.folder(), program),
        &program.command,
    ));
    warnings.extend(conda_warning(&program.command));

    if program.here.is_some() {
        return warnings;
    }

    if !files.private().is_empty() {
        let names: Vec<_> = files
            .private()
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        warnings.push(format!(
            "{}. Give a program its keys with secrets; a file without any is sent if files names it",
            left_out_note(&names)
        ));
    }

    warnings.extend(files.left_over().warnings());
    let left_out = left_out::find(&files, &program.command);
    for (path, source) in left_out.iter().take(WARNINGS_MAX) {
        let source = source
            .as_deref()
            .unwrap_or(Path::new("the command"))
            .display();
        warnings.push(format!(
            "{source} names {}, which is not uploaded, {}; if trials do not read it, list it in {IGNORE_FILE}",
            path.display(),
            why_and_how(file, &files, path)
        ));
    }

    if left_out.len() > WARNINGS_MAX {
        let more = left_out.len() - WARNINGS_MAX;
        warnings.push(format!("and {more} more that the program names"));
    }

    warnings
}

/// The program of a spec, with the values of this shell's variables, and with its files and image
/// in the fleet.
///
/// # Errors
/// A variable is not set, the build fails, files cannot be read, the fleet cannot store them,
/// Ctrl-C.
pub async fn upload(client: &Client, file: &SpecFile) -> Result<Option<Box<Program>>, Error> {
    let Some(program) = &file.spec.program else {
        return Ok(None);
    };

    check_secrets(file)?;
    let (mut program, problems) = with_shell(program);
    if !problems.is_empty() {
        return Err(file.problems(problems));
    }

    if let Some(here) = &mut program.here {
        super::here::take_shell(here, &client.fleet).await?;
        super::here::take_files_and_limit(here, &program.command);
    }

    if let Some(written) = &mut program.build {
        written.platform = build::run(client, file, written).await?;
        check(file)?; // the command may name another file that the build has made
    }

    let files = file.program_files()?;
    if !files.is_empty() && files.contents.uploaded.get().is_none() {
        check_own_token(client, &files)?;
        let (folder, _lock) = client.scratch()?;
        let path = folder.path().join("files.tar.zst");
        let deleted = File::create(&path)
            .and_then(|archive| files.pack(archive))
            .map_err(|e| Error::failed(format!("cannot pack the files of the command: {e}")))?;
        if let Some(first) = deleted.first() {
            let which = match deleted.len() {
                1 => format!("{} was", first.display()),
                count => format!("{count} files, such as {}, were", first.display()),
            };
            let warning = format!("{which} deleted during the submission, and not uploaded");
            client.reporter.warn(&crate::text::visible(&warning));
        }

        let title = "uploading the files of the command";
        let _ = files
            .contents
            .uploaded
            .set(send(client, &path, title).await?);
    }
    if let Some(archive) = files.contents.uploaded.get() {
        program.archive = Some(*archive);
        program.project_folder = files.root().to_str().map(str::to_owned);
    }

    if let Some(image) = image_to_upload(file) {
        program.image_file = Some(send(client, &image, "uploading the image").await?);
    }

    Ok(Some(Box::new(program)))
}

/// A program with the values of the variables that it takes from this shell, and a problem for each
/// one that is not set.
fn with_shell(written: &Program) -> (Program, Vec<Problem>) {
    let mut program = written.clone();
    let mut problems = Vec::new();
    for name in &written.env_names {
        match std::env::var(name) {
            Ok(value) => _ = program.env.insert(name.clone(), value),
            Err(_) => {
                let message =
                    format!("{name} is not set in this shell: export it, or write {name}=VALUE");
                problems.push(Problem::at_path("env", message));
            }
        }
    }
    (program, problems)
}

/// The file of the image, unless workers get it from a registry, or from an absolute path on a
/// shared disk.
pub fn image_to_upload(file: &SpecFile) -> Option<PathBuf> {
    let image = Path::new(file.spec.program.as_ref()?.local_image()?);
    image.is_relative().then(|| file.folder().join(image))
}

/// Uploads a file.
///
/// # Errors
/// It cannot be read, the fleet cannot store it, Ctrl-C.
pub async fn send(client: &Client, path: &Path, title: &'static str) -> Result<BlobRef, Error> {
    let blob = File::open(path)
        .and_then(bonfire_store::blob_of)
        .map_err(|e| Error::failed(format!("cannot read {}: {e}", path.display())))?;
    let mut transfer = client.reporter.transfer(title, "bytes");
    let blobs = client.fleet.blobs();
    tokio::select! {
        uploaded = blobs.put_file(blob.digest, path) => uploaded?,
        () = client.stop.cancelled() => return Err(interrupted()),
    }
    transfer.update(blob.bytes, Some(blob.bytes));
    Ok(blob)
}

fn conda_warning(command: &[String]) -> Option<String> {
    let line = command.join(" ");
    let is_live = ["--no-capture-output", "--live-stream", " -s "]
        .iter()
        .any(|option| line.contains(option));
    (line.contains("conda run ") && !is_live).then(|| "conda run holds all output back until the end, so the log stays empty, and checkpoints miss their printed values: write conda run --no-capture-output".to_owned())
}
