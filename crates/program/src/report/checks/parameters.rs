//! Notices parameters that reach no program: no argument names them, and nothing opens the file
//! with all parameters.
//!
//! The module `bonfire` needs other parts of that file. The module reads a copy, and opens the
//! original file when `bonfire.params` is first used.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bonfire_domain::search::Assignment;
use bonfire_domain::spec::{Piece, Program, SEED, Spec, pieces, prefix_of_all};
use bonfire_launch::parameter_file::ParameterFile;

/// Size of an event of inotify without a name. An event begins with the watch descriptor.
const EVENT_BYTES: usize = 16;

/// Watches with inotify whether a program opens the parameter file, to warn about parameters that
/// the program never gets.
pub struct UnreadParameters {
    /// The parameters that no argument names.
    names: Vec<String>,
    events: File,
    /// The watch descriptor of the original file.
    watch: i32,
    is_read: bool,
    is_copy_read: bool,
}

impl UnreadParameters {
    /// Must be called before the program starts. `None` if the program needs nothing from `path`,
    /// or the file cannot be watched.
    pub fn watch(names: Vec<String>, path: &Path) -> Option<UnreadParameters> {
        if names.is_empty() {
            return None;
        }
        let copy = path.with_extension("copy");
        fs::copy(path, &copy).ok()?;
        let events = inotify().ok()?;
        add_watch(&events, &copy).ok()?;
        Some(UnreadParameters {
            names,
            watch: add_watch(&events, path).ok()?,
            events,
            is_read: false,
            is_copy_read: false,
        })
    }

    /// The warning about unread parameters, if any. Call this after the program's first value, or
    /// after the program has ended.
    pub fn warning(&mut self, has_ended: bool) -> Option<String> {
        let mut bytes = [0; 8 * EVENT_BYTES];
        let count = self.events.read(&mut bytes).unwrap_or(0);
        for event in bytes[..count].chunks(EVENT_BYTES) {
            if event.starts_with(&self.watch.to_ne_bytes()) {
                self.is_read = true;
            } else {
                self.is_copy_read = true;
            }
        }
        // A script that has imported the module may use a parameter at any time.
        if self.is_read || (self.is_copy_read && !has_ended) {
            return None;
        }
        let names = self.names.join(", ");
        let first = self.names.first()?;
        Some(format!(
            "the program does not get {names} from search.parameters, so the search has no effect on that: add an argument such as \"--{first}={{{first}}}\" to command, set parameter_file, or read bonfire.params or wandb.config"
        ))
    }
}

/// The parameters of a trial that the program can only get from the file `BONFIRE_PARAMS`. `work`:
/// the working directory.
pub fn only_in_plan(
    program: &Program,
    sweep: &Spec,
    parameters: &Assignment,
    work: &Path,
) -> Vec<String> {
    let mut names: Vec<&str> = parameters.keys().map(String::as_str).collect();
    if let Some(name) = &program.parameter_file
        && let Ok(file) = ParameterFile::read(&work.join(name))
    {
        names.retain(|name| !file.has(name));
    }
    for argument in &program.command {
        // A function of `bonfire.tune` is called with all parameters.
        if prefix_of_all(argument).is_some() || argument.ends_with("_preload.py") {
            return Vec::new();
        }
        for piece in pieces(argument, |name| parameters.contains_key(name)) {
            if let Piece::Parameter(name) | Piece::Python(name) | Piece::Flag { name, .. } = piece {
                names.retain(|other| *other != name);
            }
        }
    }
    // The seed is also in a variable, and a parameter in `when` may only be there to choose among
    // other parameters.
    let all = sweep
        .search
        .iter()
        .flat_map(|search| search.space.parameters());
    for condition in all.flat_map(|parameter| &parameter.when) {
        names.retain(|name| *name != condition.parameter);
    }
    names.retain(|name| *name != SEED);
    names.into_iter().map(str::to_owned).collect()
}

#[allow(unsafe_code)]
fn inotify() -> io::Result<File> {
    // SAFETY: the call takes no pointer.
    match unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) } {
        ..0 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new, so nothing else owns it.
        descriptor => Ok(unsafe { File::from_raw_fd(descriptor) }),
    }
}

/// Asks for an event when the file is first opened, and returns the watch descriptor.
#[allow(unsafe_code)]
fn add_watch(events: &File, path: &Path) -> io::Result<i32> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mask = libc::IN_OPEN | libc::IN_ONESHOT;
    // SAFETY: the path ends with a zero, and is valid during the call.
    match unsafe { libc::inotify_add_watch(events.as_raw_fd(), path.as_ptr(), mask) } {
        ..0 => Err(io::Error::last_os_error()),
        watch => Ok(watch),
    }
}
