//! `package`: writes a model with its server as a container image, without Docker. The same model
//! gives the same bytes.
//!
//! Source of the format: <https://github.com/opencontainers/image-spec/blob/main/image-layout.md>.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bonfire_client::{Error, cannot_write};
use bonfire_serving::manifests::{self, PORT};
use bonfire_serving::model::TrainedModel;
use flate2::{Compression, GzBuilder};
use object::NativeEndian;
use object::elf::FileHeader64;
use object::read::elf::{FileHeader, ProgramHeader};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::args::{Global, Package};
use crate::output::errors::{Exit, Outcome};
use crate::output::{note, print_result};

/// An unprivileged user.
const USER: &str = "65532:65532";
const CERTIFICATES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Files of a layer with their modes, by path without the leading slash.
type Files = BTreeMap<String, (Vec<u8>, u32)>;

pub async fn package(global: &Global, args: &Package) -> Outcome {
    if args.kubernetes.is_some() && args.replicas == 0 {
        let text = "--replicas must be at least 1 for the autoscaler of Kubernetes";
        return Err(Error::invalid(text));
    }

    let (trained, _) = super::find(global, &args.model).await?;
    if trained.is_program() {
        let text = format!(
            "{} was saved by a program; build an image that contains that program",
            args.model
        );
        return Err(Error::invalid(text));
    }

    trained.check_servable()?;
    let to = &args.image;
    if to.exists() {
        let text = format!("{} already exists", to.display());
        return Err(Error::invalid(text).hint("name a new folder"));
    }

    let image = Image::of(&trained)
        .map_err(|e| Error::failed(format!("cannot read the program and its libraries: {e}")))?;
    let name = args.name.clone().unwrap_or_else(|| image.reference.clone());
    let digest = image.write(to, &name).map_err(cannot_write(to))?;
    let service = manifests::Service {
        name: &trained.name,
        image: &name,
        replicas: args.replicas,
        architecture: architecture(),
        weights_bytes: trained.weights.len() as u64,
    };

    let mut files = vec![to.display().to_string()];
    if let Some(file) = &args.kubernetes {
        fs::write(file, service.kubernetes()).map_err(cannot_write(file))?;
        files.push(file.display().to_string());
    }

    if let Some(folder) = &args.ecs {
        fs::create_dir_all(folder).map_err(cannot_write(folder))?;
        for (name, document) in service.ecs() {
            let path = folder.join(name);
            fs::write(&path, format!("{document:#}\n")).map_err(cannot_write(&path))?;
            files.push(path.display().to_string());
        }
    }

    let document = json!({ "image": image.reference, "digest": digest, "files": files });
    print_result(&document, || {
        format!("{} is written to {}", image.reference, files.join(", "))
    })?;
    note(&format!(
        "copy it with: skopeo copy oci:{}:{} docker://{name}",
        to.display(),
        image.tag()
    ));

    if args.ecs.is_some() {
        note(&service.ecs_instructions());
    }

    Ok(Exit::Done)
}

struct Image {
    /// `NAME:VERSION`
    reference: String,
    /// Folders of the shared libraries, for `LD_LIBRARY_PATH`.
    library_folders: BTreeSet<String>,
    /// The server and the model. The first layer is the same for all models, so that it is only
    /// pushed once.
    layers: [Files; 2],
    /// Name of the model for clients of the server.
    name: String,
}

impl Image {
    fn of(trained: &TrainedModel) -> io::Result<Image> {
        let program = fs::read(std::env::current_exe()?)?;
        let mut server = Files::new();
        let mut library_folders = BTreeSet::new();
        for path in loaded_libraries()? {
            let bytes = fs::read(&path)?;
            library_folders.extend(path.parent().map(|folder| folder.display().to_string()));
            for link in links_to(&path)? {
                server.insert(relative(&link), (bytes.clone(), 0o755));
            }
            server.insert(relative(&path), (bytes, 0o755));
        }

        if let Some(dynamic_loader) = dynamic_loader(&program) {
            let bytes = fs::read(&dynamic_loader)?;
            server.insert(relative(Path::new(&dynamic_loader)), (bytes, 0o755));
        }

        if let Ok(certificates) = fs::read(CERTIFICATES) {
            server.insert(relative(Path::new(CERTIFICATES)), (certificates, 0o644));
        }

        server.insert("bonfire".to_owned(), (program, 0o755));
        let version = trained.version.clone().unwrap_or_else(|| "1".to_owned());
        let mut description = trained.description.clone();
        description.version = Some(version.clone());
        description.weights_digest = Some(bonfire_domain::Digest::of(&trained.weights));
        let model = [
            ("model/model.safetensors", trained.weights.to_vec()),
            ("model/model.json", serde_json::to_vec(&description)?),
        ]
        .map(|(path, bytes)| (path.to_owned(), (bytes, 0o644)));
        let name = manifests::dns_label(&trained.name);
        Ok(Image {
            reference: format!("{name}:{version}"),
            library_folders,
            layers: [server, model.into()],
            // As `serve` does, without the number of a trial.
            name: trained.name.split('/').next().unwrap_or("model").to_owned(),
        })
    }

    fn tag(&self) -> &str {
        self.reference.rsplit(':').next().unwrap_or("1")
    }

    /// Writes the image in the OCI layout, and returns the digest of its manifest. `name`: the one
    /// that it gets when it is loaded.
    fn write(&self, to: &Path, name: &str) -> io::Result<String> {
        let blobs = to.join("blobs/sha256");
        fs::create_dir_all(&blobs)?;
        let put = |bytes: &[u8], kind: &str| {
            let hex = sha256(bytes);
            fs::write(blobs.join(&hex), bytes)?;
            let kind = format!("application/vnd.oci.image.{kind}");
            Ok::<_, io::Error>(
                json!({ "mediaType": kind, "digest": format!("sha256:{hex}"), "size": bytes.len() }),
            )
        };

        let mut layers = Vec::new();
        let mut diff_ids = Vec::new();
        for files in &self.layers {
            let archive = pack(files)?;
            diff_ids.push(format!("sha256:{}", sha256(&archive)));
            let mut compressed = GzBuilder::new()
                .mtime(0)
                .write(Vec::new(), Compression::default());
            compressed.write_all(&archive)?;
            layers.push(put(&compressed.finish()?, "layer.v1.tar+gzip")?);
        }

        let folders: Vec<&str> = self.library_folders.iter().map(String::as_str).collect();
        let listen = format!("0.0.0.0:{PORT}");
        let config = json!({
            "architecture": architecture(),
            "os": "linux",
            "config": {
                "User": USER,
                "Env": ["PATH=/", format!("LD_LIBRARY_PATH={}", folders.join(":"))],
                "Entrypoint": ["/bonfire"],
                "Cmd": ["serve", "/model", "--name", self.name, "--listen", listen],
                "ExposedPorts": { format!("{PORT}/tcp"): {} },
            },
            "rootfs": { "type": "layers", "diff_ids": diff_ids },
        });
        let config = put(config.to_string().as_bytes(), "config.v1+json")?;

        // Docker before version 25 only reads this file, which `docker save` writes.
        let path = |blob: &Value| {
            Some(format!(
                "blobs/{}",
                blob["digest"].as_str()?.replace(':', "/")
            ))
        };

        let name = full_name(name);
        let paths: Vec<_> = layers.iter().map(path).collect();
        let saved = json!([{ "Config": path(&config), "RepoTags": [name], "Layers": paths }]);
        fs::write(to.join("manifest.json"), saved.to_string())?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": config,
            "layers": layers,
        });
        let mut manifest = put(manifest.to_string().as_bytes(), "manifest.v1+json")?;
        let digest = manifest["digest"].as_str().unwrap_or_default().to_owned();

        manifest["annotations"] = json!({ "org.opencontainers.image.ref.name": self.tag(), "io.containerd.image.name": name });
        let index: Value = json!({ "schemaVersion": 2, "manifests": [manifest] });
        fs::write(to.join("index.json"), index.to_string())?;
        fs::write(to.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
        Ok(digest)
    }
}

/// The name of an image with its registry and its tag, and without a digest.
fn full_name(name: &str) -> String {
    let name = name.split('@').next().unwrap_or(name);
    let registry = match name.split_once('/') {
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => "",
        Some(_) => "docker.io/",
        None => "docker.io/library/",
    };
    let has_tag = name
        .rsplit('/')
        .next()
        .is_some_and(|last| last.contains(':'));
    format!("{registry}{name}{}", if has_tag { "" } else { ":latest" })
}

/// The architecture of this program, as images and Kubernetes name it.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn sha256(bytes: &[u8]) -> String {
    bonfire_domain::hex(digest(&SHA256, bytes).as_ref())
}

fn relative(path: &Path) -> String {
    path.display()
        .to_string()
        .trim_start_matches('/')
        .to_owned()
}

/// The shared libraries that this process has loaded. The server in the image needs the same ones.
fn loaded_libraries() -> io::Result<BTreeSet<PathBuf>> {
    let maps = fs::read_to_string("/proc/self/maps")?;
    let paths = maps
        .lines()
        .filter_map(|line| line.split_whitespace().nth(5));
    let is_library = |path: &&str| {
        let name = path.rsplit('/').next().unwrap_or_default();
        path.starts_with('/') && (name.ends_with(".so") || name.contains(".so."))
    };
    Ok(paths.filter(is_library).map(PathBuf::from).collect())
}

/// The links to a library in its folder. Programs load some libraries by such a name, for example
/// `libgcc_s.so.1` on Fedora.
fn links_to(library: &Path) -> io::Result<Vec<PathBuf>> {
    let mut links = Vec::new();
    for entry in fs::read_dir(library.parent().unwrap_or(Path::new("/")))? {
        let path = entry?.path();
        if path.is_symlink() && fs::canonicalize(&path).is_ok_and(|target| target == library) {
            links.push(path);
        }
    }
    Ok(links)
}

/// Path of the dynamic loader that a 64-bit executable names.
fn dynamic_loader(program: &[u8]) -> Option<String> {
    let header = FileHeader64::<NativeEndian>::parse(program).ok()?;
    let endian = header.endian().ok()?;
    let mut segments = header.program_headers(endian, program).ok()?.iter();
    let path = segments.find_map(|segment| segment.interpreter(endian, program).ok()?)?;
    str::from_utf8(path).ok().map(str::to_owned)
}

/// Creates an archive that only depends on paths, contents and modes.
fn pack(files: &Files) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut folders = BTreeSet::new();
    for path in files.keys() {
        let parents = Path::new(path).ancestors().skip(1);
        folders.extend(parents.filter(|parent| !parent.as_os_str().is_empty()));
    }
    let header = |mode, size, kind| {
        let mut header = tar::Header::new_ustar();
        header.set_mode(mode);
        header.set_size(size);
        header.set_mtime(0);
        header.set_entry_type(kind);
        header
    };
    for folder in folders {
        let mut header = header(0o755, 0, tar::EntryType::Directory);
        archive.append_data(&mut header, folder, io::empty())?;
    }
    for (path, (bytes, mode)) in files {
        let mut header = header(*mode, bytes.len() as u64, tar::EntryType::Regular);
        archive.append_data(&mut header, path, &bytes[..])?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn this_program_has_a_loader_and_libraries() {
        let program = fs::read(std::env::current_exe().unwrap()).unwrap();
        let dynamic_loader = dynamic_loader(&program).unwrap();
        assert!(Path::new(&dynamic_loader).exists(), "{dynamic_loader}");
        let libraries = loaded_libraries().unwrap();
        let has = |name: &str| {
            let mut paths = libraries.iter();
            paths.any(|path| path.display().to_string().contains(name))
        };
        assert!(has("libc.so"), "{libraries:?}");
    }

    #[test]
    fn links_to_libraries_are_found() {
        let folder = tempfile::tempdir().unwrap();
        let folder = fs::canonicalize(folder.path()).unwrap();
        let library = folder.join("libx-2.so.1");
        let link = folder.join("libx.so.1");
        fs::write(&library, "").unwrap();
        fs::write(folder.join("liby.so"), "").unwrap();
        std::os::unix::fs::symlink("libx-2.so.1", &link).unwrap();
        assert_eq!(links_to(&library).unwrap(), [link]);
    }

    #[test]
    fn names_are_completed_as_by_docker() {
        assert_eq!(full_name("m:1"), "docker.io/library/m:1");
        assert_eq!(full_name("team/m"), "docker.io/team/m:latest");
        assert_eq!(full_name("host:5000/m@sha256:ab"), "host:5000/m:latest");
    }

    #[test]
    fn archives_are_reproducible() {
        let files: Files = [("a/b".to_owned(), (vec![1, 2], 0o644))].into();
        assert_eq!(pack(&files).unwrap(), pack(&files).unwrap());
        // FIPS 180-2, appendix B.1.
        assert!(sha256(b"abc").starts_with("ba7816bf8f01cfea"));
    }
}
