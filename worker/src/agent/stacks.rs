//! Collects the stacks of a program's Python processes while they keep running: with `py-spy`, or
//! else with Python's `faulthandler`.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bonfire_domain::messages::stacks::ProcessStack;
use bonfire_launch::secrets::redact;
use bonfire_runtime::machine::process::details::{is_python, open_files, words_of};
use bonfire_runtime::machine::process::tree;
use nix::sys::signal::Signal;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The name prefix of the file that `sitecustomize.py` opens for a process's stacks. The id of the
/// process follows.
const FILE_PREFIX: &str = "bonfire-stacks-";
/// Timeout for each of the two methods, `py-spy` and `faulthandler`.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The stacks are complete if nothing was added to them for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(50);
const PROCESSES_MAX: usize = 256;
const STACK_BYTES_MAX: u64 = 1 << 20;
const COMMAND_CHARS_MAX: usize = 120;
const NO_STACK: &str = "no stack: the process does not answer, or does not use the PYTHONPATH of the trial; install py-spy on the worker";

/// A thread, as `py-spy dump --json` describes it.
#[derive(Debug, Default, Deserialize)]
struct Thread {
    thread_name: Option<String>,
    /// The innermost call comes first.
    frames: Vec<Frame>,
}

#[derive(Debug, Deserialize)]
struct Frame {
    name: String,
    filename: String,
    line: i64,
}

/// Collects the stacks of the Python processes among `pids`. `work` is their working directory,
/// which differs between the members of an attempt.
pub async fn collect_stacks(
    pids: Vec<u32>,
    work: &Path,
    secrets: &[String],
    may_use_py_spy: bool,
) -> Vec<ProcessStack> {
    let mut tasks = JoinSet::new();
    let python_processes = pids
        .into_iter()
        .map(|pid| (pid, stack_file(pid)))
        .filter(|(pid, file)| file.is_some() || is_python(*pid))
        .take(PROCESSES_MAX);
    for (pid, file) in python_processes {
        tasks.spawn(async move { (pid, threads_of(pid, file, may_use_py_spy).await) });
    }

    let mut dumps = tasks.join_all().await;
    dumps.sort_by_key(|(pid, _)| *pid);
    dumps
        .into_iter()
        .map(|(pid, threads)| process_stack(pid, threads, work, secrets))
        .collect()
}

/// Describes a process and its threads, without the secrets.
fn process_stack(
    pid: u32,
    threads: Option<Vec<Thread>>,
    work: &Path,
    secrets: &[String],
) -> ProcessStack {
    let stack = threads.map_or_else(|| NO_STACK.to_owned(), |threads| text(&threads, work));
    let command = redact(&words_of(pid, "cmdline").join(" "), secrets);
    let environment = words_of(pid, "environ");
    let rank = environment
        .iter()
        .find_map(|variable| variable.strip_prefix("RANK="));

    ProcessStack {
        pid,
        rank: rank.and_then(|rank| rank.parse().ok()),
        command: command
            .replace('\n', " ")
            .chars()
            .take(COMMAND_CHARS_MAX)
            .collect(),
        stack: redact(&stack, secrets),
    }
}

/// The open file to which a process writes its stacks. The name must contain the process's own id,
/// because a forked process also has its ancestors' files open.
fn stack_file(pid: u32) -> Option<PathBuf> {
    let name = format!("/{FILE_PREFIX}{pid} (deleted)");
    open_files(pid)
        .find(|(_, target)| target.to_string_lossy().ends_with(&name))
        .map(|(link, _)| link)
}

async fn threads_of(pid: u32, file: Option<PathBuf>, may_use_py_spy: bool) -> Option<Vec<Thread>> {
    if may_use_py_spy && let Ok(Some(threads)) = timeout(TIMEOUT, dump_with_py_spy(pid)).await {
        return Some(threads);
    }

    // `py-spy` is not installed, or is not allowed to read other processes.
    timeout(TIMEOUT, dump_with_faulthandler(pid, &file?))
        .await
        .ok()?
}

async fn dump_with_py_spy(pid: u32) -> Option<Vec<Thread>> {
    let mut command = tokio::process::Command::new("py-spy");
    command.args(["dump", "--nonblocking", "--json", "--pid", &pid.to_string()]);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let mut threads: Vec<Thread> = serde_json::from_slice(&output.await.ok()?.stdout).ok()?;
    threads.reverse(); // both methods list the newest thread first
    if threads.is_empty() {
        None
    } else {
        Some(threads)
    }
}

async fn dump_with_faulthandler(pid: u32, file: &Path) -> Option<Vec<Thread>> {
    // Check the file before reading it: the process may have pointed its descriptor at a file that
    // only the worker is allowed to read.
    let handle = File::options()
        .read(true)
        .custom_flags(libc::O_PATH)
        .open(file)
        .ok()?;
    let owner = std::fs::metadata(format!("/proc/{pid}")).ok()?.uid();
    let metadata = handle.metadata().ok()?;
    if !metadata.is_file() || metadata.nlink() != 0 || metadata.uid() != owner {
        return None;
    }

    let mut file = File::open(format!("/proc/self/fd/{}", handle.as_raw_fd())).ok()?;
    file.seek(SeekFrom::End(0)).ok()?;
    tree::send(pid, Signal::SIGURG);

    let mut file = file.take(STACK_BYTES_MAX);
    let mut bytes = Vec::new();
    loop {
        tokio::time::sleep(QUIET_PERIOD).await;
        if file.read_to_end(&mut bytes).ok()? == 0 && bytes.ends_with(b"\n") {
            return Some(parse(&String::from_utf8_lossy(&bytes)));
        }
    }
}

/// Parses what `faulthandler` has written.
fn parse(dump: &str) -> Vec<Thread> {
    let thread = |text: &str| Thread {
        thread_name: None,
        frames: text.lines().filter_map(parse_frame).collect(),
    };
    dump.rsplit("\n\n").map(thread).collect()
}

fn parse_frame(line: &str) -> Option<Frame> {
    let (filename, rest) = line.strip_prefix("  File \"")?.rsplit_once("\", line ")?;
    let (line, name) = rest.split_once(" in ")?;
    Some(Frame {
        name: name.to_owned(),
        filename: filename.to_owned(),
        line: line.parse().unwrap_or(0),
    })
}

fn text(threads: &[Thread], work: &Path) -> String {
    let mut text = String::new();
    let threads = threads.iter().filter(|thread| !thread.frames.is_empty());
    for (number, thread) in (1..).zip(threads) {
        let name = thread.thread_name.clone();
        text += &format!("thread {}:\n", name.unwrap_or_else(|| format!("{number}")));
        for Frame {
            name,
            filename,
            line,
        } in &thread.frames
        {
            let file = Path::new(filename);
            let file = file.strip_prefix(work).unwrap_or(file).display();
            text += &format!("  {name} ({file}:{line})\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacks_have_neither_ids_nor_the_folder_of_the_attempt() {
        let dump = "\
Thread 0x00007f01 [reader] (most recent call first):
  File \"/usr/lib/python3/queue.py\", line 171 in get

Current thread 0x00007f02 (most recent call first):
  File \"/spool/1-0-1/src/a.py\", line 3 in wait
  File \"/spool/1-0-1/train.py\", line 9 in <module>
";
        let expected = "\
thread 1:
  wait (src/a.py:3)
  <module> (train.py:9)
thread 2:
  get (/usr/lib/python3/queue.py:171)
";
        assert_eq!(text(&parse(dump), Path::new("/spool/1-0-1")), expected);
    }
}
