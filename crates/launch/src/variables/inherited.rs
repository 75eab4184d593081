//! Which variables of a worker reach its programs. Add names here, and no prefixes: `HF_` would
//! also match `HF_TOKEN`.

use std::collections::BTreeMap;

/// The variable in which an operator names further ones.
const MORE: &str = "BONFIRE_PASS_ENV";

/// All programs inherit these, also in a container.
#[rustfmt::skip]
const SETTINGS: &[&str] = &[
    "USER", "LOGNAME", "TZ", "TERM",
    "HF_HUB_OFFLINE", "HF_DATASETS_OFFLINE", "HF_EVALUATE_OFFLINE", "TRANSFORMERS_OFFLINE", "HF_HUB_DISABLE_TELEMETRY",
    "HF_HUB_DISABLE_XET", "HF_HUB_ETAG_TIMEOUT", "HF_HUB_DOWNLOAD_TIMEOUT", "WANDB_MODE", "DO_NOT_TRACK",
    "PYTORCH_ALLOC_CONF", "PYTORCH_CUDA_ALLOC_CONF", "PYTORCH_HIP_ALLOC_CONF", "TORCH_CUDA_ARCH_LIST", "PYTORCH_ROCM_ARCH",
    "HSA_OVERRIDE_GFX_VERSION", "TF_FORCE_GPU_ALLOW_GROWTH", "XLA_PYTHON_CLIENT_PREALLOCATE", "HDF5_USE_FILE_LOCKING",
];
/// The same, in lower or upper case.
const PROXIES: [&str; 3] = ["http_proxy", "https_proxy", "no_proxy"];
/// Prefixes of those that describe the machine's network, which containers share: for NCCL,
/// libfabric, UCX and Gloo.
const OF_NETWORK: [&str; 4] = ["NCCL_", "FI_", "UCX_", "GLOO_SOCKET_IFNAME"];

/// These describe the folders of the machine and what is installed there, so programs in a
/// container do not inherit them.
#[rustfmt::skip]
const OF_MACHINE: &[&str] = &[
    "PATH", "HOME", "SHELL", "LANG", "TMPDIR", "LD_LIBRARY_PATH", "PYTHONPATH", "VIRTUAL_ENV", "CONDA_PREFIX", "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE", "HF_ENDPOINT",
];
/// Further such variables, each with one folder.
#[rustfmt::skip]
const CACHES: &[&str] = &[
    "HF_HOME", "HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "HF_DATASETS_CACHE", "HF_ASSETS_CACHE", "HF_MODULES_CACHE", "HF_XET_CACHE",
    "TRANSFORMERS_CACHE", "SENTENCE_TRANSFORMERS_HOME", "TORCH_HOME", "TORCH_EXTENSIONS_DIR", "TORCHINDUCTOR_CACHE_DIR",
    "TRITON_CACHE_DIR", "TRITON_HOME", "JAX_COMPILATION_CACHE_DIR", "KERAS_HOME", "TFDS_DATA_DIR", "NLTK_DATA", "TIKTOKEN_CACHE_DIR",
    "NUMBA_CACHE_DIR", "CUPY_CACHE_DIR", "MIOPEN_USER_DB_PATH", "MIOPEN_CUSTOM_CACHE_DIR", "WANDB_CACHE_DIR", "MPLCONFIGDIR",
];
/// Further such variables, with which environment modules select packages, compilers and libraries.
/// `LOADEDMODULES` is left out, because a program's own `module load` would then do nothing.
#[rustfmt::skip]
const OF_MODULES: &[&str] = &[
    "PYTHONNOUSERSITE", "PYTHONUSERBASE", "EBPYTHONPREFIXES", "MODULEPATH", "MODULESHOME", "CPATH", "C_INCLUDE_PATH",
    "CPLUS_INCLUDE_PATH", "LIBRARY_PATH", "PKG_CONFIG_PATH", "CMAKE_PREFIX_PATH", "CC", "CXX", "FC", "CUDNN_PATH", "ROCM_PATH",
    "ROCM_HOME", "HIP_PATH", "MKLROOT", "MPI_HOME", "JAVA_HOME",
];
/// Prefixes of further such variables. Existing specs rely on them, for example on the password in
/// `PIP_INDEX_URL`.
#[rustfmt::skip]
const PREFIXES_OF_MACHINE: &[&str] = &[
    "LC_", "CUDA_", "NVIDIA_", "ROCR_", "SSL_CERT_", "PIP_", "UV_", "XDG_",
];

/// Prefixes of the inherited variables that decide what `setup` installs or downloads. Others, such
/// as `TERM`, differ between shells.
#[rustfmt::skip]
const OF_SETUP: &[&str] = &[
    "PATH", "HOME", "PYTHONPATH", "LD_LIBRARY_PATH", "VIRTUAL_ENV", "CONDA_", "PIP_", "UV_", "HF_", "TORCH_HOME",
];

/// The variables of the `worker` that a program gets.
pub(super) fn inherited(
    worker: &BTreeMap<String, String>,
    has_container: bool,
) -> BTreeMap<String, String> {
    let more = worker.get(MORE).map_or("", String::as_str);
    let mut variables = worker.clone();
    variables.retain(|name, value| {
        let name = name.as_str();
        // bonfire's own variables include the token of the worker.
        let is_named =
            more.split([',', ' ', ':']).any(|named| named == name) && !name.starts_with("BONFIRE_");
        let is_of_machine = OF_MACHINE.contains(&name)
            || CACHES.contains(&name)
            || OF_MODULES.contains(&name)
            || has_prefix(name, PREFIXES_OF_MACHINE);
        let is_portable = SETTINGS.contains(&name)
            || is_of_network(name)
            || PROXIES.contains(&name.to_ascii_lowercase().as_str());
        if has_container {
            is_portable || (is_named && !has_path(value))
        } else {
            is_portable || is_named || is_of_machine
        }
    });

    for (name, value) in &mut variables {
        // A program has another working directory. Libraries expand `~` and `$HOME` themselves, and
        // some take URLs.
        let is_relative = !value.starts_with(['/', '~', '$']) && !value.contains("://");
        if CACHES.contains(&name.as_str())
            && is_relative
            && let Ok(path) = std::path::absolute(&*value)
        {
            *value = path.display().to_string();
        }
    }

    variables
}

pub fn is_of_network(name: &str) -> bool {
    has_prefix(name, &OF_NETWORK)
}

pub(super) fn affects_setup(name: &str) -> bool {
    has_prefix(name, OF_SETUP) || OF_MODULES.contains(&name)
}

fn has_prefix(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether a value is an absolute path, or a list or an option with one. The `//` of a URL is no
/// path.
fn has_path(value: &str) -> bool {
    let mut parts = value.split([':', ',', '=', ' ']);
    parts.any(|part| part.starts_with('/') && !part.starts_with("//"))
}

#[test]
fn secrets_stay_behind_and_containers_get_no_paths() {
    // Whether a program gets the variable without a container, and in one.
    for (name, value, expected) in [
        ("HF_HUB_OFFLINE", "1", [true, true]),
        ("HF_DATASETS_CACHE", "/scratch", [true, false]),
        ("CC", "gcc-13", [true, false]),
        ("HF_TOKEN", "x", [false, false]),
        ("WANDB_API_KEY", "x", [false, false]),
        ("SITE", "https://example.org/a", [true, true]),
        ("SITE", "--dir=/opt/cuda", [true, false]),
        ("SITE_KEY", "x", [false, false]),
        ("BONFIRE_TOKEN", "x", [false, false]),
    ] {
        let worker = [(name, value), (MORE, "BONFIRE_TOKEN, SITE")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let found =
            [false, true].map(|has_container| inherited(&worker, has_container).contains_key(name));
        assert_eq!(found, expected, "{name}={value}");
    }
}
