//! Runs `setup` once for each version of a program's files and variables on this machine, and
//! shares the result among all slots.

mod packages;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use bonfire_domain::Digest;
use bonfire_launch::files::{paths_in, remove};
use bonfire_launch::variables::Variables;
use bonfire_runtime::machine::pod;
use bonfire_runtime::protocol::frames::LocalBlob;
use bonfire_store::Lock;

use crate::folder::{copy_file, copy_with, link_file, unpack};

/// Maximum number of environments. The least recently used environments are deleted.
const ENVIRONMENTS_MAX: usize = 20;

/// Changes when environments of earlier releases must not be used any more.
const FORMAT: u32 = 2;

const ADD_PACKAGES: &str = include_str!("environment/add_packages.py");

/// The cached result of a spec's `setup` command: a folder with the program's files and, if Python
/// exists, a virtual environment.
pub struct SetupEnvironment {
    folder: PathBuf,
    /// Each executor that uses the environment holds this shared lock, which prevents deletion.
    _usage_lock: File,
}

impl SetupEnvironment {
    /// Finds or creates the environment for a setup and an archive. Other slots that need the same
    /// environment wait until it is complete.
    ///
    /// - `parent`: the folder of all environments.
    /// - `key_variables`: part of the cache key. The environment is only valid for these values.
    /// - `variables`: the environment variables of the program. This call adds the variables that
    ///   activate the environment.
    /// - `run`: runs a command and writes the output to the trial's log.
    ///
    /// # Errors
    /// A message for the user.
    pub fn ensure(
        parent: &Path,
        setup: &str,
        archive: Option<&LocalBlob>,
        key_variables: &Variables,
        variables: &mut Variables,
        run: &mut dyn FnMut(Command) -> Result<(), String>,
    ) -> Result<SetupEnvironment, String> {
        let failed = |what: &str, e: &io::Error| format!("cannot {what}: {e}");
        let digest = archive.map_or_else(String::new, |archive| archive.blob.digest.hex());
        let inputs = format!("{FORMAT}\n{digest}\n{:?}\n{setup}", key_variables.0);
        let key = Digest::of(inputs.as_bytes()).short();
        let folder = parent.join(&key);
        fs::create_dir_all(parent).map_err(|e| failed("make a folder for environments", &e))?;

        let take = |lock: Lock, extension: &str| {
            let locked = lock
                .creating()
                .waiting()
                .take(&folder.with_extension(extension));
            locked.map_err(|e| failed("lock the environment", &e))
        };
        let _lock = take(Lock::EXCLUSIVE, "lock")?;
        let _usage_lock = take(Lock::SHARED, "used")?;
        let environment = SetupEnvironment {
            folder,
            _usage_lock,
        };
        if environment.ready_file().exists() {
            // The time of this file shows when the environment was last used.
            let _ = File::create(environment.ready_file());
            environment.activate(variables);
            return Ok(environment);
        }

        delete_oldest(parent);
        remove(&environment.folder).map_err(|e| failed("remove an unfinished environment", &e))?;
        fs::create_dir_all(environment.files()).map_err(|e| failed("make the environment", &e))?;
        if let Some(archive) = archive {
            unpack(archive, &environment.files()).map_err(|e| failed("unpack the files", &e))?;
        }

        eprintln!("setup: {setup}");
        let mut version = variables.command("python3");
        let has_python = version.arg("--version").stdout(Stdio::null()).status();
        if has_python.is_ok_and(|status| status.success()) {
            let mut venv = variables.command("python3");
            venv.args(["-m", "venv", "--system-site-packages"]);
            venv.arg(environment.venv());
            run(venv)?;
            let mut packages = variables.command("python3");
            packages.args(["-c", ADD_PACKAGES]).arg(environment.venv());
            run(packages)?;
        }

        let mut setup_variables = variables.clone();
        environment.activate(&mut setup_variables);
        if setup.contains("uv sync") {
            // For the commands that follow `uv sync`.
            add_to_path(&mut setup_variables, &environment.files().join(".venv"));
        }

        let mut shell = setup_variables.command("sh");
        shell.arg("-c").arg(setup).current_dir(environment.files());
        let shared_memory = pod::own_shared_memory();
        let before = shared_memory.as_deref().map(pod::removable_names);
        run(shell)?;

        // `setup` does not run again, so data that `setup` has copied to shared memory must outlive
        // this trial.
        if let Some((folder, before)) = shared_memory.zip(before) {
            let pinned = pod::pin_new_names(&folder, &before);
            pinned.map_err(|e| failed("keep the files of setup in /dev/shm", &e))?;
        }

        let finished = environment.finish();
        finished.map_err(|e| failed("finish the environment", &e))?;
        environment.activate(variables);
        Ok(environment)
    }

    fn finish(&self) -> io::Result<()> {
        let files = self.files();
        let project_venvs = packages::environments_in(&files);
        for venv in project_venvs.iter().chain([&self.venv()]) {
            packages::redirect_editable(venv, &files)?;
        }
        if let Some(venv) = packages::uv_environment(&files) {
            packages::add_fallback(&venv, &self.venv())?;
        }
        File::create(self.ready_file()).map(drop)
    }

    /// Copies the program's files, with the changes that `setup` has made.
    pub fn copy_files(&self, to: &Path) -> io::Result<()> {
        let files = self.files().canonicalize()?;
        let environments = packages::environments_in(&files);
        copy_with(&files, to, &|path, copy| {
            // Through a link with an absolute path, all trials would write into the same folder.
            if let Ok(target) = fs::read_link(path)
                && let Ok(inner) = target.strip_prefix(&files)
            {
                return symlink(to.join(inner), copy);
            }
            // Packages may have gigabytes, and installers replace files instead of writing into
            // them.
            if environments.iter().any(|venv| path.starts_with(venv)) {
                link_file(path, copy)
            } else {
                copy_file(path, copy)
            }
        })
    }

    /// Adds the environment variables that activate the virtual environment, if there is one.
    fn activate(&self, variables: &mut Variables) {
        if self.venv().exists() {
            add_to_path(variables, &self.venv());
            let venv = self.venv().display().to_string();
            variables.0.insert("VIRTUAL_ENV".to_owned(), venv);
        }
        if let Some(venv) = packages::uv_environment(&self.files()) {
            add_to_path(variables, &venv);
            // `uv run` uses the trial's copy, and would warn if this variable named another
            // environment.
            variables.0.remove("VIRTUAL_ENV");
        }
    }

    /// The installed packages, for the trial's log.
    pub fn installed(&self) -> Option<String> {
        if let Some(venv) = packages::uv_environment(&self.files()) {
            return Some(packages::installed(&venv).join(", ")).filter(|all| !all.is_empty());
        }
        let python = self.venv().join("bin/python");
        let listed = self.folder.join("installed.txt");
        if !listed.exists() && python.exists() {
            let list = Command::new(python)
                .args(["-m", "pip", "freeze", "--local"])
                .output()
                .ok()?;
            fs::write(&listed, list.stdout).ok()?;
        }
        let text = fs::read_to_string(listed).ok()?;
        let packages: Vec<&str> = text.lines().collect();
        (!packages.is_empty()).then(|| packages.join(", "))
    }

    fn files(&self) -> PathBuf {
        self.folder.join("files")
    }

    fn venv(&self) -> PathBuf {
        self.folder.join("venv")
    }

    /// This file exists if `setup` has succeeded.
    fn ready_file(&self) -> PathBuf {
        self.folder.join("ready")
    }
}

/// Puts the commands of a virtual environment first in `PATH`.
fn add_to_path(variables: &mut Variables, venv: &Path) {
    let path = variables.0.entry("PATH".to_owned()).or_default();
    *path = format!("{}:{path}", venv.join("bin").display());
}

/// Deletes the least recently used environments, except environments that are in use or being
/// created.
fn delete_oldest(parent: &Path) {
    let last_use = |folder: &PathBuf| {
        let ready = fs::metadata(folder.join("ready"));
        ready
            .and_then(|ready| ready.modified())
            .unwrap_or(SystemTime::UNIX_EPOCH)
    };
    let mut folders: Vec<PathBuf> = paths_in(parent).filter(|p| p.is_dir()).collect();
    folders.sort_by_key(last_use);
    let excess = folders.len().saturating_sub(ENVIRONMENTS_MAX - 1);
    for folder in &folders[..excess] {
        let locks = ["lock", "used"].map(|extension| {
            Lock::EXCLUSIVE
                .creating()
                .take(&folder.with_extension(extension))
        });
        if locks.iter().all(Result::is_ok) {
            // Without `ready`, what is left is not used and only takes up space.
            let _ = fs::remove_file(folder.join("ready"));
            let _ = remove(folder);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn environments_in_use_are_not_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let parent = parent.path();
        for age in 0..=ENVIRONMENTS_MAX as u64 {
            let folder = parent.join(format!("{age:02}"));
            fs::create_dir(&folder).unwrap();
            let ready = File::create(folder.join("ready")).unwrap();
            let last_use = SystemTime::UNIX_EPOCH + Duration::from_secs(age);
            ready.set_modified(last_use).unwrap();
        }
        let _usage_lock = Lock::SHARED
            .creating()
            .take(&parent.join("00.used"))
            .unwrap();
        delete_oldest(parent);
        let is_kept = |name: &str| parent.join(name).join("ready").exists();
        assert!(is_kept("00"), "deleted while it was in use");
        assert!(!is_kept("01") && is_kept("02"));
    }
}
