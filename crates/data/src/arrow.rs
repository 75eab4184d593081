//! Re-exports what is used of the arrow crates, in the modules of the crate `arrow`. That crate
//! itself would build five more crates.

pub(crate) mod array {
    pub(crate) use arrow_array::builder::*;
    pub(crate) use arrow_array::cast::AsArray;
    pub(crate) use arrow_array::*;
}
pub(crate) mod buffer {
    pub(crate) use arrow_buffer::{OffsetBuffer, ScalarBuffer};
}
pub(crate) mod compute {
    pub(crate) use arrow_cast::display::{ArrayFormatter, FormatOptions};
    pub(crate) use arrow_cast::{CastOptions, cast, cast_with_options};
    pub(crate) use arrow_select::concat::concat_batches;
    pub(crate) use arrow_select::filter::{filter, filter_record_batch};
    pub(crate) use arrow_select::take::take_record_batch;
}
pub(crate) mod datatypes {
    pub(crate) use arrow_array::types::*;
    pub(crate) use arrow_schema::*;
}
pub(crate) mod error {
    pub(crate) use arrow_schema::ArrowError;
}
