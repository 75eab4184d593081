//! Measures how fast a served model answers, with `wrk` as the client.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};

use crate::baseline::{Script, install};
use crate::figure::Settings;
use crate::pairs::measure;
use crate::row::Row;
use crate::testbed::{bonfire, output};

/// The same model as in the script that measures FastAPI: images of 28x28 pixels, and two hidden
/// layers of 512.
const SPEC: &str = "kind: sweep
version: 1
name: served
data: { dataset: rows.jsonl, label: label, image: { column: image, shape: [1, 28, 28] } }
task: classification
model: { kind: mlp, hidden: [512, 512] }
train: { epochs: 1 }
";
const PIXELS: u32 = 784;
const SECONDS: &str = "4";

/// S1: requests of one row per second, over one connection and over 32, compared with FastAPI and
/// the same model in PyTorch in one process.
///
/// Limited by reading the model's weights from the processor's outer caches, and by `wrk`, which
/// runs on the same two cores.
pub fn requests_per_second(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let wrk = install("wrk")?;
    let folder = tempfile::tempdir()?;
    train(folder.path())?;
    let rows = [
        ("S1 requests, 1 connections", "1/s", "FastAPI"),
        (
            "S1 requests, 1 connections, 99th percentile",
            "ms",
            "FastAPI",
        ),
        ("S1 requests, 32 connections", "1/s", "FastAPI"),
        (
            "S1 requests, 32 connections, 99th percentile",
            "ms",
            "FastAPI",
        ),
    ];
    let serve = |server| serve(server, &wrk, folder.path());
    let ours = || serve(bonfire(&["serve", "last", "--listen", "127.0.0.1:0"])?);
    let fastapi = Script::of_peer("torch", "fastapi_serve.py");
    measure(settings, rows, ours, fastapi, |fastapi| {
        serve(fastapi.command())
    })
}

/// An image as JSON, in which one pixel in five is not black.
fn image(number: u32) -> String {
    let pixel = |at: u32| match (at * 7 + number * 13) % 5 {
        0 => (at * 31 + number * 17) % 255,
        _ => 0,
    };
    let pixels: Vec<String> = (0..PIXELS).map(|at| pixel(at).to_string()).collect();
    format!("[{}]", pixels.join(","))
}

fn train(folder: &Path) -> anyhow::Result<()> {
    let mut rows = String::new();
    for number in 0..200 {
        let image = image(number);
        let label = number % 10;
        writeln!(rows, r#"{{"image":{image},"label":"{label}"}}"#)?;
    }
    std::fs::write(folder.join("rows.jsonl"), rows)?;
    std::fs::write(folder.join("served.yaml"), SPEC)?;
    let body = format!(r#"{{"rows":[{{"image":{}}}]}}"#, image(3));
    let script = format!(
        "wrk.method='POST'\nwrk.headers['Content-Type']='application/json'\nwrk.body=[[{body}]]\n"
    );
    std::fs::write(folder.join("ask.lua"), script)?;
    output(bonfire(&["run", "served.yaml", "--quiet"])?.current_dir(folder))?;
    Ok(())
}

/// Ends the server when dropped.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // It may already have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a server that prints its address. Returns the requests per second and the 99th percentile
/// of their time in milliseconds, over one connection and over 32.
fn serve(mut server: Command, wrk: &Path, folder: &Path) -> anyhow::Result<[f64; 4]> {
    server.current_dir(folder).stdout(Stdio::piped());
    let log = folder.join("server.log");
    let mut server = Server(server.stderr(File::create(&log)?).spawn()?);
    let stdout = server.0.stdout.take().context("the server has no output")?;
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line)?;
    let address = line.split("http://").nth(1).with_context(|| {
        let log = std::fs::read_to_string(&log).unwrap_or_default();
        format!("the server did not start:\n{log}")
    })?;
    let url = format!("http://{}/v1/predict", address.trim());
    let ask = |connections| ask(wrk, folder, &url, connections);
    ask(8)?; // warm
    let one = ask(1)?;
    let many = ask(32)?;
    Ok([one.0, one.1, many.0, many.1])
}

/// Requests per second, and the 99th percentile of their time in milliseconds.
fn ask(wrk: &Path, folder: &Path, url: &str, connections: u32) -> anyhow::Result<(f64, f64)> {
    let mut wrk = Command::new(wrk);
    wrk.args(["-t1", &format!("-c{connections}"), &format!("-d{SECONDS}s")])
        .args(["--latency", "-s", "ask.lua", url])
        .current_dir(folder);
    let text = output(&mut wrk)?;
    ensure!(!text.contains("Non-2xx"), "requests failed: {text}");
    read_report(&text).with_context(|| format!("wrk printed {text:?}"))
}

fn read_report(text: &str) -> Option<(f64, f64)> {
    let after = |word: &str| {
        let mut words = text.split_whitespace();
        words.find(|found| *found == word).and(words.next())
    };
    let speed = after("Requests/sec:")?.parse().ok()?;
    Some((speed, milliseconds(after("99%")?)?))
}

/// `750.00us`, `2.46ms` or `1.02s`.
fn milliseconds(text: &str) -> Option<f64> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number: f64 = text.trim_end_matches(unit).parse().ok()?;
    match unit {
        "us" => Some(number / 1e3),
        "ms" => Some(number),
        "s" => Some(number * 1e3),
        _ => None,
    }
}

#[test]
fn times_have_units() {
    let found = ["750.00us", "2.46ms", "1.02s", "3"].map(milliseconds);
    assert_eq!(found, [Some(0.75), Some(2.46), Some(1020.0), None]);
}

#[test]
fn other_percentages_are_not_taken_for_the_percentile() {
    let text = "Latency 404.17us 96.99%\n 90% 652.00us\n 99% 1.48ms\nRequests/sec: 2667.69\n";
    assert_eq!(read_report(text), Some((2667.69, 1.48)));
}
