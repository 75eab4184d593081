//! Reads the whole lines that a running program has added to a file.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// A growing file, and the beginning of its last line.
pub struct FileTail(File, Vec<u8>);

impl FileTail {
    pub fn open(path: &Path) -> io::Result<FileTail> {
        Ok(FileTail(File::open(path)?, Vec::new()))
    }

    pub fn lines(&mut self) -> io::Result<Vec<u8>> {
        self.0.read_to_end(&mut self.1)?;
        let end = self
            .1
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |at| at + 1);
        Ok(self.1.drain(..end).collect())
    }
}
