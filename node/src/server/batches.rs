//! Serves gRPC streams of batches without copying these.
//!
//! tonic encodes each message into one buffer. Here a message is sent in parts, and each large batch
//! is a part of its own: protobuf allows any order of fields.

use std::pin::Pin;

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response as HttpResponse};
use axum::routing::{MethodRouter, post};
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{Stream, StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tidegate_proto::v1::{FetchResponse, SubscribeResponse};
use tonic::codec::BufferSettings;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstDecoder;

/// Smaller batches are copied: each part costs a write to the socket.
const PART_BYTES_MIN: usize = 64 << 10;

type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A message with the field `repeated bytes frames`.
pub(crate) trait WithFrames: Message + 'static {
    /// The number of that field.
    const TAG: u32;

    fn frames(&mut self) -> &mut Vec<Bytes>;
}

impl WithFrames for FetchResponse {
    const TAG: u32 = 1;

    fn frames(&mut self) -> &mut Vec<Bytes> {
        &mut self.frames
    }
}

impl WithFrames for SubscribeResponse {
    const TAG: u32 = 2;

    fn frames(&mut self) -> &mut Vec<Bytes> {
        &mut self.frames
    }
}

/// Serves `method`, which streams in both directions. A message of more than `bytes_max` ends its
/// stream with an error.
pub(crate) fn route<Received, Sent, Answer>(
    bytes_max: usize,
    method: impl FnOnce(Request<Streaming<Received>>) -> Answer + Clone + Send + Sync + 'static,
) -> MethodRouter
where
    Received: Message + Default + 'static,
    Sent: WithFrames,
    Answer: Future<Output = Result<Response<Messages<Sent>>, Status>> + Send,
{
    post(move |request: HttpRequest| async move {
        if request.headers().get("grpc-encoding").is_some_and(|name| name != "identity") {
            return Status::unimplemented("requests must not be compressed").into_http();
        }
        let decoder = ProstDecoder::new(BufferSettings::default());
        let request = request.map(|body| Streaming::new_request(decoder, body, None, None));
        match method(Request::from_http(request)).await {
            Ok(response) => respond(response.into_inner(), bytes_max),
            Err(status) => status.into_http(),
        }
    })
}

fn respond(messages: Messages<impl WithFrames>, bytes_max: usize) -> HttpResponse {
    let frames = stream::unfold(Some(messages), move |messages| async move {
        let mut messages = messages?;
        let message = messages.next().await.unwrap_or_else(|| Err(Status::ok("")));
        Some(match message.and_then(|message| parts(message, bytes_max)) {
            Ok(parts) => (parts.into_iter().map(Frame::data).map(Ok).collect(), Some(messages)),
            Err(end) => {
                let mut trailers = HeaderMap::new();
                (vec![end.add_header(&mut trailers).map(|()| Frame::trailers(trailers))], None)
            }
        })
    });
    let body = Body::new(StreamBody::new(frames.flat_map(stream::iter).fuse()));
    ([(header::CONTENT_TYPE, "application/grpc")], body).into_response()
}

/// The message with gRPC's prefix: that it is not compressed, and its length.
fn parts<Sent: WithFrames>(mut message: Sent, bytes_max: usize) -> Result<Vec<Bytes>, Status> {
    let bytes = message.encoded_len();
    let Some(length) = u32::try_from(bytes).ok().filter(|_| bytes <= bytes_max) else {
        let why = format!("a message of {bytes} bytes is over the limit of {bytes_max}");
        return Err(Status::out_of_range(why));
    };
    let frames = std::mem::take(message.frames());
    let shared: usize = frames.iter().map(Bytes::len).filter(|it| *it >= PART_BYTES_MIN).sum();
    let (mut parts, mut copied) = (Vec::new(), BytesMut::with_capacity(5 + bytes - shared));
    copied.put_u8(0);
    copied.put_u32(length);
    message.encode_raw(&mut copied);
    for frame in frames {
        encode_key(Sent::TAG, WireType::LengthDelimited, &mut copied);
        encode_varint(frame.len() as u64, &mut copied);
        if frame.len() >= PART_BYTES_MIN {
            parts.extend([copied.split().freeze(), frame]);
        } else {
            copied.put(frame);
        }
    }
    parts.extend(Some(copied.freeze()).filter(|rest| !rest.is_empty()));
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_arrives<Sent: WithFrames + Clone + Default + PartialEq>(mut message: Sent) {
        let sizes = [3, PART_BYTES_MIN, PART_BYTES_MIN + 1, 0, 200];
        *message.frames() = (1..).zip(sizes).map(|(byte, size)| vec![byte; size].into()).collect();
        let bytes = message.encoded_len();
        let sent = parts(message.clone(), bytes).unwrap();
        assert_eq!(sent[1].as_ptr(), message.frames()[1].as_ptr());
        let sent = sent.concat();
        assert_eq!(sent[..5], (bytes as u64).to_be_bytes()[3..]);
        assert!(Sent::decode(&sent[5..]).unwrap() == message);
        assert_eq!(parts(message, bytes - 1).unwrap_err().code(), tonic::Code::OutOfRange);
    }

    #[test]
    fn the_parts_of_a_message_decode_as_the_message() {
        assert_arrives(FetchResponse { stable: 7, ..FetchResponse::default() });
        assert_arrives(SubscribeResponse { shard: "a".into(), stable: 7, ..Default::default() });
    }
}
