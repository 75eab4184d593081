//! A command that runs a program of a Cargo project. The program is built once in the project, and
//! neither in the copy nor in each trial.

use std::path::Path;
use std::process::{Command, Stdio};

use bonfire_client::{Error, Reporter};
use bonfire_domain::model::arguments::shell_line;

use super::page::{Page, quoted};

/// With this runner, `cargo run` builds the program, and prints its path and its arguments instead
/// of starting the program.
const PRINTING_RUNNER: &str = r#"target.'cfg(all())'.runner=['printf', '%s\0']"#;

pub(super) struct CargoProgram {
    /// The path of the binary, and its arguments.
    pub command: Vec<String>,
    build: Vec<String>,
    /// Whether `build` only follows from the path of the binary.
    is_guessed: bool,
}

impl CargoProgram {
    /// `None` if the command is neither `cargo run` nor a binary in the folder `target`.
    pub fn find(command: &[String], reporter: Reporter) -> Result<Option<CargoProgram>, Error> {
        let has_toolchain = command.get(1).is_some_and(|word| word.starts_with('+'));
        let verb = 1 + usize::from(has_toolchain);
        let is_run = command
            .get(verb)
            .is_some_and(|word| word == "run" || word == "r");
        if Path::new(&command[0]).ends_with("cargo") && is_run {
            reporter.note("building the program in this folder");
            return CargoProgram::build(command, verb).map(Some);
        }
        let build = build_of_path(&command[0]).filter(|_| Path::new("Cargo.toml").exists());
        Ok(build.map(|build| CargoProgram {
            command: command.to_vec(),
            build,
            is_guessed: true,
        }))
    }

    /// `verb`: the place of `run` in the command.
    fn build(words: &[String], verb: usize) -> Result<CargoProgram, Error> {
        let mut cargo = Command::new(&words[0]);
        cargo
            .args(&words[1..=verb])
            .args(["--config", PRINTING_RUNNER])
            .args(&words[verb + 1..]);
        let output = cargo
            .stderr(Stdio::inherit())
            .output()
            .map_err(|error| Error::invalid(format!("cannot run {}: {error}", words[0])))?;
        if !output.status.success() {
            let problem = format!("the build has failed ({})", output.status);
            return Err(Error::failed(problem).hint("make it run by hand first"));
        }

        let printed = String::from_utf8_lossy(&output.stdout);
        // A runner in the project's own configuration wins over ours.
        let printed = printed.strip_suffix('\0').ok_or_else(|| {
            Error::failed("Cargo has not named the binary")
                .hint("name the binary itself: bonfire init -- target/release/NAME")
        })?;
        let command: Vec<String> = printed.split('\0').map(str::to_owned).collect();

        // The program's arguments are the last words, with or without `--` before them.
        let mut build = words.to_vec();
        build[verb] = "build".to_owned();
        build.truncate(words.len().saturating_sub(command.len() - 1));
        build.pop_if(|word| word == "--");
        Ok(CargoProgram {
            command,
            build,
            is_guessed: false,
        })
    }

    pub fn describe(&self, page: &mut Page) {
        page.line("build:");
        page.line(format!("  command: {}", quoted(&shell_line(&self.build))));
        page.line(format!("  product: {}", quoted(&self.command[0])));
        if self.is_guessed {
            page.todo("build.command follows from the path of the binary: add the features with which you have built the binary");
        }
    }
}

fn build_of_path(binary: &str) -> Option<Vec<String>> {
    let parts: Vec<_> = binary.trim_start_matches("./").split('/').collect();
    let (profile, flag, name) = match parts[..] {
        ["target", profile, name] => (profile, "--bin", name),
        ["target", profile, "examples", name] => (profile, "--example", name),
        _ => return None,
    };
    let profile = if profile == "debug" { "dev" } else { profile };
    Some(
        ["cargo", "build", "--profile", profile, flag, name]
            .map(str::to_owned)
            .into(),
    )
}
