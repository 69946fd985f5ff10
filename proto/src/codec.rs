//! Protobuf for streams that stay open and are mostly idle.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Like tonic's codec, which starts with 8 KiB for each direction. That is 80 MB for 5,000 sessions.
/// These buffers start small, and grow with the messages.
pub(crate) struct SmallBuffers<Out, In>(BufferSettings, PhantomData<(Out, In)>);

impl<Out, In> Default for SmallBuffers<Out, In> {
    fn default() -> Self {
        let (first_size, send_from) = (256, 32 * 1024);
        Self(BufferSettings::new(first_size, send_from), PhantomData)
    }
}

impl<Out: Message + 'static, In: Message + Default + 'static> Codec for SmallBuffers<Out, In> {
    type Encode = Out;
    type Decode = In;
    type Encoder = ProstEncoder<Out>;
    type Decoder = ProstDecoder<In>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(self.0)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(self.0)
    }
}
