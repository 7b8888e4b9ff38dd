//! A prost gRPC codec that holds no buffers for idle streams.
//!
//! A server has three streams per node, and with the default codec each would hold two 8 KB buffers while idle.

use prost::Message;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// No preallocation and no batching, because a stream retains the buffer of its last send.
fn unbuffered() -> BufferSettings {
    BufferSettings::new(0, 0)
}

/// Encodes `T` and decodes `U`.
pub struct IdleCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for IdleCodec<T, U> {
    fn default() -> Self {
        IdleCodec(PhantomData)
    }
}

impl<T: Message + Send + 'static, U: Message + Default + Send + 'static> Codec for IdleCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ExactEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ExactEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(unbuffered())
    }
}

/// Reserves exactly the encoded size. Incremental growth could use up to twice as much.
pub struct ExactEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for ExactEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(item.encoded_len());
        item.encode(buffer).map_err(|error| Status::internal(format!("failed to encode a message: {error}")))
    }

    fn buffer_settings(&self) -> BufferSettings {
        unbuffered()
    }
}
