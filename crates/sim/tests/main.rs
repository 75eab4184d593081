//! The tests of this folder. They are one binary, because each binary would compile and link the
//! same generic code again.

mod deployments;
mod fleet;
mod lab;
mod limits;
mod machines;
mod outages;
mod pipelines;
mod pools;
mod requirements;
mod table_fleet;
