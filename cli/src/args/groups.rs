//! Lists commands by task. clap has only one heading for the commands of a help.

use clap::Command;

/// Each heading with the names of its commands.
pub(super) type Groups = [(&'static str, &'static str)];

pub(super) const MAIN: &Groups = &[
    ("Start here", "init run sweep trial compare open"),
    (
        "Run a fleet",
        "up coordinator worker top queue fleet token gc",
    ),
    (
        "Prepare specs and data",
        "validate schema sim dataset feature apply",
    ),
    (
        "Use a trained model",
        "checkpoint predict generate evaluate explain model",
    ),
    ("Serve a model", "serve deployment deploy rollout package"),
    ("Other commands", "import completions"),
];

pub(super) const TRIAL: &Groups = &[
    ("Start here", "list show logs why artifact"),
    ("Examine results", "metrics plot diff files audit export"),
    ("Stop, or train again", "stop resume repeat fork refit"),
    ("Enter a running trial", "exec forward stacks"),
    ("Train in your own program", "ask tell"),
];

pub(super) fn with_groups(command: Command, groups: &Groups) -> Command {
    let styles = command.get_styles();
    let heading = styles.get_header();
    let literal = styles.get_literal();
    let width = command
        .get_subcommands()
        .map(|inner| inner.get_name().len())
        .max()
        .unwrap_or(0);
    let mut list = String::new();
    for (title, names) in groups {
        list += &format!("{heading}{title}:{heading:#}\n");
        for name in names.split(' ') {
            let about = command
                .find_subcommand(name)
                .and_then(Command::get_about)
                .cloned()
                .unwrap_or_default();
            list += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
        list.push('\n');
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

#[test]
fn each_command_is_in_one_group() {
    let main = <super::Cli as clap::CommandFactory>::command();
    for (command, groups) in [
        (&main, MAIN),
        (main.find_subcommand("trial").unwrap(), TRIAL),
    ] {
        let mut listed: Vec<&str> = groups
            .iter()
            .flat_map(|(_, names)| names.split(' '))
            .collect();
        let mut all: Vec<&str> = command
            .get_subcommands()
            .filter(|inner| !inner.is_hide_set())
            .map(Command::get_name)
            .collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }
}
