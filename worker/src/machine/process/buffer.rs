//! Finds out whether a program may keep its lines in a buffer. C's stdio, Perl and Ruby do that if their output is a pipe.

use std::fs;

use super::details::{is_python, name_of, open_files, stat, words_of};
use super::relay::{PROMPT, SHELLS};

/// A younger process has not delayed anything by much. Linux has 100 ticks in a second.
const AGE_TICKS_MIN: u64 = 25;
/// While `observe.py` watches the output, it keeps its own file open: twice if the output has a buffer that it cannot reach.
const MARK: &str = "bonfire_observe.py";

pub enum Buffer {
    /// A process of this name may have one.
    Possible(String),
    /// Python runs without `observe.py`. It is unbuffered, unless the script has changed that.
    Unobserved,
}

/// The process that trains is taken to be the one with the most processor time.
#[derive(Default)]
pub struct Trainer {
    /// Its time so far. Once it has ended, its launcher must not take its place.
    cpu: u64,
}

impl Trainer {
    /// `None` if it writes each line at once, or has ended.
    pub fn find_buffer(&mut self, processes: &[u32]) -> Option<Buffer> {
        let (cpu, pid) = busiest(processes).filter(|(cpu, _)| *cpu >= self.cpu)?;
        self.cpu = cpu;
        // A process that ends meanwhile shows neither files nor variables.
        buffer_of(pid).filter(|_| file_name(pid).is_some())
    }
}

fn buffer_of(pid: u32) -> Option<Buffer> {
    let possible = Buffer::Possible(name_of(pid)?);
    if is_python(pid) {
        let marks = open_files(pid).filter(|(_, file)| file.ends_with(MARK));
        return match marks.count() {
            0 => Some(Buffer::Unobserved),
            1 => None,
            _ => Some(possible),
        };
    }
    let is_of_stdbuf = |it: &String| it == "_STDBUF_O=L" || it == "_STDBUF_O=0";
    let has_stdbuf = words_of(pid, "environ").iter().any(is_of_stdbuf);
    // Perl and Ruby do not use stdio, so stdbuf has no effect on them.
    let file = file_name(pid)?;
    (!has_stdbuf || file.starts_with("perl") || file.starts_with("ruby")).then_some(possible)
}

fn file_name(pid: u32) -> Option<String> {
    let file = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    Some(file.file_name()?.to_string_lossy().into_owned())
}

/// The most processor time, and the process that has it. Shells and their helpers do not count.
fn busiest(processes: &[u32]) -> Option<(u64, u32)> {
    // A start is given in ticks since the boot. `/proc/uptime` may count from the start of a container, so a new thread tells the time.
    let thread = std::thread::Builder::new().spawn(|| stat("thread-self"));
    let now = thread.ok()?.join().ok()??.start;
    let is_helper =
        |name: &str| name == "sleep" || SHELLS.contains(&name) || PROMPT.contains(&name);
    let candidates = processes.iter().filter_map(|pid| {
        // Both names are needed: a script's process is named after the script, and busybox is one file for all its tools.
        let (stat, name, file) = (stat(pid)?, name_of(*pid)?, file_name(*pid)?);
        let counts = !is_helper(&name) && !is_helper(&file) && stat.start + AGE_TICKS_MIN <= now;
        counts.then_some((stat.cpu, stat.start, *pid))
    });
    candidates.max().map(|(cpu, _, pid)| (cpu, pid))
}
