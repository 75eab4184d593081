//! The container of a trial, from start to end. The crate `launch` gets the image and builds the
//! command.

mod lost_files;
mod running;
mod trial;

pub use self::lost_files::keep_container_files;
pub use self::running::RunningContainer;
pub use self::trial::ContainerLauncher;
