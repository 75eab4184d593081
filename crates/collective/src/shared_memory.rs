//! Carries the data between two members on one machine through shared memory: a ring buffer for
//! each direction.
//!
//! The memory is an anonymous file, so nothing is left behind. The other member opens it through
//! `/proc`, which works only for the same user and the same process namespace. The TCP connection
//! stays: it wakes a member that waits, and shows when the other one has ended.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use memmap2::MmapRaw;
use nix::sys::memfd::{MFdFlags, memfd_create};

/// Size of a ring. It is small enough to stay in the processor's cache.
const RING_BYTES: usize = 1 << 20;
/// Maximum number of bytes that are copied before the other side is told, so that both sides copy
/// at the same time.
const COPY_BYTES_MAX: usize = RING_BYTES / 4;
/// The counters are in front of the rings, each in a cache line of its own.
const HEADER_BYTES: usize = 4_096;
const CACHE_LINE_BYTES: usize = 128;
const FILE_BYTES: usize = HEADER_BYTES + 2 * RING_BYTES;

/// Where the other member finds the memory: a process id, a file descriptor, and a random number in
/// the name of the file.
pub(crate) type Location = [u64; 3];

/// Each side has these counters.
#[derive(Clone, Copy)]
enum Counter {
    /// Bytes that it has written to its own ring.
    Written,
    /// Bytes that it has read from the other side's ring.
    Read,
    /// 1 if it wants to be woken.
    IsWaiting,
}

pub(crate) struct SharedMemory {
    map: MmapRaw,
    /// 0 for the member that created the memory, 1 for the other one.
    side: usize,
    /// Stays open, so that the other member can open it too.
    _file: File,
}

impl SharedMemory {
    /// # Errors
    /// Errors of the system.
    pub fn create() -> io::Result<(SharedMemory, Location)> {
        let random = ring::rand::generate(&ring::rand::SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("no random numbers"))?;
        let random = u64::from_le_bytes(random.expose());
        let file = File::from(memfd_create(name(random).as_str(), MFdFlags::MFD_CLOEXEC)?);
        file.set_len(FILE_BYTES as u64)?;
        let location = [std::process::id().into(), file.as_raw_fd() as u64, random];
        Ok((SharedMemory::map(file, 0)?, location))
    }

    /// # Errors
    /// The other member is on another machine, or this process may not open its files.
    pub fn open([process, descriptor, random]: Location) -> io::Result<SharedMemory> {
        let path = format!("/proc/{process}/fd/{descriptor}");
        // In another container, the path may lead to any file.
        let expected = format!("/memfd:{} (deleted)", name(random));
        if std::fs::read_link(&path)?.as_os_str() != expected.as_str() {
            return Err(io::ErrorKind::NotFound.into());
        }
        SharedMemory::map(File::options().read(true).write(true).open(path)?, 1)
    }

    fn map(file: File, side: usize) -> io::Result<SharedMemory> {
        let map = MmapRaw::map_raw(&file)?;
        match map.len() {
            FILE_BYTES => Ok(SharedMemory {
                map,
                side,
                _file: file,
            }),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Writes the start of `parts`, and returns the number of bytes: 0 if the ring is full.
    #[allow(unsafe_code)]
    pub fn write(&mut self, parts: &[IoSlice<'_>]) -> usize {
        let written = self.counter(self.side, Counter::Written);
        let start = written.load(SeqCst);
        let space = RING_BYTES - self.filled(self.side);
        let mut count = 0;
        for part in parts {
            let length = part.len().min(space.min(COPY_BYTES_MAX) - count);
            let (to, fits) = self.position(self.side, start + count as u64, length);
            // SAFETY: these bytes are inside the ring, and the other side reads them only after the
            // counter has changed.
            unsafe { to.copy_from_nonoverlapping(part.as_ptr(), fits) };
            count += fits;
            if fits < part.len() {
                break;
            }
        }
        written.store(start + count as u64, SeqCst);
        count
    }

    /// Reads into the start of `buffer`, and returns the number of bytes: 0 if the ring is empty.
    #[allow(unsafe_code)]
    pub fn read(&mut self, buffer: &mut [u8]) -> usize {
        let read = self.counter(self.side, Counter::Read);
        let other = 1 - self.side;
        let length = buffer.len().min(self.filled(other)).min(COPY_BYTES_MAX);
        let (from, count) = self.position(other, read.load(SeqCst), length);
        // SAFETY: these bytes are inside the ring, and the other side overwrites them only after
        // the counter has changed.
        unsafe { from.copy_to_nonoverlapping(buffer.as_mut_ptr(), count) };
        read.fetch_add(count as u64, SeqCst);
        count
    }

    pub fn can_write(&self) -> bool {
        self.filled(self.side) < RING_BYTES
    }

    pub fn can_read(&self) -> bool {
        self.filled(1 - self.side) > 0
    }

    /// Asks to be woken after the other side's next read or write. The caller must then check again
    /// whether it has to wait.
    pub fn ask_to_be_woken(&self) {
        self.counter(self.side, Counter::IsWaiting).store(1, SeqCst);
    }

    /// Whether the other side has asked to be woken since the last call.
    pub fn must_wake_other(&self) -> bool {
        let is_waiting = self.counter(1 - self.side, Counter::IsWaiting);
        is_waiting.swap(0, SeqCst) == 1
    }

    /// Number of unread bytes in the ring of `side`.
    fn filled(&self, side: usize) -> usize {
        let read = self.counter(1 - side, Counter::Read).load(SeqCst);
        let written = self.counter(side, Counter::Written).load(SeqCst);
        (written.wrapping_sub(read) as usize).min(RING_BYTES)
    }

    /// The address of byte number `number` that `side` sends, and how many of `length` bytes fit
    /// before the end of its ring.
    fn position(&self, side: usize, number: u64, length: usize) -> (*mut u8, usize) {
        let offset = (number % RING_BYTES as u64) as usize;
        let ring = HEADER_BYTES + side * RING_BYTES;
        let address = self.map.as_mut_ptr().wrapping_add(ring + offset);
        (address, length.min(RING_BYTES - offset))
    }

    #[allow(unsafe_code)]
    fn counter(&self, side: usize, counter: Counter) -> &AtomicU64 {
        let offset = (2 * counter as usize + side) * CACHE_LINE_BYTES;
        // SAFETY: the address is aligned and inside the header, which both sides use only through
        // atomics.
        unsafe { AtomicU64::from_ptr(self.map.as_mut_ptr().add(offset).cast()) }
    }
}

fn name(random: u64) -> String {
    format!("bonfire-{random:016x}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn bytes_arrive_in_order_across_the_end_of_the_ring() {
        let (mut one, location) = SharedMemory::create().unwrap();
        let mut other = SharedMemory::open(location).unwrap();
        let sent: Vec<u8> = (0..3 * RING_BYTES).map(|i| (i % 251) as u8).collect();
        let mut written = 0;
        let mut received = Vec::new();
        while received.len() < sent.len() {
            while one.can_write() && written < sent.len() {
                let (first, second) = sent[written..].split_at(1);
                written += one.write(&[IoSlice::new(first), IoSlice::new(second)]);
            }
            let mut buffer = [0; 70_001];
            let count = other.read(&mut buffer);
            received.extend_from_slice(&buffer[..count]);
        }
        assert!(received == sent);
        assert!(!other.can_read() && !one.can_read());
    }

    #[test]
    fn other_files_are_not_opened() {
        let (_memory, [process, descriptor, random]) = SharedMemory::create().unwrap();
        assert!(SharedMemory::open([process, descriptor, !random]).is_err());
        assert!(SharedMemory::open([process, 2, random]).is_err());
    }
}
