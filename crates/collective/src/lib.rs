//! Adds gradients of several workers. The order of additions does not depend on who has computed
//! what, so a training step gives bit-identical results for any number of workers.
//!
//! [`Tree`] defines the order, and [`Group`] exchanges the data. Each worker first adds its own
//! gradients. Then the vector is divided into slices, and one worker for each slice sums it over
//! all workers and sends the result to them.

mod division;
mod exchange;
mod group;
mod handshake;
mod identity;
mod membership;
mod shared_memory;
mod silence;
mod stream;
mod sum_plan;
mod tree;

pub use division::{Division, StepTimes};
pub use exchange::GroupError;
pub use group::{Group, Phase, Sums, chunks};
pub use identity::{Identity, Member};
pub use membership::Membership;
pub use tree::{Part, ReduceError, Tree, additions_after_shards, reduce_tree, subtrees};
