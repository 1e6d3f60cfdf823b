//! Pages for monitoring: metrics and health.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::extract::connect_info::Connected;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::IncomingStream;
use metrics_exporter_prometheus::PrometheusHandle;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_transport::Protocol;
use tokio::net::TcpListener;

use crate::access::Peer;
use crate::server::Security;
use crate::server::listener::Incoming;

/// Answers `/readyz`: warnings if the node is ready, or the reason why it is not.
pub type Readiness = Arc<dyn Fn() -> std::result::Result<Vec<String>, String> + Send + Sync>;

#[derive(Clone)]
struct Pages {
    metrics: PrometheusHandle,
    ready: Readiness,
}

/// How often samples are aggregated: without scrapes, they would pile up.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// As [`serve_pages`], over plain text and for everybody.
pub async fn serve_http(
    listener: TcpListener,
    metrics: PrometheusHandle,
    ready: Readiness,
) -> Result<()> {
    serve_pages(listener, metrics, ready, &Security::default()).await
}

/// Serves `/metrics`, `/livez` and `/readyz`.
pub async fn serve_pages(
    listener: TcpListener,
    metrics: PrometheusHandle,
    ready: Readiness,
    security: &Security,
) -> Result<()> {
    let fail =
        |error: std::io::Error| Error::new(ErrorKind::Unavailable, "serve metrics").because(error);
    let upkeep = run_upkeep(metrics.clone());
    let pages = axum::Router::new()
        .route("/metrics", get(|State(pages): State<Pages>| async move { pages.metrics.render() }))
        .route("/livez", get(|| async { "live\n" }))
        .route("/readyz", get(readyz))
        .with_state(Pages { metrics, ready });
    let pages = security.protect(pages).layer(axum::middleware::map_response(close));
    let pages = pages.into_make_service_with_connect_info::<Peer>();
    let encryption = security.encryption.clone();
    let incoming = Incoming::new(listener, Protocol::Http, encryption, &security.limits);
    let served = tokio::select! {
        served = axum::serve(incoming.map_err(fail)?, pages).into_future() => served,
        ended = upkeep => ended,
    };
    served.map_err(fail)
}

/// Tells the caller not to keep the connection: an idle one would be ended before the next scrape.
async fn close(answer: Response) -> impl IntoResponse {
    ([(header::CONNECTION, "close")], answer)
}

impl Connected<IncomingStream<'_, Incoming>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Incoming>) -> Self {
        stream.remote_addr().clone()
    }
}

/// Aggregates samples for as long as it is polled.
async fn run_upkeep(metrics: PrometheusHandle) -> std::io::Result<()> {
    let mut ticks = tokio::time::interval(UPKEEP_INTERVAL);
    loop {
        ticks.tick().await;
        metrics.run_upkeep();
    }
}

async fn readyz(State(pages): State<Pages>) -> (StatusCode, String) {
    match (pages.ready)() {
        Ok(warnings) => {
            let lines: String = warnings.iter().map(|it| format!("warning: {it}\n")).collect();
            (StatusCode::OK, format!("ready\n{lines}"))
        }
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
    }
}
