//! The tests of this folder. They are one binary, because each binary would compile and link the
//! same generic code again.

mod bad_specs;
mod deployments;
mod good_specs;
mod programs;
mod written;
