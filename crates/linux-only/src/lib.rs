//! Only builds for other systems than Linux depend on this crate. All our crates then wait for it,
//! so the user gets this one error instead of dozens about missing system calls.

compile_error!(
    "bonfire runs only on Linux: on Windows, build it in WSL 2; on macOS, in a Linux virtual machine or container, or on a server through ssh"
);
