//! Reads the outer one of nested progress bars, as tqdm draws them. No I/O.
//!
//! Of other lines, only the last state counts. But an outer bar's line only ends when the next inner bar opens. With Lightning, that is
//! at the next validation: the bar then shows the new epoch with the old value. So its value is read when it appears.

use std::ops::Range;

const CURSOR_UP: &str = "\x1b[A";
const STATE_BYTES_MAX: usize = 4_096;

fn is_bar(text: &str) -> bool {
    text.trim_end().ends_with(']')
}

/// Finds the states of an outer bar in the output.
#[derive(Default)]
pub struct States {
    /// The output since the last carriage return.
    state: Vec<u8>,
    /// Whether the cursor has gone back up in this line.
    pub is_outer: bool,
}

impl States {
    /// Takes a piece of a line. Returns the states that are complete, each with a carriage return at its end.
    pub fn add(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut found = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\r') {
            let room = STATE_BYTES_MAX - self.state.len();
            self.state.extend(piece.iter().take(room));
            let text = String::from_utf8_lossy(&self.state);
            // tqdm writes the carriage return before a state, so the next one cannot be awaited.
            if self.is_outer && is_bar(&text) {
                found.push(format!("{}\r", text.trim_end()));
            }
            match piece.last() {
                Some(b'\r') => self.is_outer |= text.contains(CURSOR_UP),
                Some(b'\n') => self.is_outer = false,
                _ => continue,
            }
            self.state.clear();
        }
        found
    }
}

/// Decides which of those states have a new value of the objective.
#[derive(Default)]
pub struct Repeats {
    /// The last value that an outer bar has shown.
    value: Option<String>,
    /// Set if the present line has had states with a value: whether one was taken.
    is_taken: Option<bool>,
}

impl Repeats {
    /// Takes a line or a state. If its bar only repeats a value, returns what follows the bar: a message may have been printed there.
    ///
    /// - `value`: the place of the objective in `text`.
    pub fn skip<'a>(
        &mut self,
        text: &'a str,
        value: Option<Range<usize>>,
        has_epoch: bool,
    ) -> Option<&'a str> {
        let is_state = text.ends_with('\r') && is_bar(text);
        let was_taken = self.is_taken;
        self.is_taken = was_taken.filter(|_| is_state);
        let Some(value) = value else {
            return is_state.then_some("");
        };
        let (_, rest) = text[value.end..].split_once(']')?;
        let is_same = self.value.as_deref() == Some(&text[value.clone()]);
        // Two epochs may have the same value. It is taken at once if the bar names its epoch, and otherwise at the end of the line.
        let is_due = match is_state {
            true => has_epoch && was_taken != Some(true),
            false => was_taken == Some(false),
        };
        let is_taken = !is_same || is_due;
        if is_state {
            self.value = Some(text[value].to_owned());
            self.is_taken = Some(is_taken || was_taken == Some(true));
        }
        (!is_taken).then_some(rest)
    }
}
