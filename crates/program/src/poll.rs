//! How often this crate polls what it cannot wait for, such as the metrics file.

use std::time::Duration;

pub const READ_INTERVAL: Duration = Duration::from_millis(50);
