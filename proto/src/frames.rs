//! The framing of Append streams and snapshot streams, in both directions.
//!
//! ```text
//!  │ length: 4 bytes, big-endian │ protobuf message │ length │ message │ …
//! ```
//! The first byte that the client sends distinguishes these connections from each other, and from one with HTTP/2.

use std::io;

use bytes::{Buf, BufMut, BytesMut};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The first byte of an Append stream, which is that of any frame.
pub const APPEND_FIRST_BYTE: u8 = 0;
/// The byte that precedes the request of a snapshot stream.
pub const SNAPSHOT_FIRST_BYTE: u8 = 1;
/// The largest message. Larger records are sent in parts.
pub const MAX_FRAME_BYTES: usize = (1 << 24) - 1;

const LENGTH_BYTES: usize = 4;
/// The least room for one read.
const READ_BYTES: usize = 16 << 10;
/// Room after a large frame, so that a read beyond its end does not move it.
const SPARE_BYTES: usize = 80 << 10;

/// Reads frames from `source`, and keeps the bytes that follow the last whole one.
#[derive(Debug)]
pub struct FrameReader<R> {
    pub source: R,
    /// What has been read from the source, but not returned.
    pub buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub fn new(source: R) -> FrameReader<R> {
        FrameReader {
            source,
            buffer: BytesMut::new(),
        }
    }

    /// Returns the next message, or `None` at the end of the stream. Nothing is lost if the wait is canceled.
    ///
    /// # Errors
    /// The source fails or ends inside a frame, or the message is malformed or larger than `max_bytes`.
    pub async fn read<M: Message + Default>(&mut self, max_bytes: usize) -> io::Result<Option<M>> {
        loop {
            if let Some(message) = take_frame(&mut self.buffer, max_bytes)? {
                return Ok(Some(message));
            }
            if self.source.read_buf(&mut self.buffer).await? == 0 {
                return match self.buffer.is_empty() {
                    true => Ok(None),
                    false => Err(io::ErrorKind::UnexpectedEof.into()),
                };
            }
        }
    }
}

/// Removes the first frame from `buffer`, and returns its message. If it is incomplete, makes room for the rest instead.
///
/// # Errors
/// The message is malformed or larger than `max_bytes`.
pub fn take_frame<M: Message + Default>(buffer: &mut BytesMut, max_bytes: usize) -> io::Result<Option<M>> {
    let length = buffer
        .first_chunk()
        .map_or(0, |bytes| u32::from_be_bytes(*bytes) as usize);
    if length > max_bytes {
        return Err(too_large(length, max_bytes));
    }
    let missing = (LENGTH_BYTES + length).saturating_sub(buffer.len());
    if missing > 0 {
        buffer.reserve(match missing > READ_BYTES {
            true => missing + SPARE_BYTES,
            false => READ_BYTES,
        });
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    Ok(Some(M::decode(buffer.split_to(length).freeze())?))
}

/// Returns the frame of a message.
///
/// # Errors
/// The message is larger than [`MAX_FRAME_BYTES`].
pub fn encode_frame(message: &impl Message) -> io::Result<Vec<u8>> {
    let length = message.encoded_len();
    if length > MAX_FRAME_BYTES {
        return Err(too_large(length, MAX_FRAME_BYTES));
    }
    let mut frame = Vec::with_capacity(LENGTH_BYTES + length);
    frame.put_u32(length as u32);
    message.encode(&mut frame)?;
    Ok(frame)
}

/// Sends one message.
///
/// # Errors
/// The sink fails, or as for [`encode_frame`].
pub async fn write_frame(sink: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> io::Result<()> {
    sink.write_all(&encode_frame(message)?).await?;
    sink.flush().await
}

fn too_large(length: usize, max_bytes: usize) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("a frame has {length} bytes: expected at most {max_bytes}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn frames(texts: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for text in texts {
            write_frame(&mut bytes, &(*text).to_owned()).await.unwrap();
        }
        bytes
    }

    #[tokio::test]
    async fn messages_arrive_whole_wherever_the_stream_is_divided() {
        let texts = ["one", "", "three"];
        let bytes = frames(&texts).await;
        assert_eq!(bytes[0], APPEND_FIRST_BYTE);
        for at in 0..bytes.len() {
            let mut reader = FrameReader::new(AsyncReadExt::chain(&bytes[..at], &bytes[at..]));
            for text in texts {
                assert_eq!(reader.read::<String>(100).await.unwrap().unwrap(), text);
            }
            assert_eq!(reader.read::<String>(100).await.unwrap(), None);
        }
    }

    #[tokio::test]
    async fn a_frame_that_is_cut_or_too_large_is_an_error() {
        let bytes = frames(&["some text"]).await;
        for at in 1..bytes.len() {
            assert!(FrameReader::new(&bytes[..at]).read::<String>(100).await.is_err());
        }
        assert!(FrameReader::new(&bytes[..]).read::<String>(5).await.is_err());
    }
}
