//! Serves a model with a user's program, which reads and writes JSON lines.

mod inputs;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use bonfire_client::{Error, Reporter};
use bonfire_data::ModelColumns;
use bonfire_domain::dataset::{Encoding, InputShape, OutputShape};
use bonfire_domain::json::replace_non_finite;
use bonfire_launch::container::runtime::Runtime;
use bonfire_launch::python::install_module;
use bonfire_launch::secrets::secrets_of;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::model::{TrainedModel, width};
use bonfire_launch::files::only_entry;

/// Time for the program to describe its model. Large models take a while to load.
const START_TIMEOUT: Duration = Duration::from_secs(600);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The first line that the program prints.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Description {
    /// `number` or `text`, by name.
    columns: Map<String, Value>,
    /// If it is missing, the model predicts a number.
    #[serde(default)]
    classes: Vec<String>,
}

pub struct Program {
    command: Vec<String>,
    environment: BTreeMap<String, String>,
    /// Makes the command, if it was trained in an image.
    container: Option<Box<dyn Fn() -> Command + Send>>,
    /// Texts that errors must not show.
    secrets: Vec<String>,
    running: Option<Running>,
    folder: TempDir,
    /// Keeps the file of an uploaded image for restarts.
    _image: Option<Arc<TempDir>>,
    pub columns: ModelColumns,
    reporter: Reporter,
}

struct Running {
    child: Child,
    input: ChildStdin,
    lines: Receiver<String>,
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may already have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn failed(what: &str) -> impl Fn(io::Error) -> Error {
    move |error| Error::failed(format!("cannot {what}: {error}"))
}

impl Program {
    /// Unpacks the files, gets the image or runs `setup`, and starts the program.
    ///
    /// # Errors
    /// Why one of these steps fails.
    pub fn start(trained: &TrainedModel, reporter: Reporter) -> Result<Program, Error> {
        let command = trained.serve_command()?;
        let name = trained.label();
        let model = &trained.description;
        inputs::check_secrets(&name, model, reporter)?;
        let mut folder = tempfile::Builder::new();
        let folder = folder
            .permissions(fs::Permissions::from_mode(0o700))
            .tempdir();
        let folder = folder.map_err(failed("create a temporary folder"))?;
        let saved = unpack(trained, folder.path()).map_err(failed("unpack the model"))?;
        let [work, home, params] =
            ["files", "home", "params.json"].map(|name| folder.path().join(name));

        install_module(&home).map_err(failed("write the Python module"))?;
        let mut environment =
            inputs::provide(model, &saved, &params).map_err(failed("write the parameters"))?;
        let secrets = inputs::secrets(model);
        let mut container = None;

        if let Some(program) = inputs::in_image(model, &command, &environment, &secrets) {
            let image = trained.image_path();
            let folders = [folder.path(), &work, &home];
            let uses_gpu = model.spec["resources"]["gpu"]
                .as_f64()
                .is_some_and(|gpu| gpu > 0.0);
            let made = Runtime::for_serving(&program, image.as_deref(), folders, uses_gpu);
            container = Some(made.map_err(|text| Error::failed(text).context(&name))?);
        } else {
            let module = home.join("python").display().to_string();
            let paths = environment.entry("PYTHONPATH".to_owned());
            paths
                .and_modify(|paths| *paths = format!("{paths}:{module}"))
                .or_insert(module);
            if let Some(setup) = model.spec["setup"].as_str() {
                let path = set_up(setup, folder.path(), &environment)?;
                environment.insert("PATH".to_owned(), path);
            }
        }

        let mut program = Program {
            command,
            environment,
            container,
            secrets: secrets_of(&secrets),
            running: None,
            folder,
            _image: trained.image.clone(),
            columns: columns(&Description::default()),
            reporter,
        };

        let description = program.launch().map_err(|text| {
            let text = inputs::hide(text, &program.secrets);
            Error::failed(format!("the program of {} {text}", trained.name))
        })?;
        program.columns = columns(&description);
        Ok(program)
    }

    /// Starts the program and reads its description.
    ///
    /// # Errors
    /// What the program did wrong, without a subject: callers put "the program" in front.
    fn launch(&mut self) -> Result<Description, String> {
        let (first, arguments) = self.command.split_first().ok_or("has no name")?;
        let mut command = match &self.container {
            Some(container) => container(),
            None => {
                let mut command = Command::new(first);
                command.args(arguments).envs(&self.environment);
                command
            }
        };

        command
            .current_dir(self.folder.path().join("files"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command
            .spawn()
            .map_err(|e| format!("cannot be started ({first}): {e}"))?;
        let input = child.stdin.take();
        let output = child.stdout.take();
        let (send, lines) = channel();

        if let Some(output) = output {
            std::thread::spawn(move || {
                let read = BufReader::new(output).lines().map_while(Result::ok);
                // This thread also ends after a restart of the program, because nobody receives
                // these lines any more.
                read.take_while(|line| send.send(line.clone()).is_ok())
                    .for_each(drop);
            });
        }

        let running = Running {
            child,
            input: input.ok_or("has no input")?,
            lines,
        };
        let first = next_object(&running.lines, START_TIMEOUT, self.reporter)?;
        let description = serde_json::from_str(&first).map_err(|e| {
            format!("printed {first:?} first, which does not describe a model: {e}")
        })?;
        self.running = Some(running);
        Ok(description)
    }

    /// Whether the program waits for the next rows. Otherwise they start it again.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Predicts rows: one number each, or one for each class.
    ///
    /// # Errors
    /// The error of the program, or that it has ended. It is restarted for the next rows.
    pub fn predict(&mut self, rows: &[Map<String, Value>]) -> Result<Vec<f64>, String> {
        // Clients that may only ask for predictions get this error.
        self.ask(rows)
            .map_err(|text| inputs::hide(text, &self.secrets))
    }

    fn ask(&mut self, rows: &[Map<String, Value>]) -> Result<Vec<f64>, String> {
        if self.running.is_none() {
            self.launch()
                .map_err(|text| format!("the program {text}"))?;
        }
        let response = self.request(rows);
        if response.is_err() {
            self.running = None;
        }
        let document: Value = response?;
        if let Some(error) = document["error"].as_str() {
            return Err(error.to_owned());
        }
        let width = width(&self.columns.output);
        let numbers = flatten(&document["answers"]);
        if numbers.len() == rows.len() * width {
            Ok(numbers)
        } else {
            Err(format!(
                "the program returned {} numbers for {} rows; each row needs {width}",
                numbers.len(),
                rows.len()
            ))
        }
    }

    fn request(&mut self, rows: &[Map<String, Value>]) -> Result<Value, String> {
        let running = self.running.as_mut().ok_or("the program has ended")?;
        let mut line = json!({ "rows": rows }).to_string();
        line.push('\n');
        let written = running.input.write_all(line.as_bytes());
        written
            .and_then(|()| running.input.flush())
            .map_err(|e| format!("the program has ended: {e}"))?;
        let line = next_object(&running.lines, RESPONSE_TIMEOUT, self.reporter)
            .map_err(|text| format!("the program {text}"))?;
        // Python writes NaN, which is not valid JSON.
        let valid = replace_non_finite(line.as_bytes(), |_| "null".to_owned());
        serde_json::from_slice(&valid).map_err(|e| format!("the program answered {line:?}: {e}"))
    }
}

/// The next line with a JSON object. Other lines are passed on. Errors have no subject, as those of
/// [`Program::launch`].
fn next_object(
    lines: &Receiver<String>,
    timeout: Duration,
    reporter: Reporter,
) -> Result<String, String> {
    loop {
        let line = lines.recv_timeout(timeout).map_err(|error| match error {
            RecvTimeoutError::Timeout => format!("printed nothing for {} s", timeout.as_secs()),
            RecvTimeoutError::Disconnected => {
                "has ended; the output of bonfire serve may say why".to_owned()
            }
        })?;
        if line.starts_with('{') {
            return Ok(line);
        }
        reporter.relay(&line);
    }
}

fn flatten(answers: &Value) -> Vec<f64> {
    match answers {
        Value::Array(parts) => parts.iter().flat_map(flatten).collect(),
        number => number.as_f64().into_iter().collect(),
    }
}

fn columns(description: &Description) -> ModelColumns {
    let encoding = |(name, kind): (&String, &Value)| match kind.as_str() {
        Some("text") => Encoding::OneHot {
            column: name.clone(),
            values: Vec::new(),
        },
        _ => Encoding::Standardise {
            column: name.clone(),
            mean: 0.0,
            std: 1.0,
            fill: Some(0.0),
        },
    };
    let encodings: Vec<Encoding> = description.columns.iter().map(encoding).collect();
    let output = if description.classes.is_empty() {
        OutputShape::Value {
            mean: 0.0,
            std: 1.0,
        }
    } else {
        OutputShape::Classes {
            names: description.classes.clone(),
            counts: Vec::new(),
        }
    };
    let width = u32::try_from(encodings.len()).unwrap_or(u32::MAX);
    ModelColumns::new(encodings, InputShape::Features(width), output, None)
}

/// Unpacks the program into `folder/files`, and what it has saved into `folder/saved`. Returns the
/// path of what it has saved.
fn unpack(trained: &TrainedModel, folder: &Path) -> io::Result<PathBuf> {
    let files = folder.join("files");
    fs::create_dir_all(&files)?;
    if let Some(archive) = &trained.files {
        tar::Archive::new(zstd::Decoder::new(&archive[..])?).unpack(&files)?;
    }
    let saved = folder.join("saved");
    tar::Archive::new(&trained.weights[..]).unpack(&saved)?;
    only_entry(&saved)
}

/// Runs `setup` in a virtual environment of Python. Returns a `PATH` that contains the installed
/// programs.
fn set_up(
    setup: &str,
    folder: &Path,
    environment: &BTreeMap<String, String>,
) -> Result<String, Error> {
    let path = std::env::var("PATH").unwrap_or_default();
    let venv = folder.join("venv");
    let path = format!("{}:{path}", venv.join("bin").display());
    let run = |command: &mut Command| {
        let status = command
            .envs(environment)
            .env("PATH", &path)
            .current_dir(folder.join("files"))
            .stdout(Stdio::from(io::stderr()))
            .status();
        status.is_ok_and(|status| status.success())
    };
    // If this fails, there is no Python, and `setup` does not need the environment.
    run(Command::new("python3")
        .args(["-m", "venv", "--system-site-packages"])
        .arg(&venv));
    if run(Command::new("sh").args(["-c", setup])) {
        Ok(path)
    } else {
        Err(Error::failed(format!(
            "setup failed, see its output above: {setup}"
        )))
    }
}

#[cfg(test)]
impl Program {
    /// A program that is a shell script and predicts a number.
    pub fn of_script(script: &str) -> Program {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("files")).unwrap();
        Program {
            command: ["sh", "-c", script].map(str::to_owned).into(),
            environment: BTreeMap::new(),
            container: None,
            secrets: Vec::new(),
            _image: None,
            folder,
            running: None,
            columns: columns(&Description::default()),
            reporter: Reporter::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_predicts_nan_is_not_restarted() {
        let script =
            "echo '{\"columns\": {}}'; while read -r line; do echo '{\"answers\": [NaN]}'; done";
        let mut program = Program::of_script(script);
        assert!(program.predict(&[Map::new()]).is_err());
        assert!(program.is_running());
    }
}
