//! Shows the progress of an upload, download or import.

use std::time::{Duration, Instant};

use bonfire_client::text;
use indicatif::ProgressBar;

use super::{LINE_EVERY, Mode, mode, style};
use crate::output::message::{MessageKind, tell};

/// Operations that are shorter than this show no progress.
const SILENT_MAX: Duration = Duration::from_secs(1);

/// Progress of a transfer of bytes or rows.
pub struct Transfer {
    what: String,
    unit: &'static str,
    mode: Mode,
    began: Instant,
    bar: Option<ProgressBar>,
}

impl Transfer {
    /// `unit` is `bytes`, or what is counted, such as `rows`.
    pub fn new(what: impl Into<String>, unit: &'static str) -> Transfer {
        Transfer {
            what: what.into(),
            unit,
            mode: mode(),
            began: Instant::now(),
            bar: None,
        }
    }

    pub fn update(&mut self, done: u64, total: Option<u64>) {
        if self.began.elapsed() < SILENT_MAX {
            return;
        }
        match &mut self.mode {
            Mode::Quiet => {}
            Mode::Terminal => {
                let what = self.what.clone();
                let unit = self.unit;
                let bar = self.bar.get_or_insert_with(|| bar(&what, unit, total));
                bar.set_position(done);
            }
            Mode::Lines { last } => {
                if last.is_none_or(|at| at.elapsed() >= LINE_EVERY) {
                    *last = Some(Instant::now());
                    let what = &self.what;
                    let unit = self.unit;
                    let text = format!("{what}: {}", amount(done, total, unit));
                    tell(&MessageKind::Transfer { done, total, unit }, &text);
                }
            }
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn bar(what: &str, unit: &str, total: Option<u64>) -> ProgressBar {
    let amount = if unit == "bytes" {
        "{bytes}/{total_bytes} {bytes_per_sec} {eta}".to_owned()
    } else {
        format!("{{human_pos}}/{{human_len}} {unit} {{per_sec}} {{eta}}")
    };
    let bar = match total {
        Some(total) => {
            ProgressBar::new(total).with_style(style(&format!("{{msg}} {{wide_bar}} {amount}")))
        }
        None => ProgressBar::new_spinner(),
    };
    bar.with_message(what.to_owned())
}

fn amount(done: u64, total: Option<u64>, unit: &str) -> String {
    let size = |n: u64| {
        if unit == "bytes" {
            text::bytes(n)
        } else {
            format!("{n} {unit}")
        }
    };
    match total {
        Some(total) if total > 0 => format!(
            "{} of {} ({} %)",
            size(done),
            size(total),
            done * 100 / total
        ),
        _ => size(done),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_readable() {
        assert_eq!(amount(512, Some(1024), "bytes"), "512 B of 1.0 KiB (50 %)");
        assert_eq!(amount(5, None, "rows"), "5 rows");
        assert_eq!(amount(0, Some(0), "rows"), "0 rows");
    }
}
