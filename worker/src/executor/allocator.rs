//! The system's allocator, with two differences.
//!
//! An executor whose allocation fails exits with a special status. By default, Rust aborts the
//! process, which looks like a crash. Several crashes get a worker quarantined, although here the
//! trial is at fault.
//!
//! Blocks with a large alignment are carved out of ordinary blocks. glibc's `posix_memalign` needs
//! a free block that is larger than the block it returns. So once a block is freed, it is too small
//! for the next request of the same size. Each training step allocates such blocks for its packed
//! matrices, and the holes would take up to a third of the memory.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use bonfire_runtime::protocol::ends::NO_MEMORY;

/// The alignment that `malloc` gives to each block.
const SYSTEM_ALIGN: usize = 16;

/// Whether this process is an executor.
static IS_EXECUTOR: AtomicBool = AtomicBool::new(false);

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

struct Allocator;

/// Makes this process exit with [`NO_MEMORY`] if it gets no memory.
pub(super) fn exit_if_out_of_memory() {
    IS_EXECUTOR.store(true, Ordering::Relaxed);
}

// SAFETY: each block is one of the system's allocator, or the aligned part of a larger one.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a size above zero.
        aligned(layout, |enclosing| unsafe { System.alloc(enclosing) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        aligned(layout, |enclosing| unsafe {
            System.alloc_zeroed(enclosing)
        })
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the block has this layout, and that the size makes a
        // valid one.
        unsafe {
            if layout.align() <= SYSTEM_ALIGN {
                return exit_if_null(System.realloc(block, layout, size), size);
            }
            let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !new.is_null() {
                new.copy_from_nonoverlapping(block, size.min(layout.size()));
                self.dealloc(block, layout);
            }
            new
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block comes from `aligned`, so its padded layout is valid, and the address of
        // the enclosing block is stored just before the block.
        unsafe {
            if layout.align() <= SYSTEM_ALIGN {
                return System.dealloc(block, layout);
            }
            let enclosing = block.cast::<*mut u8>().sub(1).read();
            System.dealloc(enclosing, padded(layout).unwrap_unchecked());
        }
    }
}

/// The layout of an ordinary block that can enclose a block with a large alignment. `None` if the
/// size overflows.
fn padded(layout: Layout) -> Option<Layout> {
    Layout::from_size_align(layout.size().checked_add(layout.align())?, SYSTEM_ALIGN).ok()
}

/// A block with this layout, or null. `allocate` is only asked for alignments up to
/// [`SYSTEM_ALIGN`].
#[inline]
fn aligned(layout: Layout, allocate: impl FnOnce(Layout) -> *mut u8) -> *mut u8 {
    if layout.align() <= SYSTEM_ALIGN {
        return exit_if_null(allocate(layout), layout.size());
    }

    let enclosing = padded(layout).map_or(std::ptr::null_mut(), allocate);
    if exit_if_null(enclosing, layout.size()).is_null() {
        return enclosing;
    }

    // SAFETY: the distance is at least `SYSTEM_ALIGN`, which leaves room for an address, and at
    // most the padding.
    unsafe {
        let block = enclosing.add(layout.align() - enclosing.addr() % layout.align());
        block.cast::<*mut u8>().sub(1).write(enclosing);
        block
    }
}

#[inline]
fn exit_if_null(block: *mut u8, bytes: usize) -> *mut u8 {
    if block.is_null() && IS_EXECUTOR.load(Ordering::Relaxed) {
        exit(bytes);
    }
    block
}

/// Prints the size of the failed allocation without allocating, and ends the process.
#[cold]
fn exit(bytes: usize) -> ! {
    let mut text = [0_u8; 80];
    let mut unused = &mut text[..];
    let _ = writeln!(unused, "the system refused {bytes} bytes of memory");
    let unused_bytes = unused.len();
    let message = &text[..text.len() - unused_bytes];

    // SAFETY: pointer and length belong to a slice, and `_exit` runs no other code.
    unsafe {
        libc::write(libc::STDERR_FILENO, message.as_ptr().cast(), message.len());
        libc::_exit(NO_MEMORY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_aligned_and_keep_their_bytes_when_they_grow_or_shrink() {
        for align in [1, 16, 32, 64, 4_096] {
            let layout = |size| Layout::from_size_align(size, align).unwrap();
            for (size, new_size) in [(1, 100), (100, 7), (5_000, 1 << 20)] {
                // SAFETY: each block is used within its size, and freed once with its layout.
                unsafe {
                    let block = ALLOCATOR.alloc_zeroed(layout(size));
                    assert_eq!(block.addr() % align, 0);
                    assert_eq!(std::slice::from_raw_parts(block, size), vec![0; size]);
                    block.write_bytes(9, size);
                    let block = ALLOCATOR.realloc(block, layout(size), new_size);
                    let kept = size.min(new_size);
                    assert_eq!(block.addr() % align, 0);
                    assert_eq!(std::slice::from_raw_parts(block, kept), vec![9; kept]);
                    ALLOCATOR.dealloc(block, layout(new_size));
                }
            }
        }
    }
}
