//! Runs the command of a source: the client of an engine such as Spark or Trino, which prints rows
//! or writes files.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use bonfire_client::{Error, Reporter, cannot_write, text};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use super::DatasetSource;
use crate::remote::{FetchOptions, Fetched};

/// The part of a program's messages that is shown if it fails.
const LAST_LINES: usize = 20;
const LAST_BYTES: u64 = 64 << 10;
const LINE_WIDTH: usize = 300;
/// Time between two notes about a program that prints no rows.
const NOTE_EVERY: Duration = Duration::from_secs(10);
/// Ends the process or group `$1` when the standard input is closed: with SIGTERM, so that it can
/// cancel its query, and later with SIGKILL.
const WATCHDOG: &str = r#"read -r _; kill -s TERM -- "$1"
for _ in 1 2 3 4 5; do sleep 1; kill -s 0 -- "$1" || exit; done; kill -s KILL -- "$1""#;

impl DatasetSource {
    /// Where the command runs: in the folder of its YAML file if this machine has it, and otherwise
    /// in the current one.
    pub(crate) fn working_folder(&self) -> PathBuf {
        let folder = self.folder.clone().filter(|folder| folder.is_dir());
        folder.unwrap_or_else(|| std::env::current_dir().unwrap_or_else(|_| ".".into()))
    }
}

/// Runs the command, and returns its output, or the files at `url` if the source has one.
///
/// - `scratch`: a folder for temporary files.
///
/// # Errors
/// It fails, or gives no rows.
pub async fn fetch(
    name: &str,
    source: &DatasetSource,
    scratch: &Path,
    options: &FetchOptions,
) -> Result<Fetched, Error> {
    let output = scratch.join("output");
    let log = scratch.join("messages");
    let program = Program {
        words: &source.remote.command,
        folder: source.working_folder(),
        output: source.remote.url.is_empty().then_some(output.as_path()),
        log: &log,
        reporter: options.reporter,
    };
    let status = program.run().await?;
    if !status.success() {
        let text = format!("{name}: {} has failed ({status})", program.name());
        return Err(program.failure(Error::failed(text).hint("nothing was added")));
    }

    if program.output.is_none() {
        return source.remote.fetch(scratch, options).await;
    }

    let mut start = Vec::new();
    let read = File::open(&output).and_then(|file| file.take(1_024).read_to_end(&mut start));
    read.map_err(cannot_write(&output))?;
    if start.trim_ascii().is_empty() {
        let text = format!("{name}: {} has printed no rows", program.name());
        let hint = "if it writes files, set source.url to their folder or bucket";
        return Err(program.failure(Error::invalid(text).hint(hint)));
    }

    let is_arrow = bonfire_data::is_arrow(&start);
    let path = output.with_extension(extension(&start));
    if is_arrow {
        let from = output.clone();
        let to = path.clone();
        let task = tokio::task::spawn_blocking(move || bonfire_data::arrow_to_parquet(&from, &to));
        let converted = task.await.map_err(|e| Error::failed(e.to_string()))?;
        converted.map_err(|error| {
            let mut failure = Error::from(error);
            let shown = source.remote.display_name();
            failure.text = failure.text.replacen(&*output.to_string_lossy(), &shown, 1);
            failure
        })?;
        std::fs::remove_file(&output).map_err(cannot_write(&output))?;
    } else {
        std::fs::rename(&output, &path).map_err(cannot_write(&path))?;
    }

    Ok(Fetched {
        path,
        is_all: true,
        ..Fetched::default()
    })
}

/// The extension of the file from which an output with these first bytes is imported.
fn extension(start: &[u8]) -> &'static str {
    // In Parquet, the header of a page follows. In CSV, this may be the name of a column.
    if start.starts_with(b"PAR1\x15") || bonfire_data::is_arrow(start) {
        return "parquet";
    }
    let text = start.strip_prefix(b"\xef\xbb\xbf").unwrap_or(start);
    let mut characters = text.iter().filter(|byte| !byte.is_ascii_whitespace());
    match (characters.next(), characters.next()) {
        (Some(b'{'), _) => "jsonl",
        (Some(b'['), Some(b'{' | b']')) => "json",
        _ => "csv",
    }
}

/// A command, and the files for what it prints.
struct Program<'a> {
    /// The program and its arguments. Not empty.
    words: &'a [String],
    folder: PathBuf,
    /// For the standard output if it has the rows. Otherwise that goes to `log`, too.
    output: Option<&'a Path>,
    log: &'a Path,
    reporter: Reporter,
}

impl Program<'_> {
    fn name(&self) -> String {
        text::visible(&self.words[0])
    }

    /// Runs it to its end. If this future is dropped or this process is killed, the program is
    /// ended.
    async fn run(&self) -> Result<ExitStatus, Error> {
        self.reporter.note(&format!("running {}", self.name()));
        // In the group of a terminal, the program can ask for a password, and Ctrl-C reaches all
        // its processes.
        let has_own_group = File::open("/dev/tty").is_err();
        let mut child = self.spawn(has_own_group)?;
        let watchdog = start_watchdog(&child, has_own_group);
        let began = Instant::now();
        let name = self.name();
        let finished = async {
            if let Some(path) = self.output {
                let saved = save_output(&mut child, path, &name, self.reporter).await;
                saved.map_err(cannot_write(path))?;
            }
            let status = child.wait().await;
            status.map_err(|e| Error::failed(format!("cannot wait for {name}: {e}")))
        };
        let mut finished = std::pin::pin!(finished);
        let status = loop {
            match tokio::time::timeout(NOTE_EVERY, &mut finished).await {
                Ok(status) => break status?,
                Err(_) => self.note_progress(began.elapsed()),
            }
        };
        if let Ok(mut watchdog) = watchdog {
            // Fails only if it has already ended.
            let _ = watchdog.kill().await;
        }
        Ok(status)
    }

    fn spawn(&self, has_own_group: bool) -> Result<Child, Error> {
        let log = File::create(self.log).map_err(cannot_write(self.log))?;
        let stdout = match self.output {
            Some(_) => Stdio::piped(),
            None => log.try_clone().map_err(cannot_write(self.log))?.into(),
        };
        let mut command = if self.words[0].contains('/') {
            Command::new(self.folder.join(&self.words[0]))
        } else {
            Command::new(&self.words[0])
        };
        command.args(&self.words[1..]).current_dir(&self.folder);
        command.stdin(Stdio::null()).stdout(stdout).stderr(log);
        if has_own_group {
            command.process_group(0);
        }
        command.spawn().map_err(|error| {
            let hint = match error.kind() {
                io::ErrorKind::NotFound if self.words[0].contains(' ') => {
                    "write each argument as an item of its own: command: [program, argument]"
                }
                io::ErrorKind::NotFound => "install it, or give its path, such as ./export.sh",
                _ => "make the file executable, or name its interpreter: command: [python, job.py]",
            };
            Error::invalid(format!("cannot run {}: {error}", self.name())).hint(hint)
        })
    }

    /// Shows the last message, unless rows are arriving.
    fn note_progress(&self, time: Duration) {
        let has_bytes = |path: &Path| path.metadata().is_ok_and(|file| file.len() > 0);
        if !self.output.is_some_and(has_bytes) {
            let last = last_lines(self.log)
                .pop()
                .map_or_else(String::new, |line| format!(": {line}"));
            let time = text::seconds(time.as_secs_f64());
            self.reporter
                .note(&format!("{} has run for {time}{last}", self.name()));
        }
    }

    /// Adds the last messages to an error. Some programs print them to the standard output.
    fn failure(&self, failure: Error) -> Error {
        let mut lines = last_lines(self.log);
        if lines.is_empty() {
            lines = self.output.map(last_lines).unwrap_or_default();
        }
        let lines = lines.iter().map(|line| format!("\n  | {line}"));
        Error {
            text: failure.text.clone() + &lines.collect::<String>(),
            ..failure
        }
    }
}

/// Starts a process that ends `child` once the result is dropped, or this process is gone.
fn start_watchdog(child: &Child, has_own_group: bool) -> io::Result<Child> {
    let id = child.id().ok_or(io::ErrorKind::NotFound)?;
    let target = format!("{}{id}", if has_own_group { "-" } else { "" });
    Command::new("/bin/sh")
        .args(["-c", WATCHDOG, "bonfire-watchdog", &target])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
}

/// Copies the standard output to a file. A program that wrote the file itself might ignore a full
/// disk.
async fn save_output(
    child: &mut Child,
    path: &Path,
    name: &str,
    reporter: Reporter,
) -> io::Result<()> {
    let mut stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut file = File::create(path)?;
    let mut transfer = reporter.transfer(&format!("running {name}"), "bytes");
    let mut buffer = vec![0; 1 << 16];
    let mut done = 0;
    loop {
        let count = stdout.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        file.write_all(&buffer[..count])?;
        done += count as u64;
        transfer.update(done, None);
    }
}

/// The last lines of a file, safe for a terminal. None if it cannot be read.
fn last_lines(path: &Path) -> Vec<String> {
    let mut end = Vec::new();
    let _ = File::open(path).and_then(|mut file| {
        let start = file.metadata()?.len().saturating_sub(LAST_BYTES);
        file.seek(SeekFrom::Start(start))?;
        file.take(LAST_BYTES).read_to_end(&mut end)
    });
    let end = String::from_utf8_lossy(&end);
    // The frames of a Java stack trace would push out its message.
    let is_shown = |line: &&str| !line.trim().is_empty() && !line.starts_with("\tat ");
    let mut lines: Vec<String> = end
        .rsplit(['\n', '\r'])
        .filter(is_shown)
        .take(LAST_LINES)
        .map(|line| text::log_line(&line.chars().take(LINE_WIDTH).collect::<String>()))
        .collect();
    lines.reverse();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_bytes_show_the_format() {
        for (start, expected) in [
            (&b"id,at\n1,2\n"[..], "csv"),
            (b"PAR1,PAR2\n", "csv"),
            (b"[id],[at]\n", "csv"),
            (b"\xef\xbb\xbf {\"id\": 1}\n", "jsonl"),
            (b"[\n  {\"id\": 1}]", "json"),
            (b"PAR1\x15\x04", "parquet"),
            (b"ARROW1\0\0", "parquet"),
        ] {
            assert_eq!(extension(start), expected, "{start:?}");
        }
    }

    #[test]
    fn last_lines_keep_the_message_above_a_stack_trace() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let noise = "INFO\n".repeat(50_000);
        let frames = "\tat a.B(B.java:1)\n".repeat(90);
        std::fs::write(&file, format!("{noise}no such\x07 table\n{frames}")).unwrap();
        let lines = last_lines(file.path());
        assert_eq!(lines.len(), LAST_LINES);
        assert_eq!(lines[LAST_LINES - 1], "no such table");
    }
}
