//! Downloads files over HTTP. Interrupted downloads continue if the server shows that the file is
//! still the same.

mod access;
mod format;
mod head;
mod rate_limit;

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bonfire_client::{Error, Progress, Reporter, api};
use bonfire_proto::backoff::BackoffSchedule;
use bonfire_web::{Client, Problem, Response, proxy_login_hint, reason, variable};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use url::Url;

use self::access::{Access, TOKEN};
use super::pages::{self, Pages};
use super::{Remote, cannot_write_rows};

pub use self::access::{credentials, header_problem, written_secret};

/// Maximum number of attempts in a row that get no further.
const ATTEMPTS_MAX: u32 = 6;
/// The same before the server has answered at all, when the address is probably wrong.
const FIRST_ATTEMPTS_MAX: u32 = 3;
const PAUSES: BackoffSchedule =
    BackoffSchedule::new(Duration::from_secs(1), Duration::from_secs(16));
/// If a server asks for a shorter pause, this one is made.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// If a server asks for a longer pause, the download fails.
const PAUSE_MAX: Duration = Duration::from_secs(300);
const REDIRECTS_MAX: u32 = 10;

/// Why an attempt to download has failed.
enum DownloadError {
    /// Another attempt may succeed. Contains the failure, and the pause that the server asks for.
    Retry(Error, Option<Duration>),
    Fatal(Error),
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

    /// Whether a response with a range is about the same file, and begins where this part ends.
    /// Some servers ignore `If-Range`.
    fn is_continued_by(&self, headers: &HeaderMap) -> bool {
        let is_same = |name| {
            let both = headers.get(&name).zip(self.headers.get(&name));
            both.is_none_or(|(new, old)| new == old)
        };
        let range = headers
            .get(header::CONTENT_RANGE)
            .and_then(|text| text.to_str().ok()?.strip_prefix("bytes ")?.split_once('/'));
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

pub async fn fetch(remote: &Remote, folder: &Path, reporter: Reporter) -> Result<PathBuf, Error> {
    let mut server = Server::new(remote, reporter)?;
    let has_pages = remote.pages.as_ref().is_some_and(|p| *p != Pages::One);
    if has_pages || remote.rows.is_some() {
        return pages::fetch(&mut server, remote, folder).await;
    }
    let part = folder.join("part");
    let url = server.access.url.clone();
    let headers = server.download(&url, &part).await?;
    let start = format::start(&part).map_err(cannot_write_rows)?;
    let path = folder.join(format::file_name(url.path(), &headers, &start));
    std::fs::rename(part, &path).map_err(cannot_write_rows)?;
    if remote.pages.is_none() {
        pages::check_is_all(&url, &headers, &path).map_err(|f| f.context(&server.name))?;
    }
    Ok(path)
}

/// The server of a source.
pub struct Server {
    pub access: Access,
    /// The address of the source, for messages.
    name: String,
    http: Client,
    pub reporter: Reporter,
    transfer: Box<dyn Progress>,
    has_answered: bool,
    /// The headers of the last response to [`Server::head`] that had the status of an error.
    pub refusal: HeaderMap,
}

impl Server {
    fn new(remote: &Remote, reporter: Reporter) -> Result<Server, Error> {
        let name = remote.display_name();
        let access = Access::new(remote, &variable).map_err(|f| f.context(&name))?;
        Server::with(access, name, reporter)
    }

    /// A server for files other than datasets. It gets `token` instead of the token for sources.
    ///
    /// # Errors
    /// The address or the token is invalid.
    pub fn at(
        url: &str,
        token: Option<String>,
        name: String,
        reporter: Reporter,
    ) -> Result<Server, Error> {
        let remote = Remote {
            url: url.to_owned(),
            ..Remote::default()
        };
        let token = |name: &str| token.clone().filter(|_| name == TOKEN);
        Server::with(Access::new(&remote, &token)?, name, reporter)
    }

    fn with(access: Access, name: String, reporter: Reporter) -> Result<Server, Error> {
        Ok(Server {
            access,
            http: api::client()?,
            reporter,
            transfer: reporter.transfer(&format!("reading {name}"), "bytes"),
            has_answered: false,
            refusal: HeaderMap::new(),
            name,
        })
    }

    /// Downloads a file, and returns the headers.
    ///
    /// # Errors
    /// The server refuses the request or does not answer.
    pub async fn download(&mut self, url: &Url, to: &Path) -> Result<HeaderMap, Error> {
        let mut file = File::create(to).map_err(cannot_write_rows)?;
        let mut partial = Partial::default();
        let mut most_bytes = 0;
        let mut attempts = 0;
        loop {
            let (failure, asked) = match self.attempt(url, &mut file, &mut partial).await {
                Ok(()) => return Ok(partial.headers),
                Err(DownloadError::Fatal(failure)) => return Err(failure),
                Err(DownloadError::Retry(failure, asked)) => (failure, asked),
            };
            attempts = if partial.bytes > most_bytes {
                1
            } else {
                attempts + 1
            };
            most_bytes = most_bytes.max(partial.bytes);
            self.wait(failure, asked, attempts).await?;
        }
    }

    /// Pauses before the next attempt, or returns the failure if there is none.
    async fn wait(
        &self,
        failure: Error,
        asked: Option<Duration>,
        attempts: u32,
    ) -> Result<(), Error> {
        let attempts_max = if self.has_answered {
            ATTEMPTS_MAX
        } else {
            FIRST_ATTEMPTS_MAX
        };
        let pause = asked.map_or(PAUSES.nth(attempts - 1), |asked| asked.max(PAUSE_MIN));
        if pause > PAUSE_MAX {
            let minutes = pause.as_secs().div_ceil(60);
            return Err(failure.hint(format!("try again in {minutes} minutes")));
        }
        if attempts >= attempts_max {
            return Err(failure);
        }
        self.reporter.note(&format!(
            "{}; trying again in {:.1} s",
            failure.text,
            pause.as_secs_f64()
        ));
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// Downloads the rest of a file, or all of it again if it may have changed.
    async fn attempt(
        &mut self,
        url: &Url,
        file: &mut File,
        partial: &mut Partial,
    ) -> Result<(), DownloadError> {
        let rest = partial
            .validator()
            .filter(|_| partial.bytes > 0)
            .map(|validator| (partial.bytes, validator));
        let is_rest = rest.is_some();
        let mut response = self.request(Method::GET, url, rest, |_| false).await?;
        match response.status() {
            status @ (StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE)
                if is_rest =>
            {
                if !partial.is_continued_by(response.headers()) {
                    *partial = Partial::default();
                    return Err(self.again("the file has changed during the download"));
                }
                // Nothing is missing: the connection was lost after the last byte.
                if status == StatusCode::RANGE_NOT_SATISFIABLE {
                    return Ok(());
                }
            }
            status if status.is_success() => {
                partial.bytes = 0;
                partial.headers = response.headers().clone();
            }
            status => {
                let body = response.chunk().await.ok().flatten().unwrap_or_default();
                return Err(refusal(&self.name, status, response.headers(), &body));
            }
        }

        let failed = |e| DownloadError::Fatal(cannot_write_rows(e));
        file.set_len(partial.bytes).map_err(failed)?;
        file.seek(SeekFrom::Start(partial.bytes)).map_err(failed)?;
        let total = partial
            .total()
            .filter(|_| response.status() != StatusCode::NO_CONTENT);

        loop {
            match response.chunk().await {
                // A server may send less than the requested range.
                Ok(None) if total.is_some_and(|total| partial.bytes < total) => {
                    return Err(self.again("it sent only a part of the file"));
                }
                Ok(None) => return Ok(()),
                Err(error) => {
                    return Err(
                        self.again(&format!("the response was cut off: {}", reason(&error)))
                    );
                }
                Ok(Some(data)) => {
                    file.write_all(&data).map_err(failed)?;
                    partial.bytes += data.len() as u64;
                    self.transfer.update(partial.bytes, total);
                }
            }
        }
    }

    /// Requests a file, and follows redirects.
    ///
    /// - `rest`: the first byte that is needed if the file still has this validator.
    /// - `is_final`: whether a redirect with these headers is the answer.
    async fn request(
        &mut self,
        method: Method,
        url: &Url,
        rest: Option<(u64, &HeaderValue)>,
        is_final: fn(&HeaderMap) -> bool,
    ) -> Result<Response, DownloadError> {
        let mut url = url.clone();
        for _ in 0..REDIRECTS_MAX {
            let mut request = self
                .http
                .request(method.clone(), url.clone())
                .headers(self.access.headers(&url));
            if let Some((from, validator)) = rest {
                request = request.header(header::IF_RANGE, validator);
                request = request.header(header::RANGE, format!("bytes={from}-"));
            }

            let response = request.send().await.map_err(|error| {
                let problem = Problem::of(&error, url.as_str());
                let is_blocked = error.is_connect() && error.is_timeout() && !self.has_answered;
                let is_fatal = problem.is_permanent || is_blocked;
                let failure = Error::from(problem).context(&self.name);
                if is_fatal {
                    DownloadError::Fatal(failure)
                } else {
                    DownloadError::Retry(failure, None)
                }
            })?;

            self.has_answered = true;
            let target = response
                .headers()
                .get(header::LOCATION)
                .and_then(|target| url.join(str::from_utf8(target.as_bytes()).ok()?).ok())
                .filter(|_| !is_final(response.headers()));
            match target.filter(|_| response.status().is_redirection()) {
                None => return Ok(response),
                Some(target) => url = target,
            }
        }

        let text = format!("{} redirects too often", self.name);
        Err(DownloadError::Fatal(Error::failed(text)))
    }

    fn again(&self, why: &str) -> DownloadError {
        DownloadError::Retry(Error::unreachable(why).context(&self.name), None)
    }
}

/// What follows from a response with the status of an error.
///
/// - `body`: its beginning.
fn refusal(name: &str, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> DownloadError {
    let text = format!("{name} answered {status}");
    let pause = rate_limit::pause(headers, SystemTime::now());
    if rate_limit::is_reached(status, headers, body) {
        let text = format!("{text}: its rate limit is reached");
        return DownloadError::Retry(Error::unreachable(text), pause);
    }
    DownloadError::Fatal(match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::invalid(text).hint(format!(
            "set {TOKEN} to a token that the server accepts; if it expects another header than Authorization, set headers"
        )),
        StatusCode::PROXY_AUTHENTICATION_REQUIRED => Error::invalid(text).hint(proxy_login_hint("http_proxy")),
        StatusCode::NOT_FOUND | StatusCode::GONE => Error::not_found(text),
        _ if status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT => {
            return DownloadError::Retry(Error::unreachable(text), pause);
        }
        _ => Error::failed(text),
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;
    use std::thread::{self, JoinHandle};

    use super::*;

    /// Starts a server that sends one of these responses to each request. Returns its port, and
    /// later the requests in lower case.
    fn start_server<const N: usize>(
        responses: [&'static str; N],
    ) -> (u16, JoinHandle<[String; N]>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let respond = move |response: &str| {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(stream.try_clone().unwrap())
                .lines()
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

    #[tokio::test]
    async fn redirects_on_the_same_server_keep_the_user() {
        let (port, server) = start_server([
            "HTTP/1.1 302 Found\r\nLocation: /b.csv\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
        ]);
        let remote = remote(format!("http://ann:k@127.0.0.1:{port}/a.csv"));
        let folder = tempfile::tempdir().unwrap();
        fetch(&remote, folder.path(), Reporter::default())
            .await
            .unwrap();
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
            std::fs::read(
                fetch(&remote, folder.path(), Reporter::default())
                    .await
                    .unwrap(),
            )
            .unwrap()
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
        remote.pages = Some(Pages::Page("page".to_owned()));
        let folder = tempfile::tempdir().unwrap();
        let path = fetch(&remote, folder.path(), Reporter::default())
            .await
            .unwrap();
        assert_eq!(std::fs::read(path).unwrap(), b"{\"a\":1}\n");
        let [_, second] = server.join().unwrap();
        assert!(second.starts_with("get /rows?page=2"), "{second}");
    }

    #[tokio::test]
    async fn a_repeated_page_is_an_error() {
        let page = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\nConnection: close\r\n\r\n[{\"a\":1}]";
        let (port, server) = start_server([page, page]);
        let mut remote = remote(format!("http://127.0.0.1:{port}/rows"));
        remote.pages = Some(Pages::Page("pg".to_owned()));
        let folder = tempfile::tempdir().unwrap();
        let refused = fetch(&remote, folder.path(), Reporter::default())
            .await
            .unwrap_err();
        assert!(refused.text.contains("the same rows"), "{refused}");
        server.join().unwrap();
    }
}
