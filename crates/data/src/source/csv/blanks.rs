//! Tables whose values are separated, and perhaps aligned, by any number of blanks and tabs.

use std::io::{self, Read};

/// Leaves one blank between values, and none at the start and the end of a line. Quoted values stay
/// as they are.
pub(super) struct SingleBlanks<R> {
    inner: R,
    state: BlankScanState,
    /// Converted text, and how much of it has been read.
    out: Vec<u8>,
    read: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BlankScanState {
    LineStart,
    /// After blanks that follow a value.
    Between,
    Plain,
    Quoted,
    AfterQuote,
}

impl<R: Read> SingleBlanks<R> {
    pub fn new(inner: R) -> SingleBlanks<R> {
        SingleBlanks {
            inner,
            state: BlankScanState::LineStart,
            out: Vec::new(),
            read: 0,
        }
    }

    fn step(&mut self, byte: u8) {
        let before = self.state;
        self.state = match (before, byte) {
            (BlankScanState::Quoted, b'"') => BlankScanState::AfterQuote,
            (BlankScanState::Quoted, _) => BlankScanState::Quoted,
            (BlankScanState::LineStart, b' ' | b'\t') => return,
            (_, b' ' | b'\t') => BlankScanState::Between,
            (_, b'\r' | b'\n') => BlankScanState::LineStart,
            (
                BlankScanState::LineStart | BlankScanState::Between | BlankScanState::AfterQuote,
                b'"',
            ) => BlankScanState::Quoted,
            _ => BlankScanState::Plain,
        };
        match (before, self.state) {
            (_, BlankScanState::Between) => {}
            (BlankScanState::Between, BlankScanState::Plain | BlankScanState::Quoted) => {
                self.out.extend([b' ', byte])
            }
            _ => self.out.push(byte),
        }
    }
}

impl<R: Read> Read for SingleBlanks<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.out.len() {
            self.out.clear();
            self.read = 0;
            let count = self.inner.read(buffer)?;
            if count == 0 {
                return Ok(0);
            }
            buffer[..count].iter().for_each(|byte| self.step(*byte));
        }
        let count = (&self.out[self.read..]).read(buffer)?;
        self.read += count;
        Ok(count)
    }
}
