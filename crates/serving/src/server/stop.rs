//! Runs a server until it is told to end, and ends it without refusing a request that is still on
//! its way.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bonfire_client::Error;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Listening, batches, router};

/// A server that drains accepts requests for this long. Manifests for Kubernetes and ECS must allow
/// for this time and the next one.
pub const DRAIN_TIME: Duration = Duration::from_secs(5);
/// After that, it waits at most this long for the requests that it has. Longer than a prediction
/// may take.
pub const FINISH_TIMEOUT: Duration = Duration::from_secs(35);
/// Timeout of a health check.
pub const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

/// How a server ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It is no longer ready, but answers until load balancers have noticed that. A server of a
    /// deployment does not wait: it tells the coordinator, from which it gets all requests.
    Drain,
    /// It only finishes the requests that it has.
    Now,
}

impl Listening {
    /// Answers requests until `end`.
    ///
    /// # Errors
    /// The port has failed.
    pub async fn serve(self, end: impl Future<Output = Ending>) -> Result<(), Error> {
        let served = serve_until(self, end).await;
        batches::wait_for_threads().await;
        served
    }
}

async fn serve_until(listening: Listening, end: impl Future<Output = Ending>) -> Result<(), Error> {
    let Listening {
        listener,
        certificate,
        server,
        follower,
        reporter,
        ..
    } = listening;
    let is_deployed = follower.as_ref().is_some_and(|f| f.deployment.is_some());
    let unfollow = CancellationToken::new();
    let close = CancellationToken::new();
    let following = follower.map(|follower| tokio::spawn(follower.follow(unfollow.clone())));
    let routes = router(server.clone());
    let closed = close.clone().cancelled_owned();
    let serving = if let Some(certificate) = certificate {
        let serving = axum::serve(certificate.encrypt(listener), routes);
        tokio::spawn(serving.with_graceful_shutdown(closed).into_future())
    } else {
        let serving = axum::serve(listener, routes);
        tokio::spawn(serving.with_graceful_shutdown(closed).into_future())
    };

    let ending = end.await;
    server.is_stopping.store(true, Ordering::Relaxed);
    if ending == Ending::Drain && !is_deployed {
        let seconds = DRAIN_TIME.as_secs();
        reporter.note(&format!(
            "stopping: no longer ready, but requests are answered for {seconds} more seconds"
        ));
        sleep(DRAIN_TIME).await;
    }
    // The coordinator must know that this server ends before connections are refused.
    unfollow.cancel();
    let follower = match following {
        Some(following) => following.await.ok(),
        None => None,
    };
    close.cancel();
    let finished = timeout(FINISH_TIMEOUT, serving).await;
    if let Some(follower) = follower {
        follower.report_last_counts().await;
    }
    match finished {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(error))) => return Err(Error::failed(format!("the server failed: {error}"))),
        Ok(Err(error)) => return Err(Error::failed(format!("the server failed: {error}"))),
        Err(_) => tracing::warn!("connections whose requests did not finish in time are closed"),
    }
    Ok(())
}

/// # Errors
/// The server at `address` is not ready.
pub async fn check_health(address: SocketAddr) -> Result<(), Error> {
    let failed = |why: String| Error::failed(format!("{address} is not ready: {why}"));
    let http = bonfire_web::build(bonfire_web::builder()?.no_proxy())?;
    let request = http.get(format!("http://{address}/v2/health/ready"));
    match timeout(HEALTH_TIMEOUT, request.send()).await {
        Ok(Ok(response)) if response.status().is_success() => Ok(()),
        Ok(Ok(response)) => Err(failed(format!("status {}", response.status()))),
        Ok(Err(_)) => Err(failed("no connection".to_owned())),
        Err(_) => Err(failed("no response in time".to_owned())),
    }
}
