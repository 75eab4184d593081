//! Converts the data directory of an earlier release.

use bonfire_consensus::{Converter, DiskLog};
use bonfire_domain::stored;

use crate::app::has_commands;
use crate::config::data_dir::{DataDir, needs_conversion};
use crate::config::error::StartError;

const CONVERTER: Converter = Converter {
    entry: |entry| {
        if !has_commands(entry) {
            return Ok(None);
        }
        stored::convert_entry(entry).map_err(|error| error.to_string())
    },
    snapshot: |snapshot| stored::convert_snapshot(snapshot).map_err(|error| error.to_string()),
};

impl DataDir {
    /// Converts the directory if an earlier release has written it. Call this before anything
    /// writes state to the directory, and while its log is not open. Blocks on the disk.
    ///
    /// The earlier release can open the directory until all converted files are verified. After an
    /// interruption at any point, the next call finishes the conversion.
    ///
    /// # Errors
    /// The log is damaged, or the disk is full.
    pub(crate) fn convert(&self) -> Result<(), StartError> {
        if !needs_conversion(self.path()) {
            return Ok(());
        }

        let staged = DiskLog::stage_conversion(&self.log(), CONVERTER).map_err(StartError::Log)?;
        self.mark_converting()?;
        staged.commit().map_err(StartError::Log)?;
        self.mark_converted()?;

        tracing::info!(data = %self.path().display(), "converted the data directory of an earlier version");
        Ok(())
    }
}
