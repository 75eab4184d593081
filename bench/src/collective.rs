//! Measures how fast several processes add up gradients, compared with Gloo.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bonfire_collective::{Group, GroupError, Identity, Member};

use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::{measure, median};
use crate::row::Row;

/// Sizes of the arrays in bytes.
const SIZES: [usize; 5] = [4 << 10, 1 << 20, 4 << 20, 40 << 20, 100 << 20];
/// Measuring time per size in seconds.
const SECONDS: &str = "0.5";
/// How long a member waits for the others.
const PATIENCE: Duration = Duration::from_secs(60);

/// G1: how long an all-reduce over TCP takes with 2 and with 4 processes: milliseconds for each
/// size, until the slowest process has the sum.
///
/// Limited by copies between the processes and the kernel. On a machine with two cores, 4 processes
/// also share each core.
pub fn over_tcp(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    // Connections come from 127.0.0.1, so another address looks like another machine.
    all_reduce(settings, "G1", "127.0.0.2")
}

/// G2: the same through shared memory.
pub fn through_memory(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    all_reduce(settings, "G2", "127.0.0.1")
}

fn all_reduce(settings: &Settings, id: &str, host: &str) -> anyhow::Result<Vec<Row>> {
    let gloo = Script::of_peer("torch", "gloo_all_reduce.py");
    let mut rows = Vec::new();
    for members in [2, 4] {
        let row = |bytes: usize| {
            let size = match bytes >> 20 {
                0 => format!("{} KB", bytes >> 10),
                size => format!("{size} MB"),
            };
            let name = format!("{id} all-reduce of {size}, {members} processes");
            (name, "ms", "Gloo")
        };
        let ours = || reduce_times(members, host);
        let mut arguments = vec![members.to_string(), SECONDS.to_owned()];
        arguments.extend(SIZES.map(|bytes| bytes.to_string()));
        let theirs = |gloo: &&Script| gloo.run(&arguments);
        rows.extend(measure(
            settings,
            SIZES.map(row),
            ours,
            gloo.as_ref(),
            theirs,
        )?);
    }
    Ok(rows)
}

/// Milliseconds for each size. Starts `bonfire-reduce` for each member; the first one prints the
/// times.
fn reduce_times(members: usize, host: &str) -> anyhow::Result<[f64; SIZES.len()]> {
    let program = std::env::current_exe()?.with_file_name("bonfire-reduce");
    let start = |number: usize| {
        let mut command = Command::new(&program);
        command.args([&number.to_string(), SECONDS, host]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()
    };
    let started: Result<Vec<Child>, _> = (0..members).map(start).collect();
    let mut started = started.with_context(|| {
        format!(
            "cannot start {}: build it with `cargo build --release -p bonfire-bench --bins`, or run scripts/bench.sh",
            program.display()
        )
    })?;

    let mut outputs = Vec::new();
    let mut addresses = String::new();
    for child in &mut started {
        let stdout = child.stdout.take();
        let mut output = BufReader::new(stdout.context("bonfire-reduce has no standard output")?);
        output.read_line(&mut addresses)?;
        outputs.push(output);
    }

    for child in &mut started {
        let mut stdin = child
            .stdin
            .take()
            .context("bonfire-reduce has no standard input")?;
        stdin.write_all(addresses.as_bytes())?;
    }

    let mut text = String::new();
    outputs[0].read_to_string(&mut text)?;
    for child in &mut started {
        ensure!(child.wait()?.success(), "bonfire-reduce failed");
    }

    let times: Vec<f64> = text.lines().map(str::parse).collect::<Result<_, _>>()?;
    let times = <[f64; SIZES.len()]>::try_from(times).ok();
    times.with_context(|| format!("bonfire-reduce printed {text:?}"))
}

/// A process of the measurement: `bonfire-reduce NUMBER SECONDS HOST`. It prints its address and
/// reads those of all members. The first one prints the times.
///
/// # Errors
/// Wrong arguments, a broken group, or a wrong sum.
pub fn all_reduce_member() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [number, seconds, host] = &arguments[..] else {
        anyhow::bail!("usage: bonfire-reduce NUMBER SECONDS HOST");
    };

    let number: usize = number.parse()?;
    let seconds: f64 = seconds.parse()?;
    let listener = TcpListener::bind((host.as_str(), 0))?;
    let identity = Identity::new(false)?;
    let own = Member {
        address: listener.local_addr()?.to_string(),
        key: identity.key().to_owned(),
    };
    writeln!(std::io::stdout(), "{own}")?;
    let lines: Vec<String> = std::io::stdin().lines().collect::<Result<_, _>>()?;
    let member = |line: &String| {
        Member::parse(line).with_context(|| {
            format!("standard input must have an address and a key on each line, found {line:?}")
        })
    };
    let members: Vec<Member> = lines.iter().map(member).collect::<anyhow::Result<_>>()?;

    let is_over = Box::new(|| false);
    let group = Group::connect(number, &members, &identity, &listener, PATIENCE, is_over)?;
    let mut timer = Timer { group, tag: 0 };
    for bytes in SIZES {
        let time = timer.median_ms(bytes, seconds)?;
        if number == 0 {
            writeln!(std::io::stdout(), "{time}")?;
        }
    }

    Ok(())
}

struct Timer {
    group: Group,
    /// Each exchange of the group needs a new tag.
    tag: u64,
}

impl Timer {
    fn next_tag(&mut self) -> u64 {
        self.tag += 1;
        self.tag
    }

    /// The median time of the slowest member in milliseconds.
    fn median_ms(&mut self, bytes: usize, seconds: f64) -> anyhow::Result<f64> {
        let mut values = vec![0.5; bytes / size_of::<f32>()];
        for _ in 0..3 {
            self.all_reduce_seconds(&mut values)?;
        }
        let rounds = (seconds / self.all_reduce_seconds(&mut values)?).clamp(5.0, 2_000.0);
        let rounds = self.gather(&[rounds])?[0][0] as usize;
        let times: Result<Vec<f64>, _> = (0..rounds)
            .map(|_| self.all_reduce_seconds(&mut values))
            .collect();
        let all = self.gather(&times?)?;
        let slowest: Vec<f64> = (0..rounds)
            .map(|i| all.iter().map(|times| times[i]).fold(0.0, f64::max))
            .collect();

        let own = self.group.rank();
        let size = self.group.size();
        values.fill(own as f32 + 1.0);
        let tag = self.next_tag();
        self.group.all_reduce(tag, &mut values)?;
        let expected = (size * (size + 1) / 2) as f32;
        if let Some(found) = values.iter().find(|value| **value != expected) {
            anyhow::bail!("the sum is wrong: {found} instead of {expected}");
        }
        Ok(median(&slowest) * 1e3)
    }

    fn gather(&mut self, own: &[f64]) -> Result<Vec<Vec<f64>>, GroupError> {
        let tag = self.next_tag();
        self.group.all_gather(tag, own)
    }

    fn all_reduce_seconds(&mut self, values: &mut [f32]) -> Result<f64, GroupError> {
        values.fill(0.5);
        let tag = self.next_tag();
        self.group.barrier(tag)?;
        let tag = self.next_tag();
        let began = Instant::now();
        self.group.all_reduce(tag, values)?;
        Ok(began.elapsed().as_secs_f64())
    }
}
