//! Guesses what a user's script does, by watching it run: `init` drafts a spec from that, and the
//! rehearsal checks a spec against it. No guess is a promise to users, and no trial depends on one.

pub mod init;
pub mod rehearsal;
mod scratch;
pub mod survey;

pub use scratch::Scratch;

pub const ABSOLUTE_PATHS: &str =
    "the command runs in a copy, but what it writes to absolute paths is really written";
