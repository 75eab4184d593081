//! Shows progress: bars on a terminal, otherwise a message every few seconds.

mod transfer;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use bonfire_client::sweep::progress::SweepProgress;
use bonfire_client::text;
use bonfire_domain::cluster::TrialState;
use bonfire_domain::model::time_use::PARALLEL_OVERHEAD;
use bonfire_domain::view::WarningDocument;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

use super::message::{MessageKind, tell};
use super::{is_json_lines, is_quiet, note, warn_always};

pub use transfer::Transfer;

/// Time between two plain lines.
const LINE_EVERY: Duration = Duration::from_secs(5);
/// A warning that is older than this may have scrolled away, so it is repeated before the result.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

enum Mode {
    Quiet,
    Lines { last: Option<Instant> },
    Terminal,
}

fn mode() -> Mode {
    if is_quiet() {
        Mode::Quiet
    } else if std::io::stderr().is_terminal() && !is_json_lines() {
        Mode::Terminal
    } else {
        Mode::Lines { last: None }
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

/// Shows a running sweep.
pub struct Display {
    mode: Mode,
    bars: Option<(MultiProgress, ProgressBar, ProgressBar)>,
    /// The progress in the last message.
    told: Option<SweepProgress>,
    /// When the warning of each topic was shown.
    warned: BTreeMap<String, Instant>,
}

impl Display {
    pub fn new() -> Display {
        Display {
            mode: mode(),
            bars: None,
            told: None,
            warned: BTreeMap::new(),
        }
    }

    pub fn show(&mut self, progress: &SweepProgress) {
        self.show_warnings(&progress.warnings, false);
        match &mut self.mode {
            Mode::Quiet => {}
            Mode::Lines { last } => {
                // Programs draw their own bars, so they get each change. The coordinator sends at
                // most four a second.
                let is_news = |told| is_json_lines() && progress.differs_from(told);
                if last.is_none_or(|at| at.elapsed() >= LINE_EVERY)
                    || self.told.as_ref().is_some_and(is_news)
                {
                    *last = Some(Instant::now());
                    tell(&message(progress), &progress.line());
                    self.told = Some(progress.clone());
                }
            }
            Mode::Terminal => {
                let (_, bar, trials) = self.bars.get_or_insert_with(|| bars(progress));
                if let Some(limit) = progress.limit {
                    // An edit may have changed the limit, and repeats come on top of it.
                    bar.set_length(limit.max(progress.counts.values().sum()).into());
                }
                bar.set_position(u64::from(progress.done));
                bar.set_message(progress.pace());
                trials.set_message(table(progress));
            }
        }
    }

    /// Prints the new warnings of trials, also with `--quiet`. Those about the spec were printed
    /// when it was read.
    pub fn show_warnings(&mut self, warnings: &[WarningDocument], is_end: bool) {
        let repeats = is_end && !is_json_lines() && !is_quiet();
        for warning in warnings.iter().filter(|one| !one.trials.is_empty()) {
            let shown = self.warned.get(&warning.topic);
            // Advice on speed casts no doubt on the result.
            let repeats = repeats && warning.topic != PARALLEL_OVERHEAD;
            if shown.is_none_or(|at| repeats && at.elapsed() >= REPEAT_AFTER) {
                self.warned.insert(warning.topic.clone(), Instant::now());
                self.above_bars(|| warn_always(&text::visible(&warning.line())));
            }
        }
    }

    /// Prints a permanent line above the table.
    pub fn note(&self, line: &str) {
        self.above_bars(|| note(line));
    }

    /// Like [`Display::note`], for a line that a trial has printed.
    pub fn log(&self, trial: &str, line: &str) {
        self.above_bars(|| tell(&MessageKind::TrialLog { trial }, line));
    }

    fn above_bars(&self, print: impl FnOnce()) {
        match &self.bars {
            Some((all, _, _)) => all.suspend(print),
            None => print(),
        }
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        if let Some((all, bar, table)) = &self.bars {
            bar.finish_and_clear();
            table.finish_and_clear();
            let _ = all.clear();
        }
    }
}

fn bars(progress: &SweepProgress) -> (MultiProgress, ProgressBar, ProgressBar) {
    let all = MultiProgress::new();
    let bar = match progress.limit {
        Some(limit) => ProgressBar::new(u64::from(limit)).with_style(style(
            "{elapsed_precise} {wide_bar} {pos}/{len} trials {msg}",
        )),
        None => ProgressBar::new_spinner()
            .with_style(style("{elapsed_precise} {spinner} {pos} trials {msg}")),
    };
    let bar = all.add(bar);
    let table = all.add(ProgressBar::new_spinner().with_style(style("{msg}")));
    bar.enable_steady_tick(Duration::from_millis(250));
    (all, bar, table)
}

fn message(progress: &SweepProgress) -> MessageKind<'_> {
    MessageKind::Progress {
        sweep: &progress.sweep,
        state: progress.state.name(),
        reason: progress.reason.as_deref(),
        loading: &progress.loading,
        counts: &progress.counts,
        limit: progress.limit,
        metric: &progress.metric,
        best: progress.best.as_ref(),
        seconds: progress.seconds,
        seconds_left: progress.seconds_left(),
    }
}

/// A line for each running trial.
fn table(progress: &SweepProgress) -> String {
    let mut out = String::new();
    for t in &progress.running {
        let value = text::optional(t.value);
        let (length, unit) = t.length();
        let length = match t.epochs_trained {
            Some(_) => text::epochs(t.fractional_epochs()),
            None => length.to_string(),
        };
        let worker = t.worker.iter().map(|worker| format!(" on {worker}"));
        let line = format!(
            "  {}{}  {unit} {length}  {} {value}  {}",
            t.trial,
            worker.collect::<String>(),
            progress.metric,
            text::parameters(&t.parameters)
        );
        out.push_str(&text::cut(&text::visible(&line), 99));
        out.push('\n');
    }
    let more =
        (progress.count(TrialState::Running) as usize).saturating_sub(progress.running.len());
    if more > 0 && !progress.running.is_empty() {
        out.push_str(&format!("  and {more} more\n"));
    }
    out.push_str(&text::wrap(&progress.parts(), "; ", 99));
    out
}
