//! Finished trials, packed 4,096 at a time into immutable blocks. Taking a snapshot shares the
//! blocks instead of copying them.
//!
//! A snapshot contains all finished trials: about 200 bytes each, plus 18 for each observation.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Trial;
use crate::model::encoding;

/// Number of trials that are packed together.
pub(in crate::cluster) const PACKED_TRIALS: usize = 4_096;

/// An immutable block of finished trials, encoded without names, with an index by trial number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::cluster) struct PackedTrials {
    /// Trial numbers, ascending.
    numbers: Vec<u32>,
    /// The offset of each trial in `bytes`, followed by the end of the last trial.
    offsets: Vec<u32>,
    #[serde(with = "encoding::bytes")]
    bytes: Vec<u8>,
}

impl PackedTrials {
    /// Packs trials, which must be sorted by number.
    pub(in crate::cluster) fn pack<'a>(
        trials: impl IntoIterator<Item = &'a Trial>,
    ) -> PackedTrials {
        let mut packed = PackedTrials {
            numbers: Vec::new(),
            offsets: vec![0],
            bytes: Vec::new(),
        };
        for trial in trials {
            packed.numbers.push(trial.number);
            encoding::write_compact(trial, &mut packed.bytes);
            packed.offsets.push(packed.bytes.len() as u32);
        }
        packed
    }

    /// The trial with this number, if it is in this block.
    fn get(&self, number: u32) -> Option<Trial> {
        let index = self.numbers.binary_search(&number).ok()?;
        self.decode(index)
    }

    /// All trials, ascending by number.
    fn trials(&self) -> impl Iterator<Item = Trial> + '_ {
        (0..self.numbers.len()).filter_map(|index| self.decode(index))
    }

    fn decode(&self, index: usize) -> Option<Trial> {
        let start = *self.offsets.get(index)?;
        let end = *self.offsets.get(index + 1)?;
        encoding::read(self.bytes.get(start as usize..end as usize)?).ok()
    }
}

/// The packed trials of a sweep. A trial that was resumed and has ended again is in several blocks;
/// the last version is current.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct History {
    blocks: Vec<Arc<PackedTrials>>,
}

impl History {
    pub(in crate::cluster) fn push(&mut self, block: PackedTrials) {
        self.blocks.push(Arc::new(block));
    }

    /// The newest version of a packed trial.
    pub(in crate::cluster) fn get(&self, number: u32) -> Option<Trial> {
        self.blocks.iter().rev().find_map(|block| block.get(number))
    }

    /// All packed trials, oldest block first. A trial may appear in several versions, and its last
    /// version is current.
    pub(in crate::cluster) fn trials(&self) -> impl Iterator<Item = Trial> + '_ {
        self.blocks.iter().flat_map(|block| block.trials())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::id::LogIndex;

    #[test]
    fn packed_trials_are_decoded_unchanged() {
        let trials: Vec<Trial> = [3u32, 5, 9]
            .iter()
            .map(|n| Trial::new(*n, Default::default(), 27, LogIndex(u64::from(*n))))
            .collect();
        let packed = PackedTrials::pack(&trials);
        assert_eq!(packed.get(5).unwrap(), trials[1]);
        assert_eq!(packed.get(4), None);
        assert_eq!(packed.trials().collect::<Vec<_>>(), trials);
    }
}
