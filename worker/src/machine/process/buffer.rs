//! Finds out whether a program may keep its lines in a buffer. C's stdio, Perl and Ruby do that if their output is a pipe.

use std::collections::BTreeMap;
use std::fs;

use super::details::{Stat, is_python, name_of, open_files, stat};
use super::relay::{PROMPT, SHELLS};

/// A younger process has not delayed anything by much. Linux has 100 ticks in a second.
const AGE_TICKS_MIN: u64 = 25;
/// While `bonfire_observe.py` watches the output, it keeps its own file open: twice if the output has a buffer that it cannot reach.
const MARK: &str = "bonfire_observe.py";

pub enum Buffer {
    /// A process of this name may have one.
    Possible(String),
    /// Python runs without `bonfire_observe.py`. It is unbuffered, unless the script has changed that.
    Unobserved,
}

/// The process that trains is taken to be the one with the most processor time since the last look. Of equals, it is the youngest.
#[derive(Default)]
pub struct Trainer {
    pid: Option<u32>,
    /// The processor time of each process at the last look.
    cpu: BTreeMap<u32, u64>,
}

impl Trainer {
    /// `None` if it writes each line at once, or has ended.
    pub fn find_buffer(&mut self, processes: &[u32]) -> Option<Buffer> {
        let found = candidates(processes)?;
        let cpu = found.iter().map(|(pid, stat)| (*pid, stat.cpu)).collect();
        let before = std::mem::replace(&mut self.cpu, cpu);
        // Its launcher may still be there, and must not take its place.
        if (self.pid.take()).is_some_and(|pid| !self.cpu.contains_key(&pid)) {
            return None;
        }
        let (pid, _) = found.into_iter().max_by_key(|(pid, stat)| {
            let before = before.get(pid).copied().unwrap_or(0);
            (stat.cpu.saturating_sub(before), stat.start)
        })?;
        self.pid = Some(pid);
        let marks = open_files(pid).filter(|(_, file)| file.ends_with(MARK));
        let buffer = match (is_python(pid), marks.count()) {
            (true, 0) => Buffer::Unobserved,
            (true, 1) => return None,
            _ => Buffer::Possible(name_of(pid)?),
        };
        // A process that ends meanwhile shows no files.
        file_name(pid).and(Some(buffer))
    }
}

fn file_name(pid: u32) -> Option<String> {
    let file = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    Some(file.file_name()?.to_string_lossy().into_owned())
}

/// The processes that may train: all but shells, their helpers, and those that have just begun.
fn candidates(processes: &[u32]) -> Option<Vec<(u32, Stat)>> {
    // A start is given in ticks since the boot. `/proc/uptime` may count from the start of a container, so a new thread tells the time.
    let thread = std::thread::Builder::new().spawn(|| stat("thread-self"));
    let now = thread.ok()?.join().ok()??.start;
    let is_helper =
        |name: &str| name == "sleep" || SHELLS.contains(&name) || PROMPT.contains(&name);
    let candidates = processes.iter().filter_map(|pid| {
        // Both names are needed: a script's process is named after the script, and busybox is one file for all its tools.
        let (stat, name, file) = (stat(pid)?, name_of(*pid)?, file_name(*pid)?);
        let counts = !is_helper(&name) && !is_helper(&file) && stat.start + AGE_TICKS_MIN <= now;
        counts.then_some((*pid, stat))
    });
    Some(candidates.collect())
}
