//! What `/proc` says about one process.

use std::fmt::Display;
use std::fs;
use std::path::PathBuf;

use bonfire_launch::files::paths_in;

pub struct Stat {
    pub state: char,
    pub threads: u32,
    /// As from `waitpid`, once it is a zombie.
    pub status: i32,
}

/// Source: `proc_pid_stat(5)`.
pub fn stat(pid: impl Display) -> Option<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is a name in brackets, which may contain anything.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3);
    Some(Stat {
        state: field(3)?.chars().next()?,
        threads: field(20)?.parse().ok()?,
        status: field(52)?.parse().ok()?,
    })
}

/// `file`: `cmdline` or `environ`.
pub fn words_of(pid: u32, file: &str) -> Vec<String> {
    let bytes = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.split_terminator('\0').map(str::to_owned).collect()
}

pub fn is_python(pid: u32) -> bool {
    let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let name = program.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with("python")
}

/// The link in `/proc` to each open file, and its target.
pub fn open_files(pid: u32) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let links = paths_in(format!("/proc/{pid}/fd").as_ref());
    links.filter_map(|link| Some((link.clone(), fs::read_link(link).ok()?)))
}
