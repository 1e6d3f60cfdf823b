//! How the generated clients and servers encode messages.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// As tonic's own codec, but reserves the size of a message first. A buffer that grows field by
/// field copies the batches in it again each time.
#[derive(Default)]
pub(crate) struct ReservingCodec<Sent, Received>(PhantomData<(Sent, Received)>);

pub(crate) struct ReservingEncoder<Sent>(PhantomData<Sent>);

impl<Sent, Received> Codec for ReservingCodec<Sent, Received>
where
    Sent: Message + 'static,
    Received: Message + Default + 'static,
{
    type Encode = Sent;
    type Decode = Received;
    type Encoder = ReservingEncoder<Sent>;
    type Decoder = ProstDecoder<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        ReservingEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::default())
    }
}

impl<Sent: Message> Encoder for ReservingEncoder<Sent> {
    type Item = Sent;
    type Error = Status;

    fn encode(&mut self, message: Sent, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(message.encoded_len());
        // `encode` would compute the size a second time.
        message.encode_raw(out);
        Ok(())
    }
}
