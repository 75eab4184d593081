//! Refuses a project that has another version of burn. Cargo would build both versions, and report
//! many types that do not match.

use std::path::{Path, PathBuf};
use std::{env, fs};

const THIS_CRATE: &str = "bonfire-burn";

/// An entry of a lock file. A dependency only has a version after its name if the project has
/// several versions.
struct LockedPackage<'a> {
    name: &'a str,
    dependencies: Vec<&'a str>,
}

impl LockedPackage<'_> {
    fn burns(&self) -> impl Iterator<Item = &str> {
        self.dependencies
            .iter()
            .copied()
            .filter(|entry| entry.starts_with("burn "))
    }
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let Some(file) = lock_file() else {
        return;
    };
    println!("cargo::rerun-if-changed={}", file.display());
    if let Some(problem) = mismatch(&parse(&fs::read_to_string(file).unwrap_or_default())) {
        println!("cargo::error={problem}");
    }
}

/// Cargo does not tell a build script which project is built. The project is around Cargo's working
/// directory, or around `target`.
fn lock_file() -> Option<PathBuf> {
    let of_cargo = format!("/proc/{}/cwd", std::os::unix::process::parent_id());
    let starts = [
        fs::read_link(of_cargo).ok(),
        env::var_os("OUT_DIR").map(PathBuf::from),
    ];
    let folders = starts
        .iter()
        .flatten()
        .flat_map(|start| Path::ancestors(start));
    folders
        .map(|folder| folder.join("Cargo.lock"))
        .find(|file| file.exists())
}

fn parse(lock: &str) -> Vec<LockedPackage<'_>> {
    let entries = lock.split("[[package]]\nname = \"").skip(1);
    entries
        .map(|entry| LockedPackage {
            name: entry.split('"').next().unwrap_or_default(),
            dependencies: entry
                .lines()
                .filter_map(|line| line.strip_prefix(" \"")?.strip_suffix("\","))
                .collect(),
        })
        .collect()
}

fn mismatch(packages: &[LockedPackage<'_>]) -> Option<String> {
    let ours = packages
        .iter()
        .find(|package| package.name == THIS_CRATE)?
        .burns()
        .next()?;
    // A package may have an old burn beside ours, to read old files.
    let mut users = packages.iter().filter(|package| {
        package.dependencies.contains(&THIS_CRATE) && package.burns().all(|burn| burn != ours)
    });
    users.find_map(|user| {
        Some(format!(
            "{} uses {}, but {THIS_CRATE} {} needs {ours}: write burn = \"0.22.1\" in Cargo.toml, or use only bonfire-trial, which works with every version",
            user.name, user.burns().next()?, env!("CARGO_PKG_VERSION")
        ))
    })
}
