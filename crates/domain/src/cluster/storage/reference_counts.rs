//! The number of references to each blob. A large fleet has a million blobs, and the main loop
//! copies the state for snapshots and for many requests. So the counts are split into copy-on-write
//! groups, which copies of the state share.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::Digest;

/// Empty groups and counts of 0 are never kept, so two values with the same counts are equal.
/// Snapshots store all groups as a single list.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::cluster) struct ReferenceCounts(BTreeMap<u16, Arc<BTreeMap<Digest, u32>>>);

/// The group of a digest is its first 12 bits, so that groups are in digest order.
fn group_of(digest: &Digest) -> u16 {
    u16::from_be_bytes([digest.0[0], digest.0[1]]) >> 4
}

impl ReferenceCounts {
    pub(in crate::cluster) fn contains(&self, digest: &Digest) -> bool {
        let group = self.0.get(&group_of(digest));
        group.is_some_and(|group| group.contains_key(digest))
    }

    /// Each blob with its reference count, in ascending order of digest.
    pub(in crate::cluster) fn iter(&self) -> impl Iterator<Item = (&Digest, u32)> {
        let counts = self.0.values().flat_map(|group| group.iter());
        counts.map(|(digest, count)| (digest, *count))
    }

    pub(in crate::cluster) fn add(&mut self, digest: Digest) {
        let group = self.0.entry(group_of(&digest)).or_default();
        *Arc::make_mut(group).entry(digest).or_insert(0) += 1;
    }

    /// Removes a reference to a blob. Returns whether that was the blob's last reference.
    pub(in crate::cluster) fn remove(&mut self, digest: &Digest) -> bool {
        let Some(group) = self.0.get_mut(&group_of(digest)).map(Arc::make_mut) else {
            return false;
        };
        match group.get_mut(digest) {
            None => false,
            Some(count) if *count > 1 => {
                *count -= 1;
                false
            }
            Some(_) => {
                group.remove(digest);
                if group.is_empty() {
                    self.0.remove(&group_of(digest));
                }
                true
            }
        }
    }
}

impl Serialize for ReferenceCounts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let length = self.0.values().map(|group| group.len()).sum();
        let mut list = serializer.serialize_seq(Some(length))?;
        for (digest, count) in self.iter() {
            // The serializer probes the first item of a tuple, which is slow for a digest.
            list.serialize_element(&(count, digest))?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for ReferenceCounts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ReferenceCounts, D::Error> {
        // Maps are built much faster from sorted lists than entry by entry.
        let stored = Vec::<(u32, Digest)>::deserialize(deserializer)?;
        let mut counts: Vec<_> = stored
            .into_iter()
            .map(|(count, digest)| (digest, count))
            .collect();
        counts.sort_unstable();
        let groups = counts.chunk_by(|a, b| group_of(&a.0) == group_of(&b.0));
        let shared = |group: &[(Digest, u32)]| {
            let counts: BTreeMap<Digest, u32> = group.iter().copied().collect();
            (group_of(&group[0].0), Arc::new(counts))
        };
        Ok(ReferenceCounts(groups.map(shared).collect()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::model::encoding;

    #[test]
    fn counts_are_stored_like_a_list_and_copies_share_what_has_not_changed() {
        let digest = |number: u32| Digest::of(&number.to_le_bytes());
        let mut counts = ReferenceCounts::default();
        let mut map = BTreeMap::new();
        for number in (0..10_000).chain(0..100) {
            counts.add(digest(number));
            *map.entry(digest(number)).or_insert(0u32) += 1;
        }
        let mut stored = Vec::new();
        encoding::write_compact(&counts, &mut stored);
        let list: Vec<(u32, Digest)> = map.into_iter().map(|(key, count)| (count, key)).collect();
        assert!(encoding::read::<Vec<(u32, Digest)>>(&stored).unwrap() == list);
        let copy = counts.clone();
        assert!(!counts.remove(&digest(0)));
        let groups = counts.0.values().zip(copy.0.values());
        assert_eq!(groups.filter(|(a, b)| !Arc::ptr_eq(a, b)).count(), 1);
        assert!(encoding::read::<ReferenceCounts>(&stored).unwrap() == copy);
        let last = (0..20_000).chain(0..100);
        assert_eq!(last.filter(|n| counts.remove(&digest(*n))).count(), 10_000);
        assert_eq!(counts, ReferenceCounts::default());
    }
}
