//! A temporary folder for a run that must leave nothing behind, neither files nor processes.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bonfire_client::{Error, Reporter};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const KILL_ROUNDS_MAX: usize = 100;

pub struct Scratch {
    pub path: PathBuf,
    /// The processes of the run have the path in this variable, also those that have left their
    /// group.
    variable: &'static str,
    reporter: Reporter,
}

impl Scratch {
    pub fn new(variable: &'static str, reporter: Reporter) -> Result<Scratch, Error> {
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let made = tempfile::Builder::new()
            .prefix("bonfire-")
            .permissions(private)
            .tempdir()
            .and_then(|folder| folder.keep().canonicalize());
        let path = made.map_err(|error| {
            Error::failed(format!("cannot make a temporary folder: {error}")).hint("set TMPDIR")
        })?;
        Ok(Scratch {
            path,
            variable,
            reporter,
        })
    }

    pub fn kill_all(&self) {
        let mark = format!("{}={}", self.variable, self.path.display());
        let own = |entry: fs::DirEntry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
            fs::read(entry.path().join("environ"))
                .ok()?
                .split(|byte| *byte == 0)
                .any(|variable| variable == mark.as_bytes())
                .then_some(pid)
        };
        // A process may fork while the others are killed.
        for _ in 0..KILL_ROUNDS_MAX {
            let processes = fs::read_dir("/proc")
                .into_iter()
                .flatten()
                .flatten()
                .filter_map(own);
            if processes
                .filter(|pid| kill(*pid, Signal::SIGKILL).is_ok())
                .count()
                == 0
            {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.kill_all();
        if let Err(error) = bonfire_launch::files::remove_all(&self.path) {
            self.reporter
                .warn(&format!("cannot delete {}: {error}", self.path.display()));
        }
    }
}
