//! `trial stacks`: where the Python processes of a running trial are.

use bonfire_client::{documents, text};
use bonfire_domain::messages::stacks::{self, StacksDocument};

use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::print_result;

/// Prints the stacks. Exit 1 if a worker did not answer.
///
/// # Errors
/// There is no such trial, or it is no running program.
pub async fn run(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document: StacksDocument = documents::of_trial(&link.fleet, selector, "stacks").await?;
    print_result(&document, || describe(&document))?;
    let is_complete = document.members.iter().all(|m| m.processes.is_some());
    Ok(Exit::done_if(is_complete))
}

fn describe(document: &StacksDocument) -> String {
    let mut all = Vec::new();
    let mut missing = String::new();
    for member in &document.members {
        let number = member.member;
        let worker = member.worker.as_str();
        match member.processes.as_deref() {
            None => missing.push_str(&format!("member {number}: {worker} did not answer\n")),
            Some([]) => missing.push_str(&format!(
                "member {number}: no Python process runs on {worker}\n"
            )),
            Some(processes) => all.extend(processes.iter().map(|process| (worker, process))),
        }
    }
    let out = stacks::describe(&all) + &missing;
    out.lines()
        .map(|line| text::log_line(line) + "\n")
        .collect()
}
