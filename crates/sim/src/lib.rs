//! Simulated fleets: the real consensus host, cluster, leader, samplers and worker sessions in one
//! thread and in virtual time.
//!
//! There are three simulations. [`run`] looks for bugs: it delays, loses and repeats messages, cuts
//! links and crashes processes, on one or three nodes with their logs. A run depends only on its
//! [`Scenario`], so a failing seed can become a test.
//! [`TableFleet`] is fast and has no such faults: trials take their results from a table, to see
//! how a search would perform. [`run_lab`] shows how users share GPUs.
//!
//! This crate must not use a real clock, thread, socket or file.

mod check;
mod coordinator;
mod executor;
mod fleet;
mod lab;
mod machine;
mod node;
mod outage;
mod queue;
mod scenario;
mod sync_hyperband;
mod table;
mod worker;
mod world;

pub use coordinator::Coordinator;
pub use fleet::{
    BestAt, FleetError, FleetProgress, FleetSetting, RETURN_MS, START_MS, SimDocument, TableFleet,
    WORKERS_MAX,
};
pub use lab::{LAB_GPUS, LabJob, LabRun, TraceError, run_lab, schedule_trace};
pub use outage::{Incident, IncidentKind, script_spec};
pub use scenario::{Faults, PlantedBug, Scenario, plain_spec, scheduled_spec};
pub use sync_hyperband::{Rungs, sync_hyperband};
pub use table::{Column, Columns, TableProblem};
pub use world::{Report, Violation, run};
