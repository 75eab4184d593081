//! Flags of the commands that connect to a running program.

use clap::Args;

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct ConsoleArgs {
    /// Pass standard input on to the command. Its output is shown, and not logged
    #[arg(short, long)]
    pub interactive: bool,
    /// Give the command a terminal, for a shell or a debugger; includes -i
    #[arg(short, long)]
    pub tty: bool,
}

impl ConsoleArgs {
    pub fn has_input(self) -> bool {
        self.interactive || self.tty
    }
}

#[derive(Debug, Args)]
pub struct Exec {
    /// A running trial of yours, such as train-k2f/0 or last/0
    pub trial: String,
    #[command(flatten)]
    pub console: ConsoleArgs,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub program: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Forward {
    /// A running trial of yours, such as train-k2f/0 or last/0
    pub trial: String,
    /// The port on which the trial listens, optionally after another one for this machine; 0
    /// selects a free local port
    #[arg(value_name = "[LOCAL:]PORT", value_parser = parse_ports)]
    pub ports: (u16, u16),
}

fn parse_ports(text: &str) -> Result<(u16, u16), String> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let ports = local
        .parse()
        .ok()
        .zip(remote.parse().ok().filter(|port| *port > 0));
    ports.ok_or_else(|| "write a port such as 8888, or two such as 9000:8888".to_owned())
}
