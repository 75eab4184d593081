//! Tests of tokens, ports, locks and shutdown.

use bonfire_domain::WallMs;
use bonfire_proto::Token;
use bonfire_proto::client::{self, Cause, ClientError, Fleet, TOO_MANY_CONNECTIONS};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::access::tokens::{create_token, system_time};
use crate::config::error::StartError;
use crate::{Role, discover, revoke_token, rotate_token};

#[tokio::test]
async fn only_health_checks_need_no_token() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let token = coordinator.token();
    let wrong = "00".repeat(32);
    for (path, status_without, status_with) in [
        ("/healthz", 200, 200),
        ("/readyz", 200, 200),
        ("/metrics", 401, 200),
        ("/v1/sweeps", 401, 200),
        ("/v1/fleet", 401, 200),
        ("/v1/nothing", 401, 404),
        ("/nothing", 401, 404),
        ("/v1/blobs/short", 401, 400),
    ] {
        assert_eq!(
            coordinator.http("GET", path, None, b"").await.0,
            status_without,
            "{path} without a token"
        );
        assert_eq!(
            coordinator.http("GET", path, Some(&wrong), b"").await.0,
            status_without,
            "{path} with a wrong token"
        );
        assert_eq!(
            coordinator.http("GET", path, Some(&token), b"").await.0,
            status_with,
            "{path} with the token"
        );
    }

    let unauthorized =
        Fleet::at(coordinator.fleet.address(), &Token::parse(&wrong).unwrap()).unwrap();
    let error = unauthorized.get("/v1/sweeps").await.unwrap_err();
    assert_eq!(
        (error.exit_code(), error.is_temporary()),
        (2, false),
        "{error}"
    );
    coordinator.stop().await;
}

/// Waits for the end of a stream, and returns its error.
async fn stream_error<T>(mut next: impl AsyncFnMut() -> Result<Option<T>, ClientError>) -> String {
    let end = async {
        loop {
            match next().await {
                Ok(Some(_)) => {}
                Ok(None) => return "no error".to_owned(),
                Err(error) => return error.to_string(),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, end).await.unwrap()
}

#[tokio::test]
async fn a_revoked_token_ends_its_streams() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let data = dir.path().join("data");
    let connect = |name: &str, role| {
        let token = create_token(&data, name, role, WallMs(1), None).unwrap();
        Fleet::at(coordinator.fleet.address(), &token).unwrap()
    };
    let revoked = connect("rack", Role::Worker);
    let other = connect("other", Role::Worker);
    let ann = connect("ann", Role::User);
    let mut revoked = FakeWorker::join(&revoked, 1, 1).await;
    let mut other = FakeWorker::join(&other, 2, 1).await;
    let mut watch = ann.watch("/v1/fleet").await.unwrap();
    for name in ["rack", "ann"] {
        revoke_token(&data, name, WallMs(2)).unwrap();
    }
    let error = stream_error(async || revoked.receiver.next().await).await;
    assert!(error.contains("refused the token"), "{error}");
    let error = stream_error(async || watch.next().await).await;
    assert!(error.contains("refused the token"), "{error}");
    // One trial for each worker, in case the coordinator has not noticed yet that the first one is
    // gone.
    let sweep = noops("noops", &[0.1, 0.2]);
    coordinator.fleet.submit(sweep).await.unwrap();
    other.next_start().await;
    coordinator.stop().await;
}

#[tokio::test]
async fn a_replaced_token_ends_its_streams_and_others_stay() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let data = dir.path().join("data");
    let address = coordinator.fleet.address();
    let worker_token = coordinator.running.worker_token.as_ref().unwrap();
    let for_workers = Fleet::at(address, worker_token).unwrap();
    assert!(for_workers.get("/v1/sweeps").await.is_err());
    let mut worker = FakeWorker::join(&for_workers, 1, 1).await;
    let mut watch = coordinator.fleet.watch("/v1/fleet").await.unwrap();
    rotate_token(&data).unwrap();
    let error = stream_error(async || watch.next().await).await;
    assert!(error.contains("refused the token"), "{error}");
    assert!(coordinator.fleet.hello().await.is_err());
    let fleet = Fleet::at(address, &discover(&data).unwrap().1).unwrap();
    fleet.submit(noops("noops", &[0.1])).await.unwrap();
    worker.next_start().await;
    coordinator.stop().await;
}

#[tokio::test]
async fn an_expired_token_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let data = dir.path().join("data");
    let now = system_time();
    for (name, expires, status) in [("old", now.0, 401), ("new", now.0 + 86_400_000, 200)] {
        let token = create_token(&data, name, Role::Read, now, Some(WallMs(expires))).unwrap();
        let response = coordinator.http("GET", "/v1/sweeps", Some(token.expose()), b"");
        assert_eq!(response.await.0, status, "{name}");
    }
    coordinator.stop().await;
}

/// Whether the coordinator closes a silent connection.
async fn is_closed(stream: &mut TcpStream) -> bool {
    let mut byte = [0];
    let read = tokio::time::timeout(TIMEOUT, stream.read(&mut byte)).await;
    !matches!(read, Ok(Ok(1)) | Err(_))
}

#[tokio::test]
async fn silent_connections_are_closed() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start_with(&dir, |config| config.limits.first_bytes_ms = 50).await;
    let mut silent = TcpStream::connect(coordinator.running.address)
        .await
        .unwrap();
    assert!(is_closed(&mut silent).await);
    // An incomplete start of HTTP/2.
    let mut slow = TcpStream::connect(coordinator.running.address)
        .await
        .unwrap();
    slow.write_all(b"PRI * HT").await.unwrap();
    assert!(is_closed(&mut slow).await);
    assert!(coordinator.fleet.get("/v1/sweeps").await.is_ok());
    coordinator.stop().await;
}

/// Opens a connection; `None` if the coordinator refuses it.
async fn open_connection(coordinator: &TestCoordinator) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(coordinator.running.address).await.ok()?;
    let request = b"GET /readyz HTTP/1.1\r\nhost: test\r\n\r\n";
    stream.write_all(request).await.ok()?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.ok()?;
    status.ends_with(b"200").then_some(stream)
}

#[tokio::test]
async fn the_number_of_connections_is_limited() {
    const CONNECTIONS_MAX: usize = 4;
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start_with(&dir, |config| {
        config.limits.connections_max = CONNECTIONS_MAX
    })
    .await;
    let mut connections = Vec::new();
    while let Some(stream) = open_connection(&coordinator).await {
        connections.push(stream);
        assert!(connections.len() <= CONNECTIONS_MAX, "too many connections");
    }

    // The test's own client uses the other connections.
    assert!(
        (1..CONNECTIONS_MAX).contains(&connections.len()),
        "{} more",
        connections.len()
    );
    assert!(coordinator.fleet.get("/v1/sweeps").await.is_ok());

    // Refused clients are told why.
    let refused = Fleet::at(coordinator.fleet.address(), &coordinator.running.token).unwrap();
    let error = refused.hello().await.unwrap_err();
    let (status, page) = coordinator.http("GET", "/", None, b"").await;
    assert!(error.is_temporary() && status == 503, "{error:?} {page}");
    assert_eq!(error.cause(), Some(Cause::TooManyConnections));

    for text in [error.to_string(), page] {
        let expected = format!("{TOO_MANY_CONNECTIONS} (4): raise limits.connections_max");
        assert!(text.contains(&expected), "{text}");
    }

    assert_eq!(coordinator.http("GET", "/healthz", None, b"").await.0, 200);
    let notices = coordinator.json("/v1/fleet").await["notices"].to_string();
    assert!(notices.contains(TOO_MANY_CONNECTIONS), "{notices}");
    drop(connections);
    let reconnect = async {
        while open_connection(&coordinator).await.is_none() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, reconnect).await.unwrap();
    coordinator.stop().await;
}

/// The token contains the fingerprint of the fleet's authority, which does not change. Other tokens
/// and unencrypted connections are refused.
#[tokio::test]
async fn tokens_identify_encrypted_fleets() {
    let dir = tempfile::tempdir().unwrap();
    let start = async |encrypt: bool| {
        let mut config = CoordinatorConfig::new(dir.path());
        config.listen.set_port(0);
        config.encrypt = encrypt;
        let shutdown = CancellationToken::new();
        (
            crate::start(config, shutdown.clone()).await.unwrap(),
            shutdown,
        )
    };

    let say_hello = async |running: &crate::server::running::RunningCoordinator, token: Token| {
        let fleet = Fleet::at(&running.address.to_string(), &token).unwrap();
        fleet.hello().await.map(|_| ()).map_err(|e| e.to_string())
    };
    let (running, shutdown) = start(true).await;
    let token = running.token.clone();
    assert_eq!(Token::read(&dir.path().join("token")).unwrap(), token);
    assert_eq!(say_hello(&running, token.clone()).await, Ok(()));
    let fleet = Fleet::at(&running.address.to_string(), &token).unwrap();
    let digest = fleet
        .blobs()
        .put(bytes::Bytes::from_static(b"a blob"))
        .await
        .unwrap();
    assert_eq!(fleet.blobs().size(digest).await, Ok(Some(6)));

    let other = token.clone().with_authority(Some("0".repeat(64)));
    let refused = say_hello(&running, other).await.unwrap_err();
    assert!(
        refused.contains("does not belong to the fleet"),
        "{refused}"
    );
    assert!(
        say_hello(&running, token.clone().with_authority(None))
            .await
            .is_err()
    );
    shutdown.cancel();

    running.join().await.unwrap();
    let (running, shutdown) = start(true).await;
    assert_eq!(running.token, token);
    shutdown.cancel();
    running.join().await.unwrap();

    // Without encryption, the secret is the same, and the token has no fingerprint.
    let (running, shutdown) = start(false).await;
    assert_eq!(
        say_hello(&running, token.clone().with_authority(None)).await,
        Ok(())
    );
    let refused = say_hello(&running, token).await.unwrap_err();
    assert!(refused.contains("does not encrypt"), "{refused}");
    shutdown.cancel();
    running.join().await.unwrap();
}

#[tokio::test]
async fn no_directory_is_created_if_the_port_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let data = dir.path().join("new");
    let mut config = CoordinatorConfig::new(&data);
    config.listen = listener.local_addr().unwrap();
    let refused = crate::start(config, CancellationToken::new()).await;
    assert!(
        matches!(refused, Err(StartError::Listen { .. })),
        "{refused:?}"
    );
    assert!(!data.exists());
}

#[tokio::test]
async fn discover_finds_the_only_coordinator_of_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let mut config = CoordinatorConfig::new(dir.path().join("data"));
    config.listen.set_port(0);
    let second = crate::start(config, CancellationToken::new()).await;
    assert!(
        matches!(second, Err(StartError::InUse { .. })),
        "{second:?}"
    );
    let (address, token) = discover(&dir.path().join("data")).unwrap();
    assert_eq!(
        (&address, &token),
        (
            &coordinator.running.address.to_string(),
            &coordinator.running.token
        )
    );
    client::connect(&[address], &token).await.unwrap();
    coordinator.stop().await;
    assert!(
        discover(&dir.path().join("data")).is_none(),
        "a stopped coordinator is not found"
    );
}

#[tokio::test]
async fn clients_try_the_next_address_after_a_closed_one() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    // This socket does not listen, but nobody else can open its port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = socket.local_addr().unwrap().to_string();
    let error = client::connect(std::slice::from_ref(&closed), &coordinator.running.token)
        .await
        .map(|_| ())
        .unwrap_err();
    assert!(
        matches!(error, ClientError::Unreachable { .. }),
        "{error:?}"
    );

    assert_eq!(error.exit_code(), 4);
    let two = [closed.clone(), "127.0.0.1:1".to_owned()];
    let error = client::connect(&two, &coordinator.running.token)
        .await
        .map(|_| ())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains(&closed) && error.contains("; 127.0.0.1:1: "),
        "{error}"
    );
    let both = [closed, coordinator.running.address.to_string()];
    client::connect(&both, &coordinator.running.token)
        .await
        .unwrap();
    coordinator.stop().await;
}

#[tokio::test]
async fn workers_get_a_farewell_at_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    coordinator.shutdown.cancel();
    let last = loop {
        match worker.receive().await {
            Some(ToWorker::Farewell { reason }) => break reason,
            Some(_) => {}
            None => panic!("no farewell"),
        }
    };
    assert!(last.contains("stops"), "{last}");
    coordinator.running.join().await.unwrap();
}

#[tokio::test]
async fn responses_and_logs_do_not_contain_the_token() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    coordinator
        .fleet
        .submit(noops("secret", &[0.1]))
        .await
        .unwrap();
    let token = coordinator.token();
    let mut texts = Vec::new();

    for path in [
        "/metrics",
        "/readyz",
        "/v1/sweeps",
        "/v1/sweeps/secret",
        "/v1/fleet",
        "/v1/trials/secret/99",
        "/v1/blobs/x",
    ] {
        texts.push(coordinator.http("GET", path, Some(&token), b"").await.1);
        texts.push(coordinator.http("GET", path, None, b"").await.1);
    }

    let wrong = Token::parse(&"00".repeat(32)).unwrap();
    let unauthorized = Fleet::at(coordinator.fleet.address(), &wrong).unwrap();
    texts.push(unauthorized.hello().await.unwrap_err().to_string());
    texts.push(format!(
        "{:?} {:?}",
        coordinator.running,
        coordinator.fleet.get("/v1/sweeps/none").await
    ));
    let log = std::fs::read_dir(dir.path().join("data/log")).unwrap();
    for file in log {
        texts.push(
            String::from_utf8_lossy(&std::fs::read(file.unwrap().path()).unwrap()).into_owned(),
        );
    }

    for text in texts {
        assert!(!text.contains(&token), "{text}");
    }

    drop(worker);
    coordinator.stop().await;
}
