//! Accepts HTTP/1.1 and HTTP/2 connections on one port, with limits on their number, size and time.

use std::future::pending;
use std::io;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use http::{HeaderValue, Version, header};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::{pin, select, time};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access::tls::Encryption;
use crate::config::Limits;
use crate::server::connections::Acceptor;

/// Maximum size of the headers of a request.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Flow-control windows of a stream and of a connection. The connection's window is larger, so that
/// one unread stream does not block the other streams.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// A connection is closed after the client has opened and reset this many streams.
const RESETS_MAX: usize = 64;
/// Maximum number of unsent bytes of a stream.
const SEND_BYTES_MAX: usize = 256 << 10;
/// Maximum size of the read buffer of an HTTP/1.1 connection.
const HTTP1_BYTES_MAX: usize = 512 << 10;

fn builder(limits: &Limits) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_secs(60).max(limits.first_bytes()))
        .max_buf_size(HTTP1_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new()) // without a timer, hyper panics when keep-alive is on
        .max_concurrent_streams(limits.streams_max)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(limits.ping())
        .keep_alive_timeout(limits.ping())
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .max_send_buf_size(SEND_BYTES_MAX);
    builder
}

/// Waits until the first bytes show whether the client uses HTTP/2 or HTTP/1.1. The caller adds a
/// timeout; hyper would wait for these bytes forever.
async fn wait_for_protocol(stream: &TcpStream) -> io::Result<()> {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let mut received = [0; PREFACE.len()];
    loop {
        match stream.peek(&mut received).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            n if n == PREFACE.len() || received[..n] != PREFACE[..n] => return Ok(()),
            // Only a part of the preface has arrived, and `peek` does not wait for the rest.
            _ => time::sleep(Duration::from_millis(5)).await,
        }
    }
}

/// Serves one connection until it ends. After `stop`, open requests may still finish, until
/// `abort`.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    builder: &auto::Builder<TokioExecutor>,
    router: Router,
    stop: &CancellationToken,
    abort: &CancellationToken,
) {
    let connection =
        builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    pin!(connection);
    select! {
        _ = connection.as_mut() => return,
        () = stop.cancelled() => connection.as_mut().graceful_shutdown(),
    }
    select! {
        _ = connection.as_mut() => {}
        () = abort.cancelled() => {}
    }
}

/// Serves a new connection until it ends, after a TLS handshake if `encryption` is given. `stop`
/// and `abort` are as in [`serve_connection`].
async fn serve_client(
    stream: TcpStream,
    router: Router,
    limits: &Limits,
    encryption: Option<Encryption>,
    stop: &CancellationToken,
    abort: &CancellationToken,
) {
    let builder = builder(limits);
    let first_bytes = limits.first_bytes();
    let Some(encryption) = encryption else {
        let detect_protocol = time::timeout(first_bytes, wait_for_protocol(&stream));
        let is_ready = select! {
            () = stop.cancelled() => false,
            result = detect_protocol => matches!(result, Ok(Ok(()))),
        };
        if is_ready {
            serve_connection(stream, &builder, router, stop, abort).await;
        }
        return;
    };

    let handshake = select! {
        () = stop.cancelled() => return,
        handshake = time::timeout(first_bytes, encryption.acceptor.accept(stream)) => handshake,
    };
    let Ok(Ok(stream)) = handshake else {
        return;
    };

    // The protocol was negotiated during the TLS handshake.
    let (_, tls) = stream.get_ref();
    let builder = match tls.alpn_protocol() {
        Some(b"h2") => builder.http2_only(),
        _ => builder.http1_only(),
    };
    serve_connection(stream, &builder, router, stop, abort).await;
}

/// Answers one request and closes the connection, so that the client connects again for its next
/// request.
///
/// - `respond`: returns `None` to close the connection without a response.
pub(crate) async fn answer_once(
    client: TcpStream,
    limits: &Limits,
    encryption: Option<Encryption>,
    respond: impl Fn(&Request) -> Option<Response> + Clone + Send + Sync + 'static,
) {
    let stop = CancellationToken::new();
    let abort = CancellationToken::new();
    let stop_after_request = stop.clone();
    let abort_connection = abort.clone();

    let router = Router::new().fallback(move |request: Request| async move {
        stop_after_request.cancel();
        let response = respond(&request);
        match response {
            Some(mut response) => {
                if request.version() < Version::HTTP_2 {
                    let close = HeaderValue::from_static("close");
                    response.headers_mut().insert(header::CONNECTION, close);
                }
                response
            }
            None => {
                abort_connection.cancel();
                pending().await
            }
        }
    });

    let serving = serve_client(client, router, limits, encryption, &stop, &abort);
    // The timeout is doubled: once for the handshake, and once for the request.
    let _ = time::timeout(limits.first_bytes().saturating_mul(2), serving).await;
}

/// Accepts connections until `stop` is cancelled. Open connections then have the time
/// [`Limits::drain`] to finish.
pub(crate) async fn serve(
    listener: TcpListener,
    router: Router,
    mut acceptor: Acceptor,
    stop: CancellationToken,
) {
    let tasks = TaskTracker::new();
    let abort = CancellationToken::new();
    let limits = acceptor.limits.clone();

    loop {
        let (stream, permit) = select! {
            () = stop.cancelled() => break,
            accepted = acceptor.accept(&listener) => accepted,
        };
        let router = router.clone();
        let stop = stop.clone();
        let abort = abort.clone();
        let limits = limits.clone();
        let encryption = acceptor.encryption.clone();
        tasks.spawn(async move {
            let _permit = permit;
            serve_client(stream, router, &limits, encryption, &stop, &abort).await;
        });
    }

    drop(listener);
    tasks.close();
    if time::timeout(limits.drain(), tasks.wait()).await.is_err() {
        tracing::info!(
            connections = tasks.len(),
            "open connections are closed, because they did not finish in time"
        );
        abort.cancel();
        tasks.wait().await;
    }
}
