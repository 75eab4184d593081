//! Reads HTTP APIs that return rows as JSON in pages.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use http::{HeaderMap, Uri, header};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::http::download_with_retries;
use super::{Remote, cannot_write_rows};
use crate::connect::web::{Https, escape};
use crate::output::errors::{Exit, Failure};
use crate::output::note;
use crate::output::progress::Transfer;

const PAGE_BYTES_MAX: u64 = 256 << 20;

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
}

/// Writes the rows of all pages to a file.
///
/// # Errors
/// The server refuses a request, a response has no rows, or pages repeat.
pub async fn fetch(
    http: &Https,
    remote: &Remote,
    folder: &Path,
    progress: &mut Transfer,
) -> Result<PathBuf, Failure> {
    let (page, path) = (folder.join("page"), folder.join("rows.jsonl"));
    let mut file = BufWriter::new(File::create(&path).map_err(cannot_write_rows)?);
    let mut current = remote.clone();
    let mut pagination = Pagination::start(remote);
    let is_numbered = matches!(remote.pages, Some(Pages::Page(_) | Pages::Offset(_)));
    let mut previous: Vec<u8> = Vec::new();
    loop {
        let is_later = is_numbered && current.url != remote.url;
        let headers = match download_with_retries(http, &current, &page, progress).await {
            // Some servers have no empty page after the last one.
            Err(failure) if is_later && failure.exit == Exit::NotFound => break,
            result => result?,
        };
        let bytes = std::fs::metadata(&page).map_err(cannot_write_rows)?.len();
        if bytes > PAGE_BYTES_MAX {
            let text = format!(
                "{}: a page has {bytes} bytes, more than the limit of {PAGE_BYTES_MAX}",
                remote.display_name()
            );
            return Err(Failure::invalid(text).hint("request fewer rows per page"));
        }
        let text = std::fs::read(&page).map_err(cannot_write_rows)?;
        let response: Value = serde_json::from_slice(&text).map_err(|e| {
            Failure::invalid(format!(
                "{}: the response is not JSON: {e}",
                current.display_name()
            ))
        })?;
        let rows = rows_of(&response, remote.rows.as_deref())
            .map_err(|problem| Failure::invalid(format!("{}: {problem}", remote.display_name())))?;
        if current.url == remote.url && !rows.is_empty() {
            missing_path(remote, &response)
                .iter()
                .for_each(|text| note(text));
        }
        let mut lines: Vec<u8> = Vec::new();
        for row in rows {
            serde_json::to_writer(&mut lines, row).map_err(|e| cannot_write_rows(e.into()))?;
            lines.push(b'\n');
        }
        if is_numbered && !lines.is_empty() && lines == previous {
            let text = format!(
                "{}: two pages in a row have the same rows",
                remote.display_name()
            );
            return Err(Failure::invalid(text)
                .hint("check whether pages names the parameter that the server expects"));
        }
        file.write_all(&lines).map_err(cannot_write_rows)?;
        previous = lines;
        let Some(next) = pagination.next(remote, &headers, &response, rows.len() as u64) else {
            break;
        };
        if next == current.url {
            let text = format!(
                "{}: the response names the same page as the next one",
                remote.display_name()
            );
            return Err(Failure::invalid(text).hint("check the setting pages of the source"));
        }
        if server(&next) != server(&remote.url) {
            let text = format!(
                "{}: the next page is on another server, to which the token must not be sent",
                remote.display_name()
            );
            return Err(Failure::invalid(text));
        }
        current.url = with_user(&remote.url, next);
    }
    file.flush().map_err(cannot_write_rows)?;
    std::fs::remove_file(&page).map_err(cannot_write_rows)?;
    Ok(path)
}

/// A note if the first response lacks the path that leads to the next page. It may be the only page, or the path may be wrong.
fn missing_path(remote: &Remote, response: &Value) -> Option<String> {
    let (Pages::Url(path) | Pages::Cursor { from: path, .. }) = remote.pages.as_ref()? else {
        return None;
    };
    find(response, path).is_none().then(|| {
        let name = remote.display_name();
        format!("{name}: only one page is read, because the response has no {path}; check that path in pages")
    })
}

/// Protocol, host and port of an address.
pub(super) fn server(url: &str) -> Option<url::Origin> {
    Some(url::Url::parse(url).ok()?.origin())
}

/// Adds the user in `url` to `next`, an address on the same server.
fn with_user(url: &str, next: String) -> String {
    let authority = |url: &str| Some(url.parse::<Uri>().ok()?.authority()?.to_string());
    match (authority(url), authority(&next)) {
        (Some(first), Some(second)) if first.contains('@') && !second.contains('@') => {
            next.replacen(&second, &first, 1)
        }
        _ => next,
    }
}

/// The number of the current page, and of its first row.
struct Pagination {
    page: u64,
    offset: u64,
}

impl Pagination {
    fn start(remote: &Remote) -> Pagination {
        let from_url = |name: &str| parameter(&remote.url, name)?.parse().ok();
        let (page, offset) = match &remote.pages {
            Some(Pages::Page(name)) => (from_url(name), None),
            Some(Pages::Offset(name)) => (None, from_url(name)),
            _ => (None, None),
        };
        Pagination {
            page: page.unwrap_or(1),
            offset: offset.unwrap_or(0),
        }
    }

    /// The address of the next page; `None` after the last one.
    fn next(
        &mut self,
        remote: &Remote,
        headers: &HeaderMap,
        response: &Value,
        rows: u64,
    ) -> Option<String> {
        let at = |path: &str| match find(response, path) {
            Some(Value::String(text)) if !text.is_empty() => Some(text.clone()),
            Some(Value::Number(number)) => Some(number.to_string()),
            _ => None,
        };
        let with = |name: &str, value: &str| Some(with_parameter(&remote.url, name, value));
        match remote.pages.as_ref()? {
            Pages::Link => next_link(headers).map(|next| absolute(&remote.url, &next)),
            Pages::Url(path) => at(path).map(|next| absolute(&remote.url, &next)),
            Pages::Cursor { parameter, from } => with(parameter, &at(from)?),
            Pages::Page(_) | Pages::Offset(_) if rows == 0 => None,
            Pages::Page(name) => {
                self.page += 1;
                with(name, &self.page.to_string())
            }
            Pages::Offset(name) => {
                self.offset += rows;
                with(name, &self.offset.to_string())
            }
        }
    }
}

/// The complete address for `next`, which a response from `url` contains. It may be relative.
pub(super) fn absolute(url: &str, next: &str) -> String {
    let joined = url::Url::parse(url).and_then(|url| url.join(next));
    joined.map_or_else(|_| next.to_owned(), String::from)
}

/// The value at a path such as `data.items`.
pub(super) fn find<'a>(response: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.')
        .try_fold(response, |value, key| value.get(key))
}

/// The rows in a response: at the given path, or its only list.
fn rows_of<'a>(response: &'a Value, path: Option<&str>) -> Result<&'a [Value], String> {
    let found = match (path, response) {
        (Some(path), _) => find(response, path),
        (None, Value::Object(object)) => {
            let mut lists = object.values().filter(|value| value.is_array());
            lists.next().filter(|_| lists.next().is_none())
        }
        (None, _) => Some(response),
    };
    let rows = found.and_then(Value::as_array).ok_or_else(|| {
        let keys: Vec<&str> = response
            .as_object()
            .into_iter()
            .flat_map(|o| o.keys())
            .map(String::as_str)
            .collect();
        format!(
            "set rows to the path of the list; the response has {}",
            keys.join(", ")
        )
    })?;
    Ok(rows)
}

/// Finds `<https://host/rows?page=2>; rel="next"` in the headers.
fn next_link(headers: &HeaderMap) -> Option<String> {
    let links = headers.get_all(header::LINK).iter();
    // Links are separated by commas, which addresses may contain as well.
    let mut links = links
        .filter_map(|link| link.to_str().ok())
        .flat_map(|link| link.split('<').skip(1));
    links.find_map(|link| {
        let (target, attributes) = link.split_once('>')?;
        let is_next = attributes
            .replace('"', "")
            .split([';', ','])
            .any(|part| part.trim() == "rel=next");
        is_next.then(|| target.trim().to_owned())
    })
}

fn parameter<'a>(url: &'a str, name: &str) -> Option<&'a str> {
    let (_, query) = url.split_once('?')?;
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .into_iter()
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value)
}

fn with_parameter(url: &str, name: &str, value: &str) -> String {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let is_other = |pair: &&str| !pair.is_empty() && pair.split('=').next() != Some(name);
    let mut pairs: Vec<String> = query
        .split('&')
        .filter(is_other)
        .map(str::to_owned)
        .collect();
    pairs.push(format!("{name}={}", escape(value)));
    format!("{path}?{}", pairs.join("&"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::HeaderValue;
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(pages: Value, response: Value, expected: Option<&str>) {
        let remote = json!({ "url": "https://a.b/rows?n=2&page=3", "pages": pages });
        let remote: Remote = serde_json::from_value(remote).unwrap();
        let mut headers = HeaderMap::new();
        let link =
            "<https://a.b/x>; rel=\"prev\", </rows?only=a,b&page=9>; rel=\"next\", </y>; rel=last";
        headers.insert(header::LINK, HeaderValue::from_static(link));
        let rows = rows_of(&response, None).unwrap().len() as u64;
        let next = Pagination::start(&remote).next(&remote, &headers, &response, rows);
        assert_eq!(next.as_deref(), expected);
    }

    #[test]
    fn the_next_page_is_found() {
        let full = json!({ "rows": [1, 2], "meta": { "next": "a b", "url": "?after=5" } });
        check(
            json!("link"),
            full.clone(),
            Some("https://a.b/rows?only=a,b&page=9"),
        );
        check(
            json!({ "page": "page" }),
            full.clone(),
            Some("https://a.b/rows?n=2&page=4"),
        );
        check(
            json!({ "offset": "from" }),
            full.clone(),
            Some("https://a.b/rows?n=2&page=3&from=2"),
        );
        check(
            json!({ "url": "meta.url" }),
            full.clone(),
            Some("https://a.b/rows?after=5"),
        );
        let cursor = json!({ "cursor": { "parameter": "after", "from": "meta.next" } });
        check(
            cursor.clone(),
            full,
            Some("https://a.b/rows?n=2&page=3&after=a%20b"),
        );
        let empty = json!({ "rows": [], "meta": { "next": null } });
        check(cursor, empty.clone(), None);
        check(json!({ "page": "page" }), empty.clone(), None);
        check(json!({ "offset": "from" }), empty, None);
    }

    #[test]
    fn a_missing_path_to_the_next_page_causes_a_note() {
        let check = |pages: Value, response: Value| {
            let remote = json!({ "url": "https://a.b/rows", "pages": pages });
            let remote: Remote = serde_json::from_value(remote).unwrap();
            missing_path(&remote, &response).is_none()
        };
        let cursor = json!({ "cursor": { "parameter": "after", "from": "next" } });
        assert!(check(cursor.clone(), json!({ "next": null })));
        assert!(!check(cursor, json!({ "following": 2 })));
        assert!(!check(json!({ "url": "meta.next" }), json!({ "meta": {} })));
        assert!(check(json!({ "page": "page" }), json!({})));
    }

    #[test]
    fn the_next_page_is_requested_as_the_same_user() {
        let next = with_user("https://ann@a.b/x", "https://a.b/x?page=2".to_owned());
        assert_eq!(next, "https://ann@a.b/x?page=2");
        assert_eq!(server("https://ann@a.b/x"), server("https://a.b/y"));
        assert_eq!(server("https://A.b:443/x"), server("https://a.b/y"));
        assert_ne!(server("https://a.b/x"), server("https://a.b:444/x"));
    }

    #[test]
    fn rows_are_found_by_path_or_as_the_only_list() {
        assert_eq!(rows_of(&json!([1]), None).unwrap().len(), 1);
        let two = json!({ "data": { "items": [1, 2] }, "a": [], "b": [] });
        assert_eq!(rows_of(&two, Some("data.items")).unwrap().len(), 2);
        assert!(rows_of(&two, None).unwrap_err().contains("data, a, b"));
    }
}
