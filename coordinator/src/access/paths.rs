//! Parses the path of a request. The table of permissions and the handlers must parse paths in the
//! same way.

use percent_encoding::percent_decode_str;

/// All of these paths return `index.html`, whose script shows the page for the path.
pub(crate) const PAGE_PATHS: [&str; 13] = [
    "/",
    "/queue",
    "/sweeps",
    "/sweeps/{name}",
    "/trials/{name}/{number}",
    "/compare",
    "/datasets",
    "/datasets/{name}",
    "/experiments",
    "/experiments/{id}",
    "/runs/{id}",
    "/models",
    "/models/{name}",
];

/// Whether a path returns a part of the web interface. These pages fetch their data in separate
/// requests, so the pages themselves need no token.
pub(crate) fn is_page(path: &str) -> bool {
    let folders = [
        "/pages/",
        "/sweeps/",
        "/trials/",
        "/datasets/",
        "/experiments/",
        "/runs/",
        "/models/",
    ];
    PAGE_PATHS.contains(&path) || folders.iter().any(|folder| path.starts_with(folder))
}

/// Decodes a part of a path. Invalid escapes are left as they are.
pub(crate) fn decode(part: &str) -> String {
    percent_decode_str(part).decode_utf8_lossy().into_owned()
}
