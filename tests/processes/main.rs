//! Tests with real fleets: the binary in `BONFIRE_BIN` as coordinator, workers and executors, and
//! kills.
#![allow(clippy::unwrap_used)]

mod ask_tell;
mod custom;
mod damage;
mod disk;
mod ends;
mod exact;
mod gpus;
mod groups;
mod jobs;
mod kills;
mod models;
mod more;
mod namespace;
mod network;
mod operation;
mod points;
mod pools;
mod programs;
mod projects;
mod refusals;
mod run;
mod rungs;
mod search;
mod sim;
mod start;
mod steering;
mod together;
mod verbs;
