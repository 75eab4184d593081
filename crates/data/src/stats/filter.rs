//! A Bloom filter with one hash, for a full table of counts. Most further numbers are not in that
//! table, which is too large for the cache.

const BITS: u32 = 20;

pub(super) struct NumberFilter(Vec<u64>);

impl NumberFilter {
    pub fn of(numbers: impl Iterator<Item = u64>) -> NumberFilter {
        let mut words = vec![0; (1 << BITS) / 64];
        for bit in numbers.map(bit_of) {
            words[bit / 64] |= 1 << (bit % 64);
        }
        NumberFilter(words)
    }

    /// Keeps the numbers that may be in the table. Has no branch, so that the processor waits for
    /// many words at once.
    pub fn retain(&self, numbers: &mut Vec<u64>) {
        let mut kept = 0;
        for index in 0..numbers.len() {
            let bit = bit_of(numbers[index]);
            numbers[kept] = numbers[index];
            kept += (self.0[bit / 64] >> (bit % 64) & 1) as usize;
        }
        numbers.truncate(kept);
    }
}

fn bit_of(number: u64) -> usize {
    ((number ^ (number >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - BITS)) as usize
}
