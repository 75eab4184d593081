//! Runs a server until a signal, and ends it without refusing a request that is still on its way.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::follow::Follower;
use super::{Server, router};
use crate::connect::signals::Signals;
use crate::model::package::{DRAIN_TIME, FINISH_TIMEOUT, HEALTH_TIMEOUT};
use crate::output::errors::{Exit, Failure, Outcome};
use crate::output::note;

/// Serves until a signal. After SIGTERM, the server is not ready, but answers until load balancers have noticed that.
///
/// A server of a deployment does not wait: it tells the coordinator, from which it gets all requests.
pub(super) async fn serve_until_signal(
    listener: TcpListener,
    server: Server,
    follower: Option<Follower>,
    mut signals: Signals,
) -> Outcome {
    let is_deployed = follower.as_ref().is_some_and(|f| f.deployment.is_some());
    let (unfollow, close) = (CancellationToken::new(), CancellationToken::new());
    let following = follower.map(|follower| tokio::spawn(follower.follow(unfollow.clone())));
    let serving = axum::serve(listener, router(server.clone()));
    let serving = serving.with_graceful_shutdown(close.clone().cancelled_owned());
    let serving = tokio::spawn(serving.into_future());

    signals.next().await;
    server.is_stopping.store(true, Ordering::Relaxed);
    if signals.is_sigterm() && !is_deployed {
        let seconds = DRAIN_TIME.as_secs();
        note(&format!(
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
        Ok(Ok(Err(error))) => return Err(Failure::failed(format!("the server failed: {error}"))),
        Ok(Err(error)) => return Err(Failure::failed(format!("the server failed: {error}"))),
        Err(_) => tracing::warn!("connections whose requests did not finish in time are closed"),
    }
    Ok(Exit::Done)
}

/// `--health-check`: succeeds if the server at `address` is ready.
pub(super) async fn check_health(address: SocketAddr) -> Outcome {
    let failed = |why: String| Failure::failed(format!("{address} is not ready: {why}"));
    let http = bonfire_web::build(bonfire_web::builder()?.no_proxy())?;
    let request = http.get(format!("http://{address}/v2/health/ready"));
    match timeout(HEALTH_TIMEOUT, request.send()).await {
        Ok(Ok(response)) if response.status().is_success() => Ok(Exit::Done),
        Ok(Ok(response)) => Err(failed(format!("status {}", response.status()))),
        Ok(Err(_)) => Err(failed("no connection".to_owned())),
        Err(_) => Err(failed("no response in time".to_owned())),
    }
}
