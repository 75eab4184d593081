//! Repeats a write that has failed because the disk is full.

use std::io;

use crate::machine::disk::is_full;

/// Repeats an operation while the disk is full and `on_full_disk` returns true.
pub fn retry_if_full(
    on_full_disk: &mut dyn FnMut(&io::Error) -> bool,
    mut operation: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    loop {
        match operation() {
            Err(error) if is_full(&error) && on_full_disk(&error) => {}
            result => return result,
        }
    }
}
