//! Normalises the quotes and line ends of a CSV file before it is parsed.
//!
//! All lines then end in `\n`, so that line numbers are correct. A quote inside a quoted value is
//! doubled, even if Spark or MySQL escaped it with a backslash. A quote that is not closed is an
//! error, because the rest of the file would belong to the quoted value. In the last line it can be
//! allowed, because it affects no other row there.

use std::io::{self, Read};

/// Bytes read at a time.
const CHUNK: usize = 1 << 16;

pub(super) struct QuoteNormaliser<R> {
    inner: R,
    delimiter: u8,
    /// Whether a quote inside a quoted value is written `\"`.
    has_escapes: bool,
    /// Whether the last line may end inside a quoted value.
    allows_cut_off: bool,
    /// Whether the last line ends inside a quoted value. Known once that line has been read.
    pub is_cut_off: bool,
    state: QuoteScanState,
    /// Number of backslashes right before the current byte. They are written later, since the next
    /// byte may be a quote.
    backslashes: usize,
    /// Whether the last byte was a `\r` that ended a line.
    after_return: bool,
    line: u64,
    /// The line on which the current quoted value begins.
    quote_line: u64,
    /// Normalised text, and how much of it has been read.
    out: Vec<u8>,
    read: usize,
    chunk: Vec<u8>,
    row_bytes_left: u64,
    row_bytes_max: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QuoteScanState {
    /// At the start of a value.
    Start,
    Plain,
    Quoted,
    /// After a quote that may end the value.
    AfterQuote,
}

impl<R: Read> QuoteNormaliser<R> {
    pub fn new(
        inner: R,
        delimiter: u8,
        has_escapes: bool,
        allows_cut_off: bool,
        row_bytes_max: u64,
    ) -> QuoteNormaliser<R> {
        QuoteNormaliser {
            inner,
            delimiter,
            has_escapes,
            allows_cut_off,
            is_cut_off: false,
            state: QuoteScanState::Start,
            backslashes: 0,
            after_return: false,
            line: 1,
            quote_line: 0,
            out: Vec::new(),
            read: 0,
            chunk: vec![0; CHUNK],
            row_bytes_left: row_bytes_max,
            row_bytes_max,
        }
    }

    /// Called after each complete row, since the byte limit applies to each row.
    pub fn next_row(&mut self) {
        self.row_bytes_left = self.row_bytes_max;
    }

    fn normalise_chunk(&mut self) -> io::Result<()> {
        let has_line_end = self.out.last() == Some(&b'\n');
        self.out.clear();
        self.read = 0;
        let mut chunk = std::mem::take(&mut self.chunk);
        let count = self.inner.read(&mut chunk);
        if let Ok(count) = count {
            self.add(&chunk[..count])?;
        }
        self.chunk = chunk;
        if count? == 0 && self.state == QuoteScanState::Quoted && !self.is_cut_off {
            let last_line = self.line - u64::from(has_line_end);
            self.is_cut_off = self.allows_cut_off && self.quote_line == last_line;
            if !self.is_cut_off {
                return Err(self.quote_error("is never closed"));
            }
        }
        Ok(())
    }

    fn add(&mut self, chunk: &[u8]) -> io::Result<()> {
        let is_simple = matches!(self.state, QuoteScanState::Start | QuoteScanState::Plain)
            && !self.after_return
            && !chunk.iter().any(|b| *b == b'"' || *b == b'\r');
        if let (true, Some(last)) = (is_simple, chunk.last()) {
            self.out.extend_from_slice(chunk);
            self.line += chunk.iter().filter(|b| **b == b'\n').count() as u64;
            self.state = match *last {
                b if b == self.delimiter || b == b'\n' => QuoteScanState::Start,
                _ => QuoteScanState::Plain,
            };
            return Ok(());
        }
        chunk.iter().try_for_each(|byte| self.step(*byte))
    }

    fn step(&mut self, byte: u8) -> io::Result<()> {
        if std::mem::take(&mut self.after_return) && byte == b'\n' {
            return Ok(());
        }
        if self.state == QuoteScanState::Quoted {
            self.step_quoted(byte);
            return Ok(());
        }
        match byte {
            b'\r' | b'\n' => {
                self.after_return = byte == b'\r';
                self.line += 1;
                self.state = QuoteScanState::Start;
                self.out.push(b'\n');
                return Ok(());
            }
            b'"' if self.state == QuoteScanState::Start => {
                self.quote_line = self.line;
                self.state = QuoteScanState::Quoted;
            }
            b'"' if self.state == QuoteScanState::AfterQuote => self.state = QuoteScanState::Quoted,
            byte if byte == self.delimiter => self.state = QuoteScanState::Start,
            _ if self.state == QuoteScanState::AfterQuote && self.quote_line < self.line => {
                let problem = format!("ends in the middle of a value in line {}", self.line);
                return Err(self.quote_error(&problem));
            }
            _ => self.state = QuoteScanState::Plain,
        }
        self.out.push(byte);
        Ok(())
    }

    fn step_quoted(&mut self, byte: u8) {
        if self.has_escapes && byte == b'\\' {
            self.backslashes += 1;
            return;
        }
        let backslashes = std::mem::take(&mut self.backslashes);
        let is_escaped = byte == b'"' && backslashes % 2 == 1;
        let kept = if byte == b'"' {
            backslashes / 2
        } else {
            backslashes
        };
        self.out.extend(std::iter::repeat_n(b'\\', kept));
        match byte {
            b'"' if is_escaped => self.out.push(b'"'),
            b'"' => self.state = QuoteScanState::AfterQuote,
            b'\n' => self.line += 1,
            _ => {}
        }
        self.out.push(byte);
    }

    /// - `problem`: follows "a quote is opened here and".
    fn quote_error(&self, problem: &str) -> io::Error {
        let problem = format!(
            "line {}: a quote (\") is opened here and {problem}: close it, or write \"\" for a quote inside a quoted value",
            self.quote_line
        );
        io::Error::new(io::ErrorKind::InvalidData, problem)
    }
}

impl<R: Read> Read for QuoteNormaliser<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.row_bytes_left == 0 {
            let problem = match self.state {
                QuoteScanState::Quoted => {
                    return Err(self.quote_error("is not closed within the maximum size of a row"));
                }
                _ => format!(
                    "a row is longer than {} bytes: check that the file has line breaks",
                    self.row_bytes_max
                ),
            };
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        // A chunk may have no output: a `\n` after a `\r`, or backslashes.
        while self.read == self.out.len() {
            let before = (self.after_return, self.backslashes);
            self.normalise_chunk()?;
            if self.out.is_empty() && before == (self.after_return, self.backslashes) {
                return Ok(0);
            }
        }
        let count = buffer.len().min(self.out.len() - self.read);
        buffer[..count].copy_from_slice(&self.out[self.read..self.read + count]);
        self.read += count;
        self.row_bytes_left = self.row_bytes_left.saturating_sub(count as u64);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a text at once, and one byte at a time.
    #[track_caller]
    fn check(text: &str, backslash: bool, expected: Result<&str, &str>) {
        struct Slow<'a>(&'a [u8]);
        impl Read for Slow<'_> {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                let count = self.0.len().min(1);
                buffer[..count].copy_from_slice(&self.0[..count]);
                self.0 = &self.0[count..];
                Ok(count)
            }
        }
        let sources: [Box<dyn Read>; 2] =
            [Box::new(text.as_bytes()), Box::new(Slow(text.as_bytes()))];
        for source in sources {
            let mut out = String::new();
            let mut normaliser = QuoteNormaliser::new(source, b',', backslash, false, 1 << 20);
            let read = normaliser.read_to_string(&mut out);
            match expected {
                Ok(expected) => {
                    read.unwrap_or_else(|e| panic!("{text:?}: {e}"));
                    assert_eq!(out, expected, "{text:?}");
                }
                Err(part) => {
                    let error = read.expect_err(text).to_string();
                    assert!(error.contains(part), "{error}");
                }
            }
        }
    }

    #[test]
    fn line_ends_outside_quotes_become_line_feeds() {
        check("a,b\r\n1,2\r\n\r\n", false, Ok("a,b\n1,2\n\n"));
        check("a\r1\r2", false, Ok("a\n1\n2"));
        check("\"a\r\nb\",1\r\n", false, Ok("\"a\r\nb\",1\n"));
    }

    #[test]
    fn escaped_quotes_become_doubled_quotes() {
        check("\"say \\\"hi\\\"\",1\n", true, Ok("\"say \"\"hi\"\"\",1\n"));
        check("\"c:\\dir\\\\\",1\n", true, Ok("\"c:\\dir\\\",1\n"));
        check("\"c:\\dir\\\",1\n", false, Ok("\"c:\\dir\\\",1\n"));
        check("a\\\"b,1\n", true, Ok("a\\\"b,1\n"));
    }

    #[test]
    fn error_for_an_open_quote_has_its_line() {
        check("a\n1\n\"5 inch\n2\n", false, Err("line 3: a quote"));
        check("a\n\"5 inch\n2\n\"x\",1\n", false, Err("in line 4"));
        check("a\n\"5\" inch\n", false, Ok("a\n\"5\" inch\n"));
        check("a\n\"two\nlines\"\n", false, Ok("a\n\"two\nlines\"\n"));
    }
}
