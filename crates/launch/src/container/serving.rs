//! The container of a program that serves a model.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::num::NonZero;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use bonfire_domain::spec::Program;

use super::Container;
use super::image::{Image, ImageSource, Images};
use super::paths::named_paths;
use crate::container::runtime::{Engine, Runtime};
use crate::python::python_dir;
use crate::variables::{Variables, worker_variables};

const IMAGE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// For each kind of GPU: its name for [`Container::gpu`], a file of its driver, and the variable
/// that selects among them.
const GPUS: [(&str, &str, &str); 2] = [
    ("cuda:0", "/dev/nvidiactl", "CUDA_VISIBLE_DEVICES"),
    ("rocm:0", "/dev/kfd", "ROCR_VISIBLE_DEVICES"),
];

struct ServingContainer {
    engine: Engine,
    image: Image,
    variables: BTreeMap<String, String>,
    secrets: Vec<String>,
    mounts: Vec<(PathBuf, bool)>,
    work: PathBuf,
    home: PathBuf,
    gpu: Option<&'static str>,
    user: (u32, u32),
}

impl Runtime {
    /// Gets the image of `program`, with the digest that it had in training. Returns a function
    /// that makes the command for it.
    ///
    /// - `uploaded`: the file of the image, if it was uploaded.
    /// - `folder`: mounted. It contains `work`, and `home` with the Python module.
    /// - `uses_gpu`: whether the program gets the GPUs of this machine.
    ///
    /// # Errors
    /// A message for the user.
    pub fn for_serving(
        program: &Program,
        uploaded: Option<&Path>,
        [folder, work, home]: [&Path; 3],
        uses_gpu: bool,
    ) -> Result<Box<dyn Fn() -> Command + Send>, String> {
        let name = program.image.as_deref().unwrap_or_default();
        let engine = Engine::connect().map_err(|e| format!("it runs in the image {name}: {e}"))?;
        let source = match program.local_image() {
            None => ImageSource::Registry { name, sweep: "" },
            Some(path) => ImageSource::File {
                path: uploaded.map_or_else(|| work.join(path), Path::to_owned),
                is_sif: !program.has_image_archive(),
                digest: None,
            },
        };

        let images = Images {
            runtime: engine.runtime,
            folder: folder.join("images"),
            run: &run,
            wait: &|| {
                std::thread::sleep(IMAGE_POLL_INTERVAL);
                true
            },
            warn: &|text| tracing::warn!("{text}"),
        };
        let found = images.ensure(&source, program.image_digest.as_deref());
        let image = found.map_err(|error| format!("image {name}: {error}"))?;

        let own = worker_variables();
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        let variables = Variables::new(program, &own, threads);
        let Variables(mut variables) =
            variables.map_err(|name| format!("the variable {name} is not set"))?;
        let mut gpu = None;

        for (kind, driver, selector) in GPUS {
            let selected = own.get(selector);
            variables.extend(selected.map(|value| (selector.to_owned(), value.clone())));
            let is_visible = selected.is_none_or(|value| !value.is_empty());
            if uses_gpu && is_visible && Path::new(driver).exists() {
                gpu.get_or_insert(kind);
            }
        }

        let mut paths = named_paths(program.env.values());
        paths.retain(|path| !path.starts_with(folder));
        paths.push(folder.to_owned());
        let owner = fs::metadata(home).map_err(|e| format!("cannot read its home folder: {e}"))?;
        let container = ServingContainer {
            engine,
            image,
            variables,
            secrets: program.secrets.clone(),
            mounts: paths.into_iter().map(|path| (path, true)).collect(),
            work: work.to_owned(),
            home: home.to_owned(),
            gpu,
            user: (owner.uid(), owner.gid()),
        };

        let command = program.serve.clone();
        Ok(Box::new(move || container.command(&command)))
    }
}

impl ServingContainer {
    /// The command that runs `program` in the container.
    fn command(&self, program: &[String]) -> Command {
        let container = Container {
            engine: &self.engine,
            image: &self.image,
            variables: &self.variables,
            secrets: &self.secrets,
            mounts: self.mounts.clone(),
            work: &self.work,
            home: &self.home,
            python: python_dir(&self.home),
            gpu: self.gpu,
            cores: Vec::new(),
            memory_bytes_max: None,
            user: self.user,
            options: Vec::new(),
        };
        container.command(program, None)
    }
}

/// Runs a command of the runtime, with its output on stderr.
fn run(mut command: Command) -> Result<(), String> {
    let status = command.stdin(Stdio::null()).stdout(io::stderr()).status();
    match status.map_err(|e| format!("cannot start the runtime: {e}"))? {
        status if status.success() => Ok(()),
        status => Err(format!(
            "the runtime has failed ({status}); its output says why"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_and_podman_pass_on_the_requests() {
        for runtime in [Runtime::Docker, Runtime::Podman] {
            let container = ServingContainer {
                engine: Engine::plain(runtime),
                image: Image {
                    name: "IMAGE".to_owned(),
                    ..Image::default()
                },
                variables: BTreeMap::new(),
                secrets: Vec::new(),
                mounts: Vec::new(),
                work: "/s/files".into(),
                home: "/s/home".into(),
                gpu: None,
                user: (1_000, 100),
            };
            let command = container.command(&["serve".to_owned()]);
            let mut options = command.get_args().take_while(|word| *word != "IMAGE");
            assert!(options.any(|word| word == "--interactive"));
        }
    }
}
