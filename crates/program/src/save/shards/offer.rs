//! How the workers of a program agree on how to transfer a shared checkpoint. Each worker announces
//! an offer, and all workers draw the same conclusion.
//!
//! The leader tells each worker whether all workers can upload files. That alone is not enough: a
//! leader of version 0.2.0 never says so, and if such a leader is replaced while the workers
//! connect, only some workers are told.

/// How a worker proposes to transfer its part of a shared checkpoint.
#[derive(Clone, Copy)]
pub(super) enum TransferOffer {
    /// The worker has packed an archive of this size for the first worker.
    Archive(u64),
    /// A process of the worker could not save its files.
    Incomplete,
    /// The worker knows that all workers can upload their files. So no earlier version ever gets
    /// this offer.
    Upload,
}

/// How all workers transfer a shared checkpoint, as concluded from all offers.
#[derive(Debug, PartialEq)]
pub(super) enum AgreedTransfer {
    /// The workers send archives of these sizes to the first worker.
    Archives(Vec<u64>),
    Nothing,
    Upload,
}

const INCOMPLETE: f64 = -1.0;
const UPLOAD: f64 = -2.0;

impl TransferOffer {
    /// The number that is sent.
    pub(super) fn encode(self) -> f64 {
        match self {
            TransferOffer::Archive(bytes) => bytes as f64,
            TransferOffer::Incomplete => INCOMPLETE,
            TransferOffer::Upload => UPLOAD,
        }
    }
}

/// - `offers`: the encoded offers of all workers.
pub(super) fn agree(offers: &[f64]) -> AgreedTransfer {
    // The upload itself finds out whether files are missing, so this comes first.
    if offers.contains(&UPLOAD) {
        AgreedTransfer::Upload
    } else if offers.contains(&INCOMPLETE) {
        AgreedTransfer::Nothing
    } else {
        // Workers of version 0.2.0 add a fraction to their size, which is cut off here.
        AgreedTransfer::Archives(offers.iter().map(|size| *size as u64).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::TransferOffer::{Archive, Incomplete, Upload};
    use super::*;

    #[test]
    fn one_worker_that_knows_of_uploads_is_enough() {
        for (offers, expected) in [
            ([Upload, Upload], AgreedTransfer::Upload),
            ([Archive(0), Upload], AgreedTransfer::Upload),
            ([Upload, Incomplete], AgreedTransfer::Upload),
            ([Archive(0), Incomplete], AgreedTransfer::Nothing),
            (
                [Archive(0), Archive(1 << 40)],
                AgreedTransfer::Archives(vec![0, 1 << 40]),
            ),
        ] {
            assert_eq!(agree(&offers.map(TransferOffer::encode)), expected);
        }
        assert_eq!(
            agree(&[0.0, 512.25]),
            AgreedTransfer::Archives(vec![0, 512])
        );
    }
}
