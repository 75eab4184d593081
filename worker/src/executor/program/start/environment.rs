//! Runs `setup` once for each version of a program's files and variables on this machine, and shares the result among all slots.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use bonfire_domain::Digest;

use super::variables::Variables;
use crate::executor::program::folder::{copy, remove, unpack};
use crate::protocol::frames::LocalBlob;

/// Maximum number of environments. The least recently used ones are deleted.
const ENVIRONMENTS_MAX: usize = 20;

const ADD_PACKAGES: &str = include_str!("environment/add_packages.py");

/// A folder in which `setup` was run.
pub struct Environment {
    folder: PathBuf,
    /// Locked by each executor that uses the environment, so that it is not deleted meanwhile.
    _used: File,
}

impl Environment {
    /// Finds or creates the environment for a setup and an archive. Other slots that need it wait until it is complete.
    ///
    /// - `parent`: the folder of all environments.
    /// - `seen`: the variables for whose values the environment is valid.
    /// - `variables`: the environment variables of the program. Those that activate the environment are added.
    /// - `run`: runs a command and writes its output to the trial's log.
    ///
    /// # Errors
    /// A message for the user.
    pub fn ensure(
        parent: &Path,
        setup: &str,
        archive: Option<&LocalBlob>,
        seen: &Variables,
        variables: &mut Variables,
        run: &mut dyn FnMut(Command) -> Result<(), String>,
    ) -> Result<Environment, String> {
        let failed = |what: &str, e: &io::Error| format!("cannot {what}: {e}");
        let digest = archive.map_or_else(String::new, |archive| archive.blob.digest.hex());
        let key = Digest::of(format!("{digest}\n{:?}\n{setup}", seen.0).as_bytes()).short();
        let folder = parent.join(&key);
        fs::create_dir_all(parent).map_err(|e| failed("make a folder for environments", &e))?;
        let open = |extension: &str| File::create(parent.join(format!("{key}.{extension}")));
        let lock = open("lock").and_then(|lock| lock.lock().map(|()| lock));
        let _lock = lock.map_err(|e| failed("lock the environment", &e))?;
        let used = open("used").and_then(|used| used.lock_shared().map(|()| used));
        let _used = used.map_err(|e| failed("lock the environment", &e))?;
        let environment = Environment { folder, _used };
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
        environment.activate(variables);
        let mut shell = variables.command("sh");
        shell.arg("-c").arg(setup).current_dir(environment.files());
        run(shell)?;
        File::create(environment.ready_file()).map_err(|e| failed("finish the environment", &e))?;
        Ok(environment)
    }

    /// Copies the program's files, with the changes that `setup` has made.
    pub fn copy_files(&self, to: &Path) -> io::Result<()> {
        copy(&self.files(), to)
    }

    /// Adds the environment variables that activate the virtual environment, if there is one.
    fn activate(&self, variables: &mut Variables) {
        if self.venv().exists() {
            let path = variables.0.get("PATH").cloned().unwrap_or_default();
            let path = format!("{}:{path}", self.venv().join("bin").display());
            variables.0.insert("PATH".to_owned(), path);
            let venv = self.venv().display().to_string();
            variables.0.insert("VIRTUAL_ENV".to_owned(), venv);
        }
    }

    /// The installed packages, for the trial's log.
    pub fn installed(&self) -> Option<String> {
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

/// Deletes the least recently used environments, except those that are in use or being created.
fn delete_oldest(parent: &Path) {
    let entries = fs::read_dir(parent)
        .into_iter()
        .flatten()
        .filter_map(Result::ok);
    let last_use = |folder: &PathBuf| {
        let ready = fs::metadata(folder.join("ready"));
        ready
            .and_then(|ready| ready.modified())
            .unwrap_or(SystemTime::UNIX_EPOCH)
    };
    let mut folders: Vec<PathBuf> = entries.map(|e| e.path()).filter(|p| p.is_dir()).collect();
    folders.sort_by_key(last_use);
    let excess = folders.len().saturating_sub(ENVIRONMENTS_MAX - 1);
    for folder in &folders[..excess] {
        let locks = ["lock", "used"].map(|end| File::create(folder.with_extension(end)));
        let is_free =
            |lock: &io::Result<File>| lock.as_ref().is_ok_and(|lock| lock.try_lock().is_ok());
        if locks.iter().all(is_free) {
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
        let used = File::create(parent.join("00.used")).unwrap();
        used.lock_shared().unwrap();
        delete_oldest(parent);
        let is_kept = |name: &str| parent.join(name).join("ready").exists();
        assert!(is_kept("00"), "deleted while it was in use");
        assert!(!is_kept("01") && is_kept("02"));
    }
}
