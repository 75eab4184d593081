//! What the finished stages of a program leave to the next stage.
//!
//! A checkpoint has the last checkpoint of each earlier stage, in the folders `stage-1` and so on.
//! After a restart, such a stage loads its folder and trains nothing. So the program's code between
//! the stages gets the same model as the first time.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};

use walkdir::WalkDir;

#[derive(Default)]
pub struct FinishedStages {
    pub checkpoints: Vec<OpenCheckpoint>,
    pub epochs: usize,
    pub steps: u64,
}

/// Where a stage begins.
pub enum StageStart {
    Fresh,
    Continued(PathBuf),
    /// An earlier process has finished the stage.
    Skipped(PathBuf),
}

/// The files of one stage in a checkpoint. They are kept open, because the worker deletes a
/// checkpoint after its upload.
#[derive(Default)]
pub struct OpenCheckpoint(Vec<(PathBuf, File)>);

impl FinishedStages {
    /// `resume`: the checkpoint from which the trial continues.
    pub fn start_of_next(&self, resume: Option<&Path>) -> StageStart {
        let Some(resume) = resume else {
            return StageStart::Fresh;
        };
        let finished = self.checkpoints.len();
        let own = stage_folder(resume, finished + 1);
        if own.exists() {
            StageStart::Skipped(own)
        } else if finished == 0 || stage_folder(resume, finished).exists() {
            StageStart::Continued(resume.to_owned())
        } else {
            StageStart::Fresh
        }
    }

    pub fn copy_into(&mut self, checkpoint: &Path) -> io::Result<()> {
        for (number, files) in (1..).zip(&mut self.checkpoints) {
            for (path, file) in &mut files.0 {
                let copy = stage_folder(checkpoint, number).join(path);
                fs::create_dir_all(copy.parent().unwrap_or(checkpoint))?;
                file.rewind()?;
                io::copy(file, &mut File::create(copy)?)?;
            }
        }
        Ok(())
    }
}

impl OpenCheckpoint {
    pub fn open(folder: &Path) -> io::Result<OpenCheckpoint> {
        let entries = WalkDir::new(folder).min_depth(1).into_iter();
        let mut files = Vec::new();
        for entry in
            entries.filter_entry(|entry| !entry.file_name().to_string_lossy().starts_with("stage-"))
        {
            let path = entry?.into_path();
            if path.is_file()
                && let Ok(relative) = path.strip_prefix(folder)
            {
                files.push((relative.to_owned(), File::open(&path)?));
            }
        }
        Ok(OpenCheckpoint(files))
    }
}

fn stage_folder(checkpoint: &Path, number: usize) -> PathBuf {
    checkpoint.join(format!("stage-{number}"))
}
