//! Downloads files over HTTP. Interrupted downloads continue if the server shows that the file is still the same.

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;

use super::{Remote, cannot_write_rows, pages};
use crate::connect::web::{self, Https};
use crate::output::errors::Failure;
use crate::output::progress::Transfer;

/// Sent as `Authorization: Bearer`, or as the password for the user in the address.
const TOKEN: &str = "BONFIRE_SOURCE_TOKEN";
/// Timeout for a response, and for each further part of it.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of attempts in a row that get no further.
const ATTEMPTS_MAX: u32 = 6;
/// Is doubled after each failed attempt.
const PAUSE: Duration = Duration::from_millis(500);
/// If a server asks for a longer pause, the download fails.
const PAUSE_MAX: Duration = Duration::from_secs(300);
const REDIRECTS_MAX: u32 = 10;

/// Why an attempt to download has failed.
enum DownloadError {
    /// Another attempt may succeed. Contains the reason, and the pause that the server asks for.
    Retry(String, Option<Duration>),
    Fatal(Failure),
}

/// The beginning of a file that has been downloaded.
#[derive(Default)]
struct Partial {
    bytes: u64,
    /// Those of the response with the first byte.
    headers: HeaderMap,
}

impl Partial {
    /// What changes whenever the file does: a strong validator (RFC 9110, 13.1.5).
    fn validator(&self) -> Option<&HeaderValue> {
        match self.headers.get(header::ETAG) {
            Some(tag) => Some(tag).filter(|tag| !tag.as_bytes().starts_with(b"W/")),
            None => {
                // The file may have changed again in the second in which it was sent.
                let modified = self.headers.get(header::LAST_MODIFIED);
                modified.filter(|_| modified != self.headers.get(header::DATE))
            }
        }
    }

    /// The size of the whole file, if the server has said it.
    fn total(&self) -> Option<u64> {
        let length = self.headers.get(header::CONTENT_LENGTH)?;
        length.to_str().ok()?.parse().ok()
    }

    /// Whether a response with a range is about the same file, and begins where this part ends. Some servers ignore `If-Range`.
    fn is_continued_by(&self, headers: &HeaderMap) -> bool {
        let is_same = |name| {
            let both = headers.get(&name).zip(self.headers.get(&name));
            both.is_none_or(|(new, old)| new == old)
        };
        let range = headers.get(header::CONTENT_RANGE);
        let range =
            range.and_then(|text| text.to_str().ok()?.strip_prefix("bytes ")?.split_once('/'));
        let Some((range, total)) = range else {
            return false;
        };
        // The range is `*` if there is nothing after the requested byte.
        let start = range.split_once('-').map_or(total, |(start, _)| start);
        let totals = total.parse::<u64>().ok().zip(self.total());
        start.parse() == Ok(self.bytes)
            && totals.is_none_or(|(new, old)| new == old)
            && is_same(header::ETAG)
            && is_same(header::LAST_MODIFIED)
    }
}

pub async fn fetch(remote: &Remote, folder: &Path) -> Result<PathBuf, Failure> {
    let http = web::https()?;
    let mut transfer = Transfer::new(format!("reading {}", remote.display_name()), "bytes");
    if remote.pages.is_some() || remote.rows.is_some() {
        return pages::fetch(&http, remote, folder, &mut transfer).await;
    }
    let part = folder.join("part");
    let headers = download_with_retries(&http, remote, &part, &mut transfer).await?;
    let path = folder.join(file_name(remote, &headers));
    std::fs::rename(part, &path).map_err(cannot_write_rows)?;
    Ok(path)
}

/// Downloads a file, and returns the headers.
///
/// # Errors
/// The server refuses the request or does not answer.
pub async fn download_with_retries(
    http: &Https,
    remote: &Remote,
    to: &Path,
    transfer: &mut Transfer,
) -> Result<HeaderMap, Failure> {
    let mut file = File::create(to).map_err(cannot_write_rows)?;
    let (mut partial, mut most_bytes, mut attempts) = (Partial::default(), 0, 0);
    loop {
        match download(http, remote, &mut file, &mut partial, transfer).await {
            Ok(()) => return Ok(partial.headers),
            Err(DownloadError::Fatal(failure)) => return Err(failure),
            Err(DownloadError::Retry(why, after)) => {
                attempts = if partial.bytes > most_bytes {
                    1
                } else {
                    attempts + 1
                };
                most_bytes = most_bytes.max(partial.bytes);
                let pause = after.unwrap_or(PAUSE * 2u32.pow(attempts.min(8)));
                if attempts >= ATTEMPTS_MAX || pause > PAUSE_MAX {
                    return Err(Failure::unreachable(format!(
                        "{}: {why}",
                        remote.display_name()
                    )));
                }
                tokio::time::sleep(pause).await;
            }
        }
    }
}

/// Downloads the rest of a file, or all of it again if it may have changed.
async fn download(
    http: &Https,
    remote: &Remote,
    file: &mut File,
    partial: &mut Partial,
    transfer: &mut Transfer,
) -> Result<(), DownloadError> {
    let again = |why: String| DownloadError::Retry(why, None);
    let rest = partial.validator().filter(|_| partial.bytes > 0);
    let rest = rest.map(|validator| (partial.bytes, validator));
    let is_rest = rest.is_some();
    let response = send_request(http, remote, rest).await?;
    let status = response.status();
    let (parts, mut body) = response.into_parts();
    match status {
        StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE if is_rest => {
            if !partial.is_continued_by(&parts.headers) {
                *partial = Partial::default();
                return Err(again("the file has changed during the download".to_owned()));
            }
            // Nothing is missing: the connection was lost after the last byte.
            if status == StatusCode::RANGE_NOT_SATISFIABLE {
                return Ok(());
            }
        }
        _ if status.is_success() => (partial.bytes, partial.headers) = (0, parts.headers),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            let failure = Failure::invalid(format!("{} answered {status}", remote.display_name()));
            let hint = format!("set {TOKEN} to a token that the server accepts");
            return Err(DownloadError::Fatal(failure.hint(hint)));
        }
        StatusCode::NOT_FOUND | StatusCode::GONE => {
            let text = format!("{} answered {status}", remote.display_name());
            return Err(DownloadError::Fatal(Failure::not_found(text)));
        }
        _ if status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() => {
            let after = parts.headers.get(header::RETRY_AFTER);
            let after = after.and_then(|text| text.to_str().ok()?.parse().ok());
            let why = format!("it answered {status}");
            return Err(DownloadError::Retry(why, after.map(Duration::from_secs)));
        }
        _ => {
            let text = format!("{} answered {status}", remote.display_name());
            return Err(DownloadError::Fatal(Failure::failed(text)));
        }
    }
    let failed = |e| DownloadError::Fatal(cannot_write_rows(e));
    file.set_len(partial.bytes).map_err(failed)?;
    file.seek(SeekFrom::Start(partial.bytes)).map_err(failed)?;
    let total = partial.total();
    loop {
        match tokio::time::timeout(STALL_TIMEOUT, body.frame()).await {
            Err(_) => return Err(again("it sent no data for a minute".to_owned())),
            // A server may send less than the requested range.
            Ok(None) if total.is_some_and(|total| partial.bytes < total) => {
                return Err(again("it sent only a part of the file".to_owned()));
            }
            Ok(None) => return Ok(()),
            Ok(Some(Err(error))) => {
                return Err(again(format!("the response was cut off: {error}")));
            }
            Ok(Some(Ok(frame))) => {
                let data = frame.into_data().unwrap_or_default();
                file.write_all(&data).map_err(failed)?;
                partial.bytes += data.len() as u64;
                transfer.update(partial.bytes, total);
            }
        }
    }
}

/// The address without its user, and the value of the header `Authorization`: user and password (or token), or the token alone.
pub fn credentials(url: &str, token: Option<String>) -> (String, Option<String>) {
    let bearer = |token: String| format!("Bearer {token}");
    let Some((scheme, rest)) = url.split_once("://") else {
        return (url.to_owned(), token.map(bearer));
    };
    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let Some((user, host)) = host.rsplit_once('@') else {
        return (url.to_owned(), token.map(bearer));
    };
    let has_password = user.contains(':');
    let mut user: Vec<u8> = percent_decode_str(user).collect();
    if !has_password {
        user.push(b':');
        user.extend(token.unwrap_or_default().bytes());
    }
    let basic = format!("Basic {}", BASE64_STANDARD.encode(user));
    (format!("{scheme}://{host}{path}"), Some(basic))
}

/// Requests a file, and follows redirects. User and token are only sent to the first server.
///
/// - `rest`: the first byte that is needed if the file still has this validator.
async fn send_request(
    http: &Https,
    remote: &Remote,
    rest: Option<(u64, &HeaderValue)>,
) -> Result<Response<Incoming>, DownloadError> {
    let token = std::env::var(TOKEN).ok().filter(|token| !token.is_empty());
    let (mut url, credentials) = credentials(&remote.url, token);
    let first_server = pages::server(&url);
    for _ in 0..REDIRECTS_MAX {
        let mut request = Request::get(&url).header(header::USER_AGENT, "bonfire");
        if let Some((from, validator)) = rest {
            request = request.header(header::IF_RANGE, validator);
            request = request.header(header::RANGE, format!("bytes={from}-"));
        }
        if let Some(credentials) = &credentials
            && pages::server(&url) == first_server
        {
            request = request.header(header::AUTHORIZATION, credentials);
        }
        let request = request.body(Full::<Bytes>::default()).map_err(|e| {
            DownloadError::Fatal(Failure::invalid(format!(
                "{} is not an address: {e}",
                remote.display_name()
            )))
        })?;
        let response = match tokio::time::timeout(STALL_TIMEOUT, http.request(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                let cause = std::error::Error::source(&error);
                let why = cause.map_or_else(|| error.to_string(), ToString::to_string);
                return Err(DownloadError::Retry(why, None));
            }
            Err(_) => return Err(DownloadError::Retry("it does not answer".to_owned(), None)),
        };
        let target = response.headers().get(header::LOCATION);
        let target = target.and_then(|target| target.to_str().ok());
        match target.filter(|_| response.status().is_redirection()) {
            None => return Ok(response),
            Some(target) => url = pages::absolute(&url, target),
        }
    }
    let text = format!("{} redirects too often", remote.display_name());
    Err(DownloadError::Fatal(Failure::failed(text)))
}

/// A name with the extension of the path, or else with one for the type of the response.
fn file_name(remote: &Remote, headers: &HeaderMap) -> String {
    let path = remote.url.split(['?', '#']).next().unwrap_or_default();
    let last = path.rsplit('/').next().unwrap_or_default();
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
    let last: String = last.chars().filter(is_allowed).collect();
    let last = last.to_ascii_lowercase();
    let extension = last.rsplit_once('.').map(|(_, extension)| extension);
    let is_known = extension.is_some_and(|extension| {
        let extensions = bonfire_data::EXTENSIONS
            .iter()
            .chain(&bonfire_data::COMPRESSED);
        extensions.into_iter().any(|known| *known == extension)
    });
    if is_known {
        // Letters of other scripts are missing, so there may be nothing before the extension.
        return format!("rows-{last}");
    }
    let kind = headers.get(header::CONTENT_TYPE);
    let kind = kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let extension = match kind.split(';').next().unwrap_or_default().trim() {
        "application/json" => "json",
        "application/x-ndjson" | "application/jsonl" => "jsonl",
        "application/vnd.apache.parquet" => "parquet",
        "text/tab-separated-values" => "tsv",
        _ => "csv",
    };
    format!("rows.{extension}")
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;
    use std::thread::{self, JoinHandle};

    use super::*;

    /// Starts a server that sends one of these responses to each request. Returns its port, and later the requests in lower case.
    fn start_server<const N: usize>(
        responses: [&'static str; N],
    ) -> (u16, JoinHandle<[String; N]>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let respond = move |response: &str| {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(stream.try_clone().unwrap()).lines();
            let lines = lines
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty());
            let request = lines.collect::<Vec<_>>().join("\n").to_lowercase();
            stream.write_all(response.as_bytes()).unwrap();
            request
        };
        (port, thread::spawn(move || responses.map(respond)))
    }

    fn remote(url: String) -> Remote {
        Remote {
            url,
            ..Remote::default()
        }
    }

    #[test]
    fn the_extension_comes_from_the_address() {
        let check = |url: &str, expected: &str| {
            let found = file_name(&remote(url.to_owned()), &HeaderMap::new());
            assert_eq!(found, expected, "{url}");
        };
        check("https://a.b/SALES.XLSX?x=1", "rows-sales.xlsx");
        check("https://a.b/データ.csv.gz", "rows-.csv.gz");
        check("https://a.b/export", "rows.csv");
    }

    #[tokio::test]
    async fn redirects_on_the_same_server_keep_the_user() {
        let (port, server) = start_server([
            "HTTP/1.1 302 Found\r\nLocation: /b.csv\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
        ]);
        let remote = remote(format!("http://ann:k@127.0.0.1:{port}/a.csv"));
        let response = send_request(&web::https().unwrap(), &remote, None).await;
        assert!(response.is_ok());
        for request in server.join().unwrap() {
            assert!(request.contains("authorization: basic"), "{request}");
        }
    }

    #[tokio::test]
    async fn parts_of_different_files_are_not_joined() {
        let cut = "HTTP/1.1 200 OK\r\nETag: \"a\"\r\nContent-Length: 4\r\n\r\naa";
        let unnamed = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\naa";
        let rest = "HTTP/1.1 206 Partial Content\r\nETag: \"b\"\r\nContent-Range: bytes 2-3/4\r\nContent-Length: 2\r\nConnection: close\r\n\r\nbb";
        let new = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbbbb";
        let download = async |port: u16| {
            let folder = tempfile::tempdir().unwrap();
            let remote = remote(format!("http://127.0.0.1:{port}/a.csv"));
            std::fs::read(fetch(&remote, folder.path()).await.unwrap()).unwrap()
        };
        // This server ignores If-Range.
        let (port, server) = start_server([cut, rest, new]);
        assert_eq!(download(port).await, b"bbbb");
        let asks = server
            .join()
            .unwrap()
            .map(|r| r.contains("if-range: \"a\""));
        assert_eq!(asks, [false, true, false]);
        // Nothing would show that this file has changed.
        let (port, server) = start_server([unnamed, new]);
        assert_eq!(download(port).await, b"bbbb");
        assert!(!server.join().unwrap()[1].contains("range"));
    }

    #[tokio::test]
    async fn a_missing_page_ends_the_rows() {
        let (port, server) = start_server([
            "HTTP/1.1 200 OK\r\nContent-Length: 9\r\nConnection: close\r\n\r\n[{\"a\":1}]",
            "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
        ]);
        let mut remote = remote(format!("http://127.0.0.1:{port}/rows"));
        remote.pages = Some(pages::Pages::Page("page".to_owned()));
        let folder = tempfile::tempdir().unwrap();
        let path = fetch(&remote, folder.path()).await.unwrap();
        assert_eq!(std::fs::read(path).unwrap(), b"{\"a\":1}\n");
        let [_, second] = server.join().unwrap();
        assert!(second.starts_with("get /rows?page=2"), "{second}");
    }

    #[tokio::test]
    async fn a_repeated_page_is_an_error() {
        let page = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\nConnection: close\r\n\r\n[{\"a\":1}]";
        let (port, server) = start_server([page, page]);
        let mut remote = remote(format!("http://127.0.0.1:{port}/rows"));
        remote.pages = Some(pages::Pages::Page("pg".to_owned()));
        let folder = tempfile::tempdir().unwrap();
        let refused = fetch(&remote, folder.path()).await.unwrap_err();
        assert!(refused.text.contains("the same rows"), "{refused}");
        server.join().unwrap();
    }

    #[test]
    fn the_token_is_the_password_of_a_user_or_a_bearer_token() {
        let check = |url: &str, token: Option<&str>, expected: (&str, Option<&str>)| {
            let (address, authorization) = credentials(url, token.map(str::to_owned));
            assert_eq!((address.as_str(), authorization.as_deref()), expected);
        };
        check("https://a.b/c", None, ("https://a.b/c", None));
        check(
            "https://a.b/c",
            Some("k"),
            ("https://a.b/c", Some("Bearer k")),
        );
        let basic = ("https://a.b?c=d@e", Some("Basic YW5uOms="));
        check("https://ann:k@a.b?c=d@e", None, basic);
        check("https://ann:%6b@a.b?c=d@e", None, basic);
        check("https://ann@a.b?c=d@e", Some("k"), basic);
    }
}
