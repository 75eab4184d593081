//! Recognises a full GPU in the messages of the tensor library, and describes it with sizes.

use std::sync::OnceLock;

use crate::error::{DeviceError, TrainError};

/// Free and total bytes of this process's GPU when it was opened. Only CUDA reports them.
static AT_START: OnceLock<(u64, u64)> = OnceLock::new();

#[cfg(feature = "cuda")]
pub(super) fn remember(free: u64, total: u64) {
    AT_START.get_or_init(|| (free, total));
}

impl TrainError {
    /// The error for a message or a panic of the tensor library, which reports a full GPU only as
    /// text.
    pub fn from_backend(text: &str) -> TrainError {
        match lack_of_memory(text) {
            Some(error) => error.into(),
            None => TrainError::Backend(text.to_owned()),
        }
    }
}

/// The error for a message of the tensor library, if it says that the GPU is full.
fn lack_of_memory(text: &str) -> Option<DeviceError> {
    let sizes = describe(text, AT_START.get().copied())?;
    Some(DeviceError::OutOfMemory { sizes })
}

fn describe(text: &str, at_start: Option<(u64, u64)>) -> Option<String> {
    let size_after = |words: &str| {
        let (_, rest) = text.split_once(words)?;
        let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
        digits.parse().ok().map(size)
    };
    let says_full = ["out-of-memory", "Out of Memory", "CUDA_ERROR_OUT_OF_MEMORY"];
    let needed = if let Some(size) = size_after("out of device memory allocating ") {
        format!("another {size} did not fit")
    } else if let Some(size) = size_after("can't allocate buffer of size: ") {
        format!("a tensor of {size} is larger than the limit for one tensor")
    } else if says_full.iter().any(|words| text.contains(words)) {
        "an allocation failed".to_owned()
    } else {
        return None;
    };
    Some(match at_start {
        Some((free, total)) => format!(
            "{needed}; the GPU has {}, of which {} were free when the trial began",
            size(total),
            size(free)
        ),
        None => needed,
    })
}

fn size(bytes: u64) -> String {
    match bytes >> 30 {
        0 => format!("{} MiB", bytes.div_ceil(1 << 20)),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, at_start: Option<(u64, u64)>, expected: Option<&str>) {
        assert_eq!(describe(text, at_start).as_deref(), expected);
    }

    #[test]
    fn a_full_gpu_is_described_with_its_sizes() {
        check(
            "Caused by:\n  out of device memory allocating 536870912 bytes\n",
            Some((3 << 29, 16 << 30)),
            Some(
                "another 512 MiB did not fit; the GPU has 16.0 GiB, of which 1.5 GiB were free when the trial began",
            ),
        );
        check(
            "can't allocate buffer of size: 5368709120",
            None,
            Some("a tensor of 5.0 GiB is larger than the limit for one tensor"),
        );
        check(
            "wgpu error: Out of Memory",
            None,
            Some("an allocation failed"),
        );
        check("index out of bounds", None, None);
    }
}
