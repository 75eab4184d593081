//! The progress of the downloads and preparations that an attempt needs before it begins.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::AttemptId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loading {
    pub id: AttemptId,
    pub activity: Activity,
    /// The amount done, in the unit of the activity.
    pub done: u64,
    /// The total amount, or 0 if it is not known.
    pub total: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Activity {
    /// Rows that are read several times are counted each time.
    PreparingRows,
    /// Another worker prepares the rows.
    WaitingForRows,
    DownloadingData,
    DownloadingCheckpoint,
    /// A program, its container image, or a pretrained network.
    DownloadingFiles,
    UnpackingFiles,
    /// For this activity and the next two, several workers split the work between them.
    DecodingImages,
    WritingImages,
    ComputingFeatures,
}

/// Each activity with its name, its unit and its text.
#[rustfmt::skip]
const ACTIVITIES: [(Activity, &str, &str, &str); 9] = [
    (Activity::PreparingRows,         "preparing_rows",         "rows",  "prepares its data"),
    (Activity::WaitingForRows,        "waiting_for_rows",       "rows",  "waits while another worker prepares its data"),
    (Activity::DownloadingData,       "downloading_data",       "bytes", "downloads its data"),
    (Activity::DownloadingCheckpoint, "downloading_checkpoint", "bytes", "downloads its checkpoint"),
    (Activity::DownloadingFiles,      "downloading_files",      "bytes", "downloads its files"),
    (Activity::UnpackingFiles,        "unpacking_files",        "files", "unpacks its data"),
    (Activity::DecodingImages,        "decoding_images",        "parts", "decodes its images with other workers"),
    (Activity::WritingImages,         "writing_images",         "parts", "writes its prepared images with other workers"),
    (Activity::ComputingFeatures,     "computing_features",     "parts", "computes features with other workers"),
];

impl Activity {
    /// The name used in messages and JSON.
    pub fn name(self) -> &'static str {
        let (_, name, _, _) = ACTIVITIES[self as usize];
        name
    }

    pub fn named(name: &str) -> Option<Activity> {
        ACTIVITIES
            .iter()
            .find(|(_, row_name, _, _)| *row_name == name)
            .map(|(activity, ..)| *activity)
    }

    pub fn unit(self) -> &'static str {
        let (_, _, unit, _) = ACTIVITIES[self as usize];
        unit
    }
}

impl fmt::Display for Loading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, _, unit, text) = ACTIVITIES[self.activity as usize];
        let done = self.done;
        let total = self.total;
        let Some(percent) = done.saturating_mul(100).checked_div(total) else {
            return f.write_str(text);
        };
        if unit != "bytes" {
            return write!(f, "{text}: {done} of {total} {unit} ({percent} %)");
        }

        let (size, unit) = if total < 1 << 30 {
            (f64::from(1 << 20), "MiB")
        } else {
            (f64::from(1 << 30), "GiB")
        };
        let done = done as f64 / size;
        let total = total as f64 / size;
        write!(f, "{text}: {done:.1} of {total:.1} {unit} ({percent} %)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_activity_is_found_by_its_name() {
        for (activity, ..) in ACTIVITIES {
            assert_eq!(Activity::named(activity.name()), Some(activity));
        }
    }
}
