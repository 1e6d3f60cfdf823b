//! A feed subscriber that reads as fast as it can.

use tidegate_proto::Frame;
use tidegate_proto::v1::feed_client::FeedClient;
use tidegate_proto::v1::subscribe_request::Kind;
use tidegate_proto::v1::subscribe_start::From;
use tidegate_proto::v1::{FeedFormat, SubscribeRequest, SubscribeResponse, SubscribeStart};
use tidegate_tests::latest::{State, fold};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::bench::Outcome;
use crate::node::channel;
use crate::workload::FrameDigest;

/// Bytes that may be on their way to it.
const CREDIT: u64 = 64 << 20;
/// The largest message accepted.
const MESSAGE_BYTES: usize = 64 << 20;

/// What a subscriber does with a batch besides checking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Processing {
    /// Nothing.
    CheckOnly,
    /// Decodes it into its changes.
    Decode,
    /// Decodes it and keeps the hash of each key's latest document.
    Fold,
}

/// What a subscriber has received.
#[derive(Debug, Default)]
pub(crate) struct Received {
    pub(crate) bytes: u64,
    pub(crate) changes: u64,
    pub(crate) digest: FrameDigest,
    pub(crate) state: State,
}

/// What to subscribe to, and for how long.
#[derive(Clone, Debug)]
pub(crate) struct FeedRequest {
    pub(crate) address: String,
    pub(crate) export: String,
    pub(crate) processing: Processing,
    /// Ends after this many changes; if `None`, with what is there now.
    pub(crate) upto: Option<u64>,
}

/// Subscribes from the oldest change on, and reads all of one shard.
pub(crate) async fn drain(request: FeedRequest) -> Outcome<Received> {
    follow(request, |_| Ok(())).await
}

/// Like [`drain`], but passes on each batch as it arrives.
pub(crate) async fn follow(
    request: FeedRequest,
    each: impl FnMut(&Frame) -> Outcome<()>,
) -> Outcome<Received> {
    follow_over(channel(&request.address)?, request, each).await
}

/// Like [`follow`], over this connection.
pub(crate) async fn follow_over(
    node: Channel,
    request: FeedRequest,
    mut each: impl FnMut(&Frame) -> Outcome<()>,
) -> Outcome<Received> {
    let start = SubscribeStart {
        export: request.export,
        from: Some(From::Earliest(true)),
        format: FeedFormat::Frames.into(),
        until_now: request.upto.is_none(),
        credit_bytes: CREDIT,
        ..SubscribeStart::default()
    };
    let (requests, outbound) = tokio::sync::mpsc::channel(64);
    requests.send(SubscribeRequest { kind: Some(Kind::Start(start)) }).await?;
    let mut client = FeedClient::new(node).max_decoding_message_size(MESSAGE_BYTES);
    let mut responses = client.subscribe(ReceiverStream::new(outbound)).await?.into_inner();
    let (mut seen, mut owed) = (Received::default(), 0);
    while request.upto.is_none_or(|upto| seen.changes < upto) {
        let Some(response) = responses.next().await else { break };
        let bytes = take(&mut seen, response?, request.processing, &mut each)?;
        owed += bytes;
        if owed >= CREDIT / 4 {
            let credit = SubscribeRequest { kind: Some(Kind::CreditBytes(owed)) };
            // A server that has sent everything accepts no more credit.
            drop(requests.send(credit).await);
            owed = 0;
        }
    }
    Ok(seen)
}

fn take(
    seen: &mut Received,
    response: SubscribeResponse,
    processing: Processing,
    each: &mut impl FnMut(&Frame) -> Outcome<()>,
) -> Outcome<u64> {
    let mut bytes = 0;
    for frame in response.frames {
        // This also verifies its checksum, which is a part of receiving a batch.
        let frame = Frame::parse(frame)?;
        seen.digest.take(&frame)?;
        bytes += u64::try_from(frame.bytes().len())?;
        seen.changes += u64::from(frame.count());
        each(&frame)?;
        match processing {
            Processing::CheckOnly => {}
            Processing::Decode => drop(std::hint::black_box(frame.decode()?)),
            Processing::Fold => fold(&mut seen.state, &frame.decode()?)?,
        }
    }
    seen.bytes += bytes;
    Ok(bytes)
}
