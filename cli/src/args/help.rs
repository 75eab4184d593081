//! Parses the arguments, and keeps the general options out of the help of single commands.

use std::ffi::OsString;

use clap::{Arg, Command, CommandFactory, FromArgMatches};

use super::Cli;
use super::groups::{MAIN, TRIAL, with_groups};
use super::rival_commands::with_suggestions;

const GENERAL_OPTIONS: &str =
    "For general options, such as --data, --coordinator and -o json, see bonfire --help";

/// Parses the arguments of this process.
///
/// # Errors
/// They are invalid, or ask for the help or the version.
pub fn parse() -> Result<Cli, clap::Error> {
    let matches = command()
        .try_get_matches()
        .map_err(|error| with_suggestions(error, &Cli::command(), std::env::args_os()))?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    let source = matches.value_source("coordinator");
    cli.global.is_from_environment = source == Some(clap::parser::ValueSource::EnvVariable);
    cli.global.only_reads = super::reading::only_reads(&cli.command);
    cli.global.mlflow = match &cli.command {
        super::Command::Run(args) => args.mlflow.clone(),
        super::Command::Sweep(super::SweepCommand::Send(args)) => args.mlflow.clone(),
        _ => None,
    };
    Ok(cli)
}

/// Whether the arguments have `-o jsonl`. For those that clap refuses: it stops at the first
/// mistake, and returns nothing.
pub fn asks_for_json_lines(arguments: impl Iterator<Item = OsString>) -> bool {
    let options: Vec<OsString> = arguments.take_while(|word| word != "--").collect();
    let is_joined = |word: &OsString| {
        ["-ojsonl", "-o=jsonl", "--output=jsonl"]
            .iter()
            .any(|form| word == form)
    };
    let is_pair =
        |pair: &[OsString]| (pair[0] == "-o" || pair[0] == "--output") && pair[1] == "jsonl";
    options.iter().any(is_joined) || options.windows(2).any(is_pair)
}

/// Each command has hidden copies of the general options, which clap uses instead of the visible
/// ones.
fn command() -> Command {
    let command = with_groups(Cli::command(), MAIN)
        .mut_subcommand("trial", |trial| with_groups(trial, TRIAL));
    let general = command.get_arguments().filter(|arg| arg.is_global_set());
    let hidden: Vec<Arg> = general.map(|arg| arg.clone().hide(true)).collect();
    command.mut_subcommands(|inner| with_pointer(inner).args(&hidden))
}

fn with_pointer(command: Command) -> Command {
    let examples = command.get_after_help().map(ToString::to_string);
    let text = format!("{}\n\n{GENERAL_OPTIONS}", examples.unwrap_or_default());
    command.after_help(text).mut_subcommands(with_pointer)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn json_lines_are_noticed_among_wrong_arguments() {
        let asks = |line: &str| asks_for_json_lines(line.split(' ').map(OsString::from));
        for form in [
            "-o jsonl",
            "-ojsonl",
            "-o=jsonl",
            "--output jsonl",
            "--output=jsonl",
        ] {
            let line = format!("bonfire sweep list {form}");
            assert!(command().try_get_matches_from(line.split(' ')).is_ok());
            assert!(asks(&format!("bonfire run --wrong {form}")), "{form}");
            assert!(!asks(&format!("bonfire run -- {form}")), "{form}");
        }
        assert!(!asks("bonfire run jsonl -o json"));
    }

    #[test]
    fn general_options_work_everywhere_and_are_shown_once() {
        command().debug_assert();
        let matches = |line: &str| command().try_get_matches_from(line.split(' '));
        for line in [
            "bonfire --data d -o json trial artifact list a/1",
            "bonfire trial --data d artifact -o json list a/1",
            "bonfire trial artifact list a/1 --data d -o json",
        ] {
            let global = Cli::from_arg_matches(&matches(line).unwrap())
                .unwrap()
                .global;
            assert_eq!(global.data_dir().to_str(), Some("d"), "{line}");
            assert_eq!(global.output, crate::args::OutputForm::Json, "{line}");
        }
        let help = |line: &str| matches(line).unwrap_err().to_string();
        assert!(help("bonfire --help").contains("--quiet"));
        for line in ["bonfire init --help", "bonfire trial artifact list --help"] {
            let help = help(line);
            assert!(
                !help.contains("--quiet") && help.contains(GENERAL_OPTIONS),
                "{help}"
            );
        }
    }
}
