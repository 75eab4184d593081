//! Prepares the container of a trial: gets the image, chooses the mounts and variables, and builds
//! the command.

use std::collections::BTreeMap;
use std::fs;
use std::io::{PipeReader, PipeWriter};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_launch::container::Owner;
use bonfire_launch::container::image::{Image, ImageSource, Images};
use bonfire_launch::container::paths::{named_paths, warn_of_unmounted};
use bonfire_launch::container::runtime::Engine;
use bonfire_launch::container::{Container, options_for_nccl};
use bonfire_launch::python::python_dir;
use bonfire_launch::secrets::has_secret;
use bonfire_launch::variables::METRICS;
use bonfire_launch::variables::is_of_network;
use bonfire_runtime::protocol::frames::ExecutorMessage;

use super::super::{ProgramLaunch, run_to_end};
use super::running::RunningContainer;
use crate::affinity::ClaimedCores;
use crate::error::io_failed;
use crate::poll::READ_INTERVAL;

/// A Docker or Podman container that is ready to start, with the reader of the program's output and
/// the writer for the engine's output. See [`RunningContainer::prepare`].
pub type ContainerLauncher = (RunningContainer, (PipeReader, PipeWriter));

impl ProgramLaunch<'_> {
    fn engine(&self) -> Result<&Engine, AttemptEnd> {
        let engine = self.local.engine.as_ref();
        engine.ok_or_else(|| failed(Failure::Unusable, "this worker has no container engine"))
    }

    fn with_images<T>(&self, act: impl FnOnce(&Images<'_>) -> T) -> Result<T, AttemptEnd> {
        let trial = self.trial;
        // The download of a large image prints nothing for a long time.
        let progress = trial.outbox.progress_reporter();
        Ok(act(&Images {
            runtime: self.engine()?.runtime,
            folder: self.local.worker_dir.join("images"),
            run: &|command| run_to_end(trial, command, &self.secrets, &progress),
            wait: &|| {
                progress();
                trial.inbox.wait_end(READ_INTERVAL).is_none()
            },
            warn: &|text| trial.outbox.warn("image", text),
        }))
    }

    /// Gets the image and reports its digest.
    pub fn image(&self, name: &str) -> Result<Image, AttemptEnd> {
        let trial = self.trial;
        let local = self.local;
        let label = &trial.begin.order.label;
        let source = match (self.program.local_image(), &local.image) {
            (None, _) => ImageSource::Registry {
                name,
                sweep: label.rsplit_once('/').map_or(label, |(sweep, _)| sweep),
            },
            (Some(path), uploaded) => ImageSource::File {
                path: uploaded
                    .as_ref()
                    .map_or_else(|| self.folder.work.join(path), |file| file.path.clone()),
                is_sif: !self.program.has_image_archive(),
                digest: uploaded.as_ref().map(|file| file.blob.digest),
            },
        };
        let pinned = self.program.image_digest.as_deref();
        let found = self.with_images(|images| images.ensure(&source, pinned))?;
        let image = found.map_err(|e| self.failed_step(&format!("image {name}"), &e))?;
        eprintln!("image: {name}, {}", image.digest);
        if pinned.is_none() {
            let digest = image.digest.clone();
            trial
                .outbox
                .send(&ExecutorMessage::ImageResolved { digest });
        }
        Ok(image)
    }

    /// The command that runs `program` in a container, and for Docker and Podman the container's
    /// launcher.
    pub fn in_container(
        &self,
        image: &Image,
        program: &[String],
        cores: &ClaimedCores,
    ) -> Result<(Command, Option<ContainerLauncher>), AttemptEnd> {
        let engine = self.engine()?;
        let folder = &self.folder;
        let spool = &self.trial.begin.spool;
        let owner = fs::create_dir(&folder.home)
            .and_then(|()| fs::metadata(&folder.home))
            .map_err(io_failed("make a home folder"))?;
        let mounts = self.mounts(engine);
        let variables = &self.variables.0;
        let text = warn_of_unmounted(self.program, program, variables, &mounts, Path::exists);
        // The operator's options may mount anything.
        let text = text.map(|text| {
            if engine.options.is_empty() {
                text
            } else {
                format!("{text}. Ignore this if the worker's container options mount it")
            }
        });

        if let Some(text) = text.filter(|_| self.trial.is_reporter()) {
            self.trial.outbox.warn("mounts", &text);
        }

        self.warn_of_hidden_image_files(image, owner.uid())?;
        let is_detached = engine.runtime.is_detached();
        let is_hidden = |(name, value): &(&String, &String)| {
            let is_secret = self.program.secrets.contains(name) || has_secret(value, &self.secrets);
            // The worker finds and kills a program's processes by `METRICS`, so `docker run` and
            // the launcher must not have that variable.
            is_detached && is_shell_name(name) && (is_secret || *name == METRICS)
        };
        let (hidden, shown): (Vec<_>, Vec<_>) = variables.iter().partition(is_hidden);
        let shown = shown
            .into_iter()
            .map(|(name, value)| (name.clone(), value.clone()));

        let memory = self.trial.spec.resources.memory;
        let container = Container {
            engine,
            image,
            variables: &shown.collect(),
            secrets: &self.program.secrets,
            mounts,
            work: &folder.work,
            home: &folder.home,
            python: python_dir(&self.local.worker_dir),
            gpu: self.local.gpus.first().map(String::as_str),
            cores: cores.numbers(),
            memory_bytes_max: memory,
            user: (owner.uid(), owner.gid()),
            options: options_for_nccl(engine, !self.local.gpus.is_empty()),
        };

        let limit = memory.filter(|_| engine.has_daemon);
        let launcher = is_detached
            .then(|| RunningContainer::prepare(engine.runtime, spool, &hidden, limit))
            .transpose()
            .map_err(io_failed("prepare the container"))?;
        Ok((container.command(program, Some(spool)), launcher))
    }

    /// A path in `env` may be meant for the image. If this machine has the same path, the program
    /// gets the machine's files instead.
    fn warn_of_hidden_image_files(&self, image: &Image, user: u32) -> Result<(), AttemptEnd> {
        let engine = self.engine()?;
        let spool = &self.trial.begin.spool;
        let owner = Owner::of(spool.parent().unwrap_or(spool));
        let options = if engine.runtime.is_detached() {
            // With the name and the label of the trial's container, the check's container is also
            // removed after a kill.
            vec![
                format!("--name={}", owner.name(spool)),
                format!("--label={}", owner.label()),
            ]
        } else {
            (user == 0)
                .then(|| "--userns".to_owned())
                .into_iter()
                .collect::<Vec<_>>()
        };

        let mut paths = self.named_paths();
        paths.retain(|path| engine.source_of(path).is_some());
        match self.with_images(|images| images.paths_with_files(image, &paths, &options))? {
            Ok(hidden) if hidden.is_empty() => {}
            Ok(hidden) => {
                let text = format!(
                    "the program gets this worker's {} instead of the image's files at that path, because env names it. To use the \
                     image's, set the variable in the image or in command",
                    hidden.join(" and ")
                );
                self.trial.outbox.warn("hidden", &text);
            }
            // The attempt must end, and the check's container may still hold the name of the
            // trial's container.
            Err(error) if self.trial.inbox.wait_end(Duration::ZERO).is_some() => {
                return Err(self.failed_step("image", &error));
            }
            Err(error) => eprintln!("cannot check whether mounts hide files of the image: {error}"),
        }

        Ok(())
    }

    /// The files and folders of this machine that the spec's variables name.
    fn named_paths(&self) -> Vec<PathBuf> {
        let names = self.program.env.keys().chain(&self.program.env_names);
        named_paths(names.filter_map(|name| self.variables.0.get(name)))
    }

    /// The paths to mount, each with a flag that is true for a writable mount.
    fn mounts(&self, engine: &Engine) -> Vec<(PathBuf, bool)> {
        let local = self.local;
        let variables = &self.variables.0;
        let named = self.named_paths();
        // Such as the file in `NCCL_TOPO_FILE`.
        let network_variables = variables.iter().filter(|(name, _)| is_of_network(name));
        let network_paths = named_paths(network_variables.map(|(_, value)| value));
        let mut mounts: BTreeMap<PathBuf, bool> = network_paths
            .into_iter()
            .map(|path| (path, false))
            .collect();
        mounts.extend(named.into_iter().map(|path| (path, true)));
        mounts.retain(|path, _| engine.source_of(path).is_some());
        mounts.insert(self.trial.begin.spool.clone(), true);
        mounts.insert(python_dir(&local.worker_dir), false);
        let member_folders = self.folder.work.parent().map(folders_of_members);
        mounts.extend(
            member_folders
                .into_iter()
                .flatten()
                .map(|path| (path, true)),
        );
        // The files in `BONFIRE_DATA` are links.
        let cache = local.data.first().and_then(|file| file.path.parent());
        mounts.extend(cache.map(|cache| (cache.to_owned(), false)));
        mounts.extend(local.data_folder.clone().map(|folder| (folder, false)));
        mounts.extend(local.inputs_folder.clone().map(|folder| (folder, false)));
        mounts.into_iter().collect()
    }
}

/// The folder `own`, and the folders of the trial's other members on this worker: `trial-NAME-0`,
/// `trial-NAME-1` and so on. Without containers, a process can open a path that another process has
/// recorded, such as the path of the latest checkpoint.
fn folders_of_members(own: &Path) -> Vec<PathBuf> {
    let name = own.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let candidates = (0_u16..u16::MAX).map(|number| own.with_file_name(format!("{stem}{number}")));
    let existing = candidates.take_while(|path| path.is_dir());
    existing.chain([own.to_owned()]).collect()
}

fn is_shell_name(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    name.chars().all(is_allowed) && name.starts_with(|letter: char| !letter.is_ascii_digit())
}
