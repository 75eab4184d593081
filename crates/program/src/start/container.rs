//! The container of a trial, from its start to its end. The crate `launch` gets its image and makes its command.

mod lost;
mod running;
mod trial;

pub use self::lost::warn_of_lost_files;
pub use self::running::Running;
pub use self::trial::Launcher;
