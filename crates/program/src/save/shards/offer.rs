//! How the workers of a program agree on the way of a checkpoint. Each announces its offer, and all draw the same conclusion.
//!
//! The leader tells each worker whether all can upload their files. They cannot go by that alone: if a leader of version 0.2.0, which never
//! says it, is replaced while they meet, some have been told and others not.

/// What a worker announces.
#[derive(Clone, Copy)]
pub(super) enum Offer {
    /// It has packed an archive of this size for the first worker.
    Archive(u64),
    /// One of its processes could not save its files.
    Incomplete,
    /// It knows that all workers can upload their files. So no earlier version ever gets this offer.
    Upload,
}

/// What all workers do next.
#[derive(Debug, PartialEq)]
pub(super) enum Agreed {
    /// They send archives of these sizes to the first one.
    Archives(Vec<u64>),
    Nothing,
    Upload,
}

const INCOMPLETE: f64 = -1.0;
const UPLOAD: f64 = -2.0;

impl Offer {
    /// The number that is sent.
    pub(super) fn encode(self) -> f64 {
        match self {
            Offer::Archive(bytes) => bytes as f64,
            Offer::Incomplete => INCOMPLETE,
            Offer::Upload => UPLOAD,
        }
    }
}

/// - `offers`: those of all workers, encoded.
pub(super) fn agree(offers: &[f64]) -> Agreed {
    // The upload itself finds out whether files are missing, so this comes first.
    if offers.contains(&UPLOAD) {
        Agreed::Upload
    } else if offers.contains(&INCOMPLETE) {
        Agreed::Nothing
    } else {
        // Workers of version 0.2.0 add a fraction to their size, which is cut off here.
        Agreed::Archives(offers.iter().map(|size| *size as u64).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::Offer::{Archive, Incomplete, Upload};
    use super::*;

    #[test]
    fn one_worker_that_knows_of_uploads_is_enough() {
        for (offers, expected) in [
            ([Upload, Upload], Agreed::Upload),
            ([Archive(0), Upload], Agreed::Upload),
            ([Upload, Incomplete], Agreed::Upload),
            ([Archive(0), Incomplete], Agreed::Nothing),
            (
                [Archive(0), Archive(1 << 40)],
                Agreed::Archives(vec![0, 1 << 40]),
            ),
        ] {
            assert_eq!(agree(&offers.map(Offer::encode)), expected);
        }
        assert_eq!(agree(&[0.0, 512.25]), Agreed::Archives(vec![0, 512]));
    }
}
