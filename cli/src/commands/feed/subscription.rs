//! One export's feed, which survives lost connections.

use std::time::Duration;

use futures::SinkExt as _;
use futures::channel::mpsc;
use tidegate_proto::v1::feed_client::FeedClient;
use tidegate_proto::v1::{
    Acknowledge, SubscribeRequest, SubscribeResponse, SubscribeStart, subscribe_request,
    subscribe_start,
};
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};

use crate::connect::{Endpoints, MESSAGE_BYTES_MAX};
use crate::failure::{Failure, FailureKind, Result};
use crate::output;

/// The bytes that the server may send ahead of what was printed.
const CREDIT_BYTES: u64 = 4 << 20;
/// How long to look for a node that serves the feed.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// A call that lasts this long without a response has worked; its feed was only quiet.
const QUIET_MIN: Duration = Duration::from_secs(10);
/// How long a member waits for its last acknowledgements to be recorded.
const LEAVE_WAIT: Duration = Duration::from_secs(5);
/// The pause before the first retry; it doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Responses in order, each once. After a lost connection, it resumes after the last response
/// that it returned.
pub(super) struct Subscription {
    endpoints: Endpoints,
    start: SubscribeStart,
    open: Option<Open>,
    /// `start` has the token of a response.
    resuming: bool,
}

struct Open {
    responses: Streaming<SubscribeResponse>,
    credit: mpsc::Sender<SubscribeRequest>,
}

impl Subscription {
    /// Does not connect yet.
    pub(super) fn new(endpoints: Endpoints, start: SubscribeStart) -> Self {
        let start = SubscribeStart { credit_bytes: CREDIT_BYTES, ..start };
        Self { endpoints, start, open: None, resuming: false }
    }

    /// The next response; `None` once the feed has ended as requested. The caller must have
    /// handled the previous one: a lost connection resumes after it.
    pub(super) async fn next(&mut self) -> Result<Option<SubscribeResponse>> {
        let mut outage = Outage::default();
        loop {
            let began = Instant::now();
            let failure = match self.step().await {
                Ok(Some(response)) if self.is_member() => return Ok(Some(response)),
                Ok(Some(response)) => {
                    self.start.from = Some(subscribe_start::From::Token(response.token.clone()));
                    self.resuming = true;
                    return Ok(Some(response));
                }
                Ok(None) => return Ok(None),
                Err(Lost::ForGood(failure)) => return Err(failure),
                Err(Lost::ForNow(failure)) => failure,
            };
            if self.open.is_some() && !self.resuming && self.starts_at_latest() {
                output::note(
                    "the feed was interrupted before its first change: changes since its start may \
                     be missing",
                );
            }
            if self.open.take().is_some() && began.elapsed() > QUIET_MIN {
                outage = Outage::default();
            }
            self.endpoints.move_on();
            let Some(pause) = outage.pause(Instant::now()) else { return Err(failure) };
            if outage.should_report() {
                output::note(&format!("feed interrupted: {failure}; resuming"));
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// A repeated call starts later than the first one did.
    fn starts_at_latest(&self) -> bool {
        !self.is_member() && matches!(self.start.from, Some(subscribe_start::From::Latest(true)))
    }

    /// Of a durable subscription: the cluster keeps its place.
    fn is_member(&self) -> bool {
        !self.start.subscription.is_empty()
    }

    /// Ends the call of a member, so that what it has acknowledged is not sent again.
    pub(super) async fn leave(&mut self) {
        let Some(Open { mut responses, credit }) = self.open.take().filter(|_| self.is_member())
        else {
            return;
        };
        drop(credit);
        let ended = async { while let Ok(Some(_)) = responses.message().await {} };
        drop(tokio::time::timeout(LEAVE_WAIT, ended).await);
    }

    /// Gives back the credit that `response` used. A member also acknowledges it.
    pub(super) async fn done(&mut self, response: &SubscribeResponse) {
        let sizes = response.json.iter().chain(&response.frames).map(|it| it.len() as u64);
        let acknowledged = (self.is_member() && !response.shard.is_empty()).then(|| {
            subscribe_request::Kind::Acknowledge(Acknowledge {
                shard: response.shard.clone(),
                sequence: response.sequence,
            })
        });
        let Some(open) = &mut self.open else { return };
        for kind in
            acknowledged.into_iter().chain([subscribe_request::Kind::CreditBytes(sizes.sum())])
        {
            // The next read notices if the connection is closed.
            drop(open.credit.send(request(kind)).await);
        }
    }

    async fn step(&mut self) -> Result<Option<SubscribeResponse>, Lost> {
        let open = match &mut self.open {
            Some(open) => open,
            None => {
                let open = open(&mut self.endpoints, &self.start, self.resuming).await?;
                self.open.insert(open)
            }
        };
        let response = open.responses.message().await;
        response.map_err(|status| Lost::new(self.endpoints.current(), &status, false))
    }
}

async fn open(
    endpoints: &mut Endpoints,
    start: &SubscribeStart,
    resuming: bool,
) -> Result<Open, Lost> {
    let channel = endpoints.channel().await.map_err(Lost::ForNow)?;
    let (mut credit, requests) = mpsc::channel(4);
    let first = request(subscribe_request::Kind::Start(start.clone()));
    // Cannot fail: the queue is empty and its reader exists.
    drop(credit.send(first).await);
    let mut client = FeedClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    match client.subscribe(requests).await {
        Ok(answer) => Ok(Open { responses: answer.into_inner(), credit }),
        Err(status) => Err(match endpoints.refusal(&status).await {
            Some(refusal) => Lost::ForGood(refusal),
            None => Lost::new(endpoints.current(), &status, resuming),
        }),
    }
}

fn request(kind: subscribe_request::Kind) -> SubscribeRequest {
    SubscribeRequest { kind: Some(kind) }
}

/// Why there is no next response.
#[derive(Debug, PartialEq, Eq)]
enum Lost {
    /// A retry may succeed, perhaps at another node.
    ForNow(Failure),
    /// A retry would fail in the same way.
    ForGood(Failure),
}

impl Lost {
    /// When `resuming`, the token is from another node, and one that has not caught up with the
    /// cluster may not know it yet. A token of the user's is refused: the node has waited for it
    /// already.
    fn new(endpoint: &str, status: &Status, resuming: bool) -> Self {
        let failure = Failure::of_status(endpoint, status);
        let is_temporary = matches!(
            status.code(),
            Code::Unknown | Code::Internal | Code::Aborted | Code::ResourceExhausted
        );
        let is_behind = resuming && status.code() == Code::OutOfRange;
        if is_temporary || is_behind || failure.kind() == FailureKind::Unreachable {
            Self::ForNow(failure)
        } else {
            Self::ForGood(failure)
        }
    }
}

/// The time without a response, and the pause before the next try.
#[derive(Debug, Default)]
struct Outage {
    since: Option<Instant>,
    tries: u32,
}

impl Outage {
    /// The pause before the next try; `None` after [`OUTAGE_MAX`].
    fn pause(&mut self, now: Instant) -> Option<Duration> {
        let since = *self.since.get_or_insert(now);
        let pause = PAUSE_MIN.saturating_mul(1 << self.tries.min(16)).min(PAUSE_MAX);
        self.tries += 1;
        (now.saturating_duration_since(since) < OUTAGE_MAX).then_some(pause)
    }

    /// True once per outage, and never for one that is over quickly.
    fn should_report(&self) -> bool {
        self.tries == 3
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::pin::Pin;

    use futures::{Stream, stream};
    use tidegate_proto::v1::feed_server::{Feed, FeedServer};
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;
    use tonic::{Request, Response};

    use super::*;
    use crate::credentials::Credentials;

    /// Serves the numbers after the token, `each` per call, and then an error; ends without one
    /// at `last`. A token is one number in one byte.
    struct Counting {
        each: u8,
        last: u8,
    }

    #[tonic::async_trait]
    impl Feed for Counting {
        type SubscribeStream =
            Pin<Box<dyn Stream<Item = Result<SubscribeResponse, Status>> + Send>>;

        async fn subscribe(
            &self,
            request: Request<Streaming<SubscribeRequest>>,
        ) -> Result<Response<Self::SubscribeStream>, Status> {
            let first = request.into_inner().message().await?.and_then(|it| it.kind);
            let Some(subscribe_request::Kind::Start(start)) = first else {
                return Err(Status::invalid_argument("no start"));
            };
            let after = match start.from {
                Some(subscribe_start::From::Token(token)) => token[0],
                _ => 0,
            };
            let upto = self.last.min(after + self.each);
            let number = |n: u8| {
                Ok(SubscribeResponse {
                    token: vec![n].into(),
                    json: vec![n.to_string().into()],
                    ..SubscribeResponse::default()
                })
            };
            let broken =
                (upto < self.last).then(|| Err(Status::unavailable("the node is stopping")));
            let answers: Vec<_> = (after + 1..=upto).map(number).chain(broken).collect();
            Ok(Response::new(Box::pin(stream::iter(answers))))
        }
    }

    fn serve(feed: Counting) -> String {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let incoming = TcpIncoming::bind(address).unwrap();
        let url = format!("http://{}", incoming.local_addr().unwrap());
        let server = Server::builder().add_service(FeedServer::new(feed));
        tokio::spawn(server.serve_with_incoming(incoming));
        url
    }

    fn subscription(urls: &[String]) -> Subscription {
        let endpoints = Endpoints::new(urls, Credentials::default()).unwrap();
        Subscription::new(endpoints, SubscribeStart::default())
    }

    #[tokio::test]
    async fn a_broken_feed_resumes_at_another_node_without_a_gap_or_a_repeat() {
        let unreachable = "http://127.0.0.1:1".to_owned();
        let urls = [
            serve(Counting { each: 3, last: 9 }),
            unreachable,
            serve(Counting { each: 2, last: 9 }),
        ];
        let mut subscription = subscription(&urls);
        let mut seen = Vec::new();
        while let Some(response) = subscription.next().await.unwrap() {
            seen.push(response.token[0]);
            subscription.done(&response).await;
        }
        assert_eq!(seen, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    }

    #[test]
    fn a_lost_connection_is_retried_and_a_refusal_is_not() {
        let lost = |status: Status, resuming| Lost::new("http://a", &status, resuming);
        assert!(matches!(lost(Status::unavailable("moved"), false), Lost::ForNow(_)));
        assert!(matches!(lost(Status::unknown("transport error"), false), Lost::ForNow(_)));
        assert!(matches!(lost(Status::not_found("no such export"), true), Lost::ForGood(_)));
        assert!(matches!(lost(Status::data_loss("damaged"), true), Lost::ForGood(_)));
    }

    #[test]
    fn an_unknown_token_is_retried_only_when_resuming() {
        let status = Status::out_of_range("the token is ahead");
        assert!(matches!(Lost::new("http://a", &status, true), Lost::ForNow(_)));
        assert!(matches!(Lost::new("http://a", &status, false), Lost::ForGood(_)));
    }

    #[test]
    fn pauses_grow_to_a_limit_and_tries_end() {
        let start = Instant::now();
        let mut outage = Outage::default();
        assert_eq!(outage.pause(start), Some(PAUSE_MIN));
        assert_eq!(outage.pause(start), Some(PAUSE_MIN * 2));
        for _ in 0..40 {
            assert!(outage.pause(start).is_some_and(|pause| pause <= PAUSE_MAX));
        }
        assert_eq!(outage.pause(start + OUTAGE_MAX), None);
    }
}
