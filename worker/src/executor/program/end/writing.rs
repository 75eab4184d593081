//! Notices whether a program is writing something large, such as a checkpoint.

use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Minimum time between two looks. With many files, the pause is `PAUSE_FACTOR` times as long as a look.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
const PAUSE_FACTOR: u32 = 4;
/// Logs grow by less between two looks.
const CHANGE_BYTES_MIN: u64 = 1 << 20;

pub(super) struct Writing {
    folders: Vec<PathBuf>,
    /// The size of all files at the last look, and the time of the next one.
    look: Option<(u64, Instant)>,
    has_compared: bool,
    last_write: Option<Instant>,
}

impl Writing {
    pub fn new(folders: Vec<PathBuf>) -> Writing {
        Writing {
            folders,
            look: None,
            has_compared: false,
            last_write: None,
        }
    }

    /// When the size of the files was last seen to change. Until the second look, it is assumed that it does.
    pub fn last_write(&mut self) -> Option<Instant> {
        let now = Instant::now();
        if self.look.is_none_or(|(_, next)| now >= next) {
            let bytes = self.size();
            let next = Instant::now() + LOOK_INTERVAL.max(now.elapsed() * PAUSE_FACTOR);
            if let Some((before, _)) = self.look.replace((bytes, next)) {
                self.has_compared = true;
                if before.abs_diff(bytes) >= CHANGE_BYTES_MIN {
                    self.last_write = Some(Instant::now());
                }
            }
        }
        let assumed = (!self.has_compared).then(Instant::now);
        self.last_write.or(assumed)
    }

    fn size(&self) -> u64 {
        let walk = |folder| {
            ignore::WalkBuilder::new(folder)
                .standard_filters(false)
                .build()
        };
        let entries = self.folders.iter().flat_map(walk).flatten();
        let sizes = entries.filter_map(|entry| Some(entry.metadata().ok()?.len()));
        sizes.sum()
    }
}
