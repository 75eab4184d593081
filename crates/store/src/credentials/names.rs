//! The names under which common tools keep keys, tokens and passwords.

use std::path::Path;

/// The ends of the paths of files and folders.
#[rustfmt::skip]
const PLACES: &[&str] = &[
    ".ssh", "id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", ".gnupg", ".netrc", ".env", ".envrc", ".secrets", ".git-credentials",
    ".git/config", ".config/git/credentials", ".config/gh/hosts.yml", ".aws", ".azure", ".config/gcloud", ".boto", ".s3cfg", "rclone.conf",
    ".kube", ".docker/config.json", ".config/containers/auth.json", ".pypirc", ".npmrc", ".pgpass", ".my.cnf", ".htpasswd", ".vault-token",
    ".databrickscfg", ".kaggle", "kaggle.json", ".huggingface/token", "huggingface/token", "huggingface/stored_tokens", ".dvc/config.local",
    ".comet.config", "clearml.conf", ".modal.toml", ".bash_history", ".zsh_history", ".Renviron",
];
/// The names of files. A folder with such a name may have anything.
#[rustfmt::skip]
const FILES: &[&str] = &[
    "credentials", "credentials.json", "credentials.toml", "credentials.yaml", "credentials.yml", "secrets.json", "secrets.toml",
    "secrets.yaml", "secrets.yml", ".secrets.toml", "kubeconfig", "api_key.txt", "hf_token.txt",
];
/// What editors and people add to the name of a copy.
const COPY_ENDINGS: &[&str] = &["~", ".bak", ".old", ".orig"];
const EXTENSIONS: &[&str] = &["env", "p12", "pfx", "jks", "keytab", "ppk", "tfstate"];
/// The endings of a `.env` file that only shows which variables there are.
const TEMPLATES: &[&str] = &["example", "sample", "template", "dist"];
/// The extensions of images, sounds, videos, arrays and binary tables.
#[rustfmt::skip]
const MEDIA: &[&str] = &[
    "jpg", "jpeg", "png", "webp", "gif", "bmp", "tif", "tiff", "dcm", "wav", "flac", "mp3", "ogg", "mp4", "npy", "npz", "parquet", "arrow",
];

/// Whether a file or folder is a well-known place of credentials.
pub fn is_credentials(path: &Path) -> bool {
    PLACES.iter().any(|end| path.ends_with(end))
}

/// Whether a file has the name of a usual file of credentials, or of a copy of one.
pub fn has_name_of_credentials(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let original = COPY_ENDINGS.iter().find_map(|end| name.strip_suffix(end));
    // Jupyter keeps `a.yaml` as `a-checkpoint.yaml`.
    let name = original.unwrap_or(&name).replace("-checkpoint", "");
    let file = &file.with_file_name(&name);
    let is_variant_of_env = name.starts_with(".env.") && !has_extension(file, TEMPLATES);
    let is_oauth_client = name.starts_with("client_secret") && name.ends_with(".json");

    is_credentials(file)
        || FILES.contains(&name.as_str())
        || (has_extension(file, EXTENSIONS) && !TEMPLATES.iter().any(|it| name.starts_with(it)))
        || is_variant_of_env
        || is_oauth_client
}

pub(super) fn is_media(file: &Path) -> bool {
    has_extension(file, MEDIA)
}

fn has_extension(file: &Path, list: &[&str]) -> bool {
    let extension = file.extension().unwrap_or_default();
    list.iter().any(|one| extension.eq_ignore_ascii_case(one))
}
