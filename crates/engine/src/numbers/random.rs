//! Seeded random choices that do not depend on burn's generator, which all models of a process
//! share.
//!
//! Source: Steele et al. 2014, SplitMix, <https://doi.org/10.1145/2714064.2660195>.

/// A generator with its state. Any number is a good seed.
pub(crate) struct Random(pub u64);

impl Random {
    /// A number in `0..count`.
    pub fn below(&mut self, count: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(bits ^ (bits >> 31)) * count as u128) >> 64) as usize
    }

    /// Draws a share of `0..count`, rounded up. Returns those numbers and the others, both in
    /// ascending order.
    pub fn draw(&mut self, count: usize, share: f64) -> (Vec<usize>, Vec<usize>) {
        let wanted = (share * count as f64).ceil() as usize;
        if wanted >= count {
            return ((0..count).collect(), Vec::new());
        }
        let mut drawn = Vec::with_capacity(wanted);
        let mut others = Vec::new();
        for number in 0..count {
            if self.below(count - number) < wanted - drawn.len() {
                drawn.push(number);
            } else {
                others.push(number);
            }
        }
        (drawn, others)
    }

    /// `0..count` in random order.
    pub fn permutation(&mut self, count: usize) -> Vec<usize> {
        let mut order: Vec<usize> = (0..count).collect();
        for last in (1..count).rev() {
            order.swap(last, self.below(last + 1));
        }
        order
    }
}

/// The first eight bytes of BLAKE3, little-endian.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(blake3::hash(bytes).as_bytes().as_chunks().0[0])
}
