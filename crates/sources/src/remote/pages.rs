//! Reads HTTP APIs that return rows as JSON in pages.

mod path;
mod progress;
mod signs;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use bonfire_client::{Error, ErrorKind};
use http::HeaderMap;
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

use self::progress::Progress;
use self::signs::Signs;
use super::http::Server;
use super::{Remote, cannot_write_rows};

pub(super) use self::path::find;

const PAGE_BYTES_MAX: u64 = 256 << 20;
/// Without `rows` and `pages`, larger responses are taken for files, and are not searched for signs
/// of a next page.
const SEARCHED_BYTES_MAX: u64 = 16 << 20;

/// How to get the next page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Pages {
    /// In the header `Link` with `rel="next"`.
    Link,
    /// An address at this path of the response, such as `meta.next`.
    Url(String),
    /// A parameter with the page number, until a page is empty or missing.
    Page(String),
    /// A parameter with the number of rows so far, until a page is empty or missing.
    Offset(String),
    /// A parameter with a value from the previous response.
    Cursor { parameter: String, from: String },
    /// Only the first page is wanted, even if there are more.
    One,
}

/// Writes the rows of all pages to a file.
///
/// # Errors
/// The server refuses a request, a response has no rows, pages repeat, or there are rows to which
/// `pages` does not lead.
pub async fn fetch(server: &mut Server, remote: &Remote, folder: &Path) -> Result<PathBuf, Error> {
    let page = folder.join("page");
    let path = folder.join("rows.jsonl");
    let mut file = BufWriter::new(File::create(&path).map_err(cannot_write_rows)?);
    let first = server.access.url.clone();
    let name = remote.display_name();
    let in_source = |failure: Error| failure.context(&name);
    let mut progress = Progress::start(remote.pages.as_ref(), &first);
    let is_numbered = matches!(remote.pages, Some(Pages::Page(_) | Pages::Offset(_)));
    let mut rows_path = remote.rows.clone();
    let mut previous = Vec::new();
    let mut signs = Signs::default();

    loop {
        let headers = match server.download(&progress.url, &page).await {
            // Some servers have no empty page after the last one.
            Err(failure)
                if is_numbered && !progress.is_first() && failure.kind == ErrorKind::NotFound =>
            {
                progress
                    .check_end(&signs, &Value::Null)
                    .map_err(in_source)?;
                break;
            }
            result => result?,
        };

        let response = read_page(&page).map_err(in_source)?;
        let rows = match rows_of(&response, rows_path.as_deref()) {
            Ok((found_at, rows)) => {
                rows_path = found_at.or(rows_path);
                rows
            }
            Err(_) if !progress.is_first() && is_empty_page(&response, rows_path.as_deref()) => &[],
            Err(problem) if progress.is_first() => {
                return Err(in_source(Error::invalid(problem)));
            }
            Err(_) => {
                let text = format!(
                    "a later page has no list of rows, but {}",
                    fields(&response)
                );
                return Err(in_source(Error::failed(text)));
            }
        };

        let mut lines: Vec<u8> = Vec::new();
        for row in rows {
            serde_json::to_writer(&mut lines, row).map_err(|e| cannot_write_rows(e.into()))?;
            lines.push(b'\n');
        }

        if is_numbered && !lines.is_empty() && lines == previous {
            // Some servers answer with the last page after it.
            if signs.has_more() == Some(false) {
                break;
            }
            let hint = "check whether pages names the parameter that the server expects";
            return Err(in_source(
                Error::invalid("two pages in a row have the same rows").hint(hint),
            ));
        }

        file.write_all(&lines).map_err(cannot_write_rows)?;
        previous = lines;
        signs = Signs::of(&headers, &response);
        if !progress
            .advance(&signs, &response, rows.len() as u64)
            .map_err(in_source)?
        {
            if let Some(path) = progress.missing_path(&response) {
                server.reporter.note(&format!(
                    "{name}: only one page is read, because the response has no {path}; check that path in pages"
                ));
            }
            break;
        }

        if server.access.withholds_secrets(&progress.url) {
            let other = progress.url.origin().ascii_serialization();
            let text = format!("the next page is on {other}, to which the token must not be sent");
            let hint =
                "begin the address of the source with that server, or set pages to a parameter";
            return Err(in_source(Error::invalid(text).hint(hint)));
        }
    }

    file.flush().map_err(cannot_write_rows)?;
    std::fs::remove_file(&page).map_err(cannot_write_rows)?;
    Ok(path)
}

/// Checks that a downloaded file is not just the first page of an API.
///
/// # Errors
/// It shows that there are more rows.
pub fn check_is_all(url: &Url, headers: &HeaderMap, file: &Path) -> Result<(), Error> {
    let is_json = file
        .extension()
        .is_some_and(|extension| extension == "json");
    let is_small = std::fs::metadata(file).is_ok_and(|file| file.len() <= SEARCHED_BYTES_MAX);
    let response = (is_json && is_small)
        .then(|| read_page(file).ok())
        .flatten()
        .unwrap_or_default();
    let signs = Signs::of(headers, &response);

    // The import takes the list of objects for the rows.
    let is_rows = |value: &&Value| value.get(0).is_some_and(Value::is_object);
    let fields = response
        .as_object()
        .into_iter()
        .flat_map(|object| object.values());
    match std::iter::once(&response)
        .chain(fields)
        .find(is_rows)
        .and_then(Value::as_array)
    {
        Some(rows) => Progress::start(None, url)
            .advance(&signs, &response, rows.len() as u64)
            .map(drop),
        None if signs.link.is_some() => {
            let failure = Error::invalid(
                "the response is only the first page: its header Link names a next one",
            );
            Err(failure.hint("for JSON, set pages: link in the source of the dataset's YAML file; pages: one reads only the first page"))
        }
        None => Ok(()),
    }
}

/// The JSON in a response. One without a body is `null`.
fn read_page(page: &Path) -> Result<Value, Error> {
    let bytes = std::fs::metadata(page).map_err(cannot_write_rows)?.len();
    if bytes > PAGE_BYTES_MAX {
        let text = format!("a page has {bytes} bytes, more than the limit of {PAGE_BYTES_MAX}");
        return Err(Error::invalid(text).hint("request fewer rows per page"));
    }
    let text = std::fs::read(page).map_err(cannot_write_rows)?;
    match text
        .strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(&text)
        .trim_ascii()
    {
        [] => Ok(Value::Null),
        text => serde_json::from_slice(text)
            .map_err(|e| Error::invalid(format!("the response is not JSON: {e}"))),
    }
}

/// The rows in a response: at the given path, or its only list. In that case, also the key of this
/// list.
fn rows_of<'a>(
    response: &'a Value,
    path: Option<&str>,
) -> Result<(Option<String>, &'a [Value]), String> {
    let (key, found) = match (path, response) {
        (Some(path), _) => (None, find(response, path)),
        (None, Value::Object(object)) => {
            let mut lists = object.iter().filter(|(_, value)| value.is_array());
            lists.next().filter(|_| lists.next().is_none()).unzip()
        }
        (None, _) => (None, Some(response)),
    };
    match found {
        Some(Value::Array(rows)) => Ok((key.cloned(), rows)),
        Some(Value::Null) if !has_error(response) => Ok((None, &[])),
        _ => Err(format!(
            "set rows to the path of the list; the response has {}",
            fields(response)
        )),
    }
}

/// Whether a response without the list of rows is an empty page. Many APIs leave empty lists out,
/// but some send errors with the status 200.
fn is_empty_page(response: &Value, path: Option<&str>) -> bool {
    let is_left_out = path.is_none_or(|path| find(response, path).is_none());
    let has_message = ["message", "detail"]
        .iter()
        .any(|key| response[key].is_string());
    response.is_null()
        || (response.is_object() && is_left_out && !has_message && !has_error(response))
}

fn has_error(response: &Value) -> bool {
    let is_set = |value: &Value| match value {
        Value::Null | Value::Bool(false) => false,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        _ => true,
    };
    let mut fields = response.as_object().into_iter().flatten();
    fields.any(|(key, value)| match key.to_ascii_lowercase().as_str() {
        "ok" | "success" => *value == false,
        "status" => ["error", "fail", "failed"].iter().any(|word| value == word),
        key => (key.contains("error") || key == "fault") && is_set(value),
    })
}

/// The names of the fields of a response, for messages.
fn fields(response: &Value) -> String {
    match response.as_object() {
        Some(object) if !object.is_empty() => object.keys().join(", "),
        _ => "no fields".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_are_found_by_path_or_as_the_only_list() {
        assert_eq!(rows_of(&json!([1]), None).unwrap().1.len(), 1);
        let two = json!({ "data": { "items": [1, 2] }, "a": [], "b": [] });
        assert_eq!(rows_of(&two, Some("data.items")).unwrap().1.len(), 2);
        assert!(rows_of(&two, None).unwrap_err().contains("data, a, b"));
        let null = json!({ "users": null });
        assert!(rows_of(&null, Some("users")).unwrap().1.is_empty());
    }

    #[test]
    fn an_error_is_no_empty_page() {
        let is_empty = |response: Value| {
            let path = Some("data");
            rows_of(&response, path).is_ok() || is_empty_page(&response, path)
        };
        assert!(is_empty(Value::Null));
        assert!(is_empty(json!({})));
        assert!(is_empty(json!({ "kind": "list", "errors": [] })));
        assert!(!is_empty(
            json!({ "data": null, "errors": [{ "message": "timeout" }] })
        ));
        assert!(!is_empty(json!({ "ok": false })));
        assert!(!is_empty(json!({ "message": "the cursor has expired" })));
        assert!(!is_empty(json!({ "data": "try later" })));
    }
}
