//! Errors of this crate. The caller decides who is to blame: the user, the machine or the program.

use bonfire_collective::ReduceError;
use safetensors::Dtype;

/// Why a trainer cannot be built, or has failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TrainError {
    /// The spec asks for something that this model or data does not support. The user has to change
    /// it.
    #[error("model {model}: {problem}")]
    Unsupported {
        model: &'static str,
        problem: String,
    },
    #[error(transparent)]
    Device(#[from] DeviceError),
    /// The loss or the gradient is NaN or infinite. The parameters were not changed. A retry would
    /// fail in the same way.
    #[error("{what} is not finite at step {step}")]
    NonFinite { step: u64, what: &'static str },
    /// A batch does not fit the shapes of the model. This is a bug in the caller.
    #[error("batch of {rows} rows: {problem}")]
    Batch { rows: usize, problem: String },
    #[error("step {step} has no samples")]
    EmptyStep { step: u64 },
    /// The sums of a step do not fit together.
    #[error("this is a bug in bonfire, please report it: {0}")]
    Reduce(#[from] ReduceError),
    #[error(transparent)]
    Saved(#[from] SavedError),
    /// The tensor library failed.
    #[error("tensor backend: {0}")]
    Backend(String),
}

/// Why saved weights or optimiser state cannot be loaded into this model.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SavedError {
    #[error("{part}: not a safetensors file: {problem}")]
    Format { part: &'static str, problem: String },
    #[error("{part}: tensor {name} is missing")]
    Missing { part: &'static str, name: String },
    #[error("weights: the trees are damaged, or belong to other data")]
    Trees,
    #[error("{part}: this model has no tensor {name}")]
    Unexpected { part: &'static str, name: String },
    #[error("{part}: tensor {name} is {found}, but {expected} in this model")]
    Shape {
        part: &'static str,
        name: String,
        found: String,
        expected: String,
    },
}

/// Why a device cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    #[error(
        "this build of bonfire has no CUDA; install one of its packages, or build it with `--features cuda`"
    )]
    NoCuda,
    #[error(
        "this build of bonfire trains built-in models on CPUs only; install one of its packages, or build it with `--features cuda`"
    )]
    NoGpu,
    /// The driver is missing, or it reports an error.
    #[error("{problem}")]
    Closed { problem: String },
    /// `sizes`: what was needed, and what the GPU has.
    #[error("{sizes}")]
    OutOfMemory { sizes: String },
}

impl SavedError {
    pub(crate) fn format(part: &'static str, problem: impl ToString) -> SavedError {
        let problem = problem.to_string();
        SavedError::Format { part, problem }
    }

    pub(crate) fn missing(part: &'static str, name: &str) -> SavedError {
        let name = name.to_owned();
        SavedError::Missing { part, name }
    }

    pub(crate) fn shape(
        part: &'static str,
        name: &str,
        found: (Dtype, &[usize]),
        expected: (Dtype, &[usize]),
    ) -> SavedError {
        SavedError::Shape {
            part,
            name: name.to_owned(),
            found: format!("{:?} {:?}", found.0, found.1),
            expected: format!("{:?} {:?}", expected.0, expected.1),
        }
    }
}
