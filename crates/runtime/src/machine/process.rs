//! This process and others: their memory, descendants and priority.

pub mod details;
pub mod first;
pub mod memory;
pub mod tree;

pub fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

/// Increases the niceness of this thread and of those that it starts.
#[allow(unsafe_code)]
pub fn lower_priority(by: i32) {
    // SAFETY: the call has no pointers and only changes the niceness of this thread.
    unsafe { libc::nice(by) };
}

/// The binary of the running process, even if its file was replaced by an upgrade. An executor of
/// another version would not understand the agent.
pub const SAME_BINARY: &str = "/proc/self/exe";
