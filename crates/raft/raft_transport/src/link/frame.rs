//! The frames of a link, and their decoder. No IO.
//!
//! A frame is a header and a payload. The header has four big-endian `u32` values: the kind, the
//! payload's length, the payload's CRC32, and the CRC32 of those three. Without the last, a damaged
//! length would make the receiver wait for bytes that belong to later frames.

use kvproto::raft_serverpb::RaftMessage;
use protobuf::{CodedOutputStream, Message as _};

const HEADER_BYTES: usize = 16;

const PING: u32 = 0;
const RAFT: u32 = 1;

/// The buffer of a new link. Most links carry only small messages.
const BUFFER_BYTES_MIN: usize = 4 << 10;
/// A buffer is larger than this only while it holds a larger frame.
pub(super) const BUFFER_BYTES_MAX: usize = 256 << 10;

/// What a link carries.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// Shows that its sender is alive.
    Ping,
    /// A Raft message.
    Raft(RaftMessage),
}

/// Why the bytes of a link cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A header or a payload is damaged.
    #[error("a frame has a wrong checksum")]
    Checksum,
    /// The payload has this length, which is above the limit.
    #[error("a frame of {0} bytes exceeds the size limit of messages")]
    TooLarge(u32),
    /// This kind is unknown, or the payload is not of this kind.
    #[error("a frame of kind {0} is malformed")]
    Malformed(u32),
}

#[derive(Clone, Copy)]
struct Header {
    kind: u32,
    payload_bytes: u32,
    payload_crc: u32,
}

impl Header {
    fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let fields = [self.kind, self.payload_bytes, self.payload_crc].map(u32::to_be_bytes);
        let fields = fields.as_flattened();

        let mut bytes = [0; HEADER_BYTES];
        let (start, crc) = bytes.split_at_mut(fields.len());
        start.copy_from_slice(fields);
        crc.copy_from_slice(&crc32fast::hash(fields).to_be_bytes());
        bytes
    }

    fn parse(bytes: &[u8; HEADER_BYTES]) -> Result<Header, FrameError> {
        let (fields, _) = bytes.as_chunks();
        let [kind, payload_bytes, payload_crc] =
            std::array::from_fn(|index| u32::from_be_bytes(fields[index]));

        let header = Header {
            kind,
            payload_bytes,
            payload_crc,
        };
        match header.to_bytes() == *bytes {
            true => Ok(header),
            false => Err(FrameError::Checksum),
        }
    }
}

impl Frame {
    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([0; HEADER_BYTES]);

        let kind = match self {
            Frame::Ping => PING,
            Frame::Raft(message) => {
                encode_raft(message, out);
                RAFT
            }
        };

        let (header_bytes, payload) = out[start..].split_at_mut(HEADER_BYTES);
        let header = Header {
            kind,
            payload_bytes: u32::try_from(payload.len()).expect("protobuf sizes have 32 bits"),
            payload_crc: crc32fast::hash(payload),
        };
        header_bytes.copy_from_slice(&header.to_bytes());
    }

    fn parse(kind: u32, payload: &[u8]) -> Option<Frame> {
        match kind {
            PING => Some(Frame::Ping),
            RAFT => kvproto::bounded::parse(payload).ok().map(Frame::Raft),
            _ => None,
        }
    }
}

fn encode_raft(message: &RaftMessage, out: &mut Vec<u8>) {
    out.reserve(message.compute_size() as usize);

    let mut stream = CodedOutputStream::vec(out);
    let written = message.write_to_with_cached_sizes(&mut stream);
    written
        .and_then(|()| stream.flush())
        .expect("a vector takes every write");
}

/// Cuts received bytes into frames. Its buffer grows with the bytes that have arrived, and not with
/// the length that a header claims.
pub struct FrameDecoder {
    buffer: Vec<u8>,
    /// The bytes at the start of `buffer` that are received, but not decoded.
    pending_bytes: usize,
    payload_bytes_max: usize,
}

impl FrameDecoder {
    /// Creates a decoder that rejects payloads above `payload_bytes_max`.
    #[must_use]
    pub fn new(payload_bytes_max: usize) -> FrameDecoder {
        FrameDecoder {
            buffer: vec![0; BUFFER_BYTES_MIN],
            pending_bytes: 0,
            payload_bytes_max,
        }
    }

    /// Returns the space for the next read, which is never empty.
    pub fn space(&mut self) -> &mut [u8] {
        let space = &mut self.buffer[self.pending_bytes..];
        let length = space.len().min(BUFFER_BYTES_MAX);

        &mut space[..length]
    }

    /// Returns the size of the incomplete frame so far.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Takes `count` bytes that were read into [`space`](Self::space), and adds the frames that
    /// they complete to `frames`. After an error the decoder must not be used again.
    pub fn decode(&mut self, count: usize, frames: &mut Vec<Frame>) -> Result<(), FrameError> {
        let end = self.pending_bytes + count;

        let mut rest = &self.buffer[..end];
        while let Some(frame) = self.take_frame(&mut rest)? {
            frames.push(frame);
        }

        self.pending_bytes = rest.len();
        if self.pending_bytes < end {
            self.buffer.copy_within(end - self.pending_bytes..end, 0);
        }

        self.resize_buffer(end);
        Ok(())
    }

    /// Returns `None` if `bytes` ends within its first frame.
    fn take_frame(&self, bytes: &mut &[u8]) -> Result<Option<Frame>, FrameError> {
        let Some((header, rest)) = bytes.split_first_chunk() else {
            return Ok(None);
        };

        let header = Header::parse(header)?;
        let length = header.payload_bytes as usize;
        if length > self.payload_bytes_max {
            return Err(FrameError::TooLarge(header.payload_bytes));
        }

        let Some((payload, rest)) = rest.split_at_checked(length) else {
            return Ok(None);
        };
        if crc32fast::hash(payload) != header.payload_crc {
            return Err(FrameError::Checksum);
        }

        *bytes = rest;
        let frame = Frame::parse(header.kind, payload);
        frame.map(Some).ok_or(FrameError::Malformed(header.kind))
    }

    /// Adapts the buffer after a read that has filled it up to `end`.
    fn resize_buffer(&mut self, end: usize) {
        let size = self.buffer.len();

        if self.pending_bytes >= BUFFER_BYTES_MAX {
            self.buffer.resize(self.pending_bytes + BUFFER_BYTES_MAX, 0);
        } else if size > BUFFER_BYTES_MAX {
            self.buffer.truncate(BUFFER_BYTES_MAX);
            self.buffer.shrink_to_fit();
        } else if end == size {
            self.buffer.resize(BUFFER_BYTES_MAX.min(2 * size), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    const LIMIT: usize = 4 << 20;

    fn raft_frame(key_bytes: usize) -> Frame {
        let mut message = RaftMessage::default();
        message.set_region_id(7);
        message.set_start_key(vec![b'k'; key_bytes]);
        Frame::Raft(message)
    }

    fn encode(frames: &[Frame]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for frame in frames {
            frame.encode(&mut bytes);
        }
        bytes
    }

    fn feed(decoder: &mut FrameDecoder, mut bytes: &[u8]) -> Result<Vec<Frame>, FrameError> {
        let mut frames = Vec::new();
        while !bytes.is_empty() {
            let count = bytes.read(decoder.space()).unwrap();
            decoder.decode(count, &mut frames)?;
        }
        Ok(frames)
    }

    #[test]
    fn encoding_is_stable() {
        let expected = [
            0, 0, 0, 1, 0, 0, 0, 2, 23, 100, 13, 84, 77, 214, 102, 54, 8, 7,
        ];

        assert_eq!(encode(&[raft_frame(0)]), expected);
    }

    #[test]
    fn frames_survive_any_size_of_reads_and_release_their_buffer() {
        let frames = [
            Frame::Ping,
            raft_frame(BUFFER_BYTES_MIN),
            raft_frame(3 * BUFFER_BYTES_MAX),
            Frame::Ping,
        ];

        for read_bytes in [7, HEADER_BYTES, BUFFER_BYTES_MIN, LIMIT] {
            let mut decoder = FrameDecoder::new(LIMIT);
            let mut decoded = Vec::new();
            for chunk in encode(&frames).chunks(read_bytes) {
                decoded.extend(feed(&mut decoder, chunk).unwrap());
            }

            assert!(decoded == frames, "reads of {read_bytes} bytes");
            assert_eq!(decoder.pending_bytes(), 0);
            assert!(decoder.buffer.capacity() <= BUFFER_BYTES_MAX);
        }
    }

    #[test]
    fn every_flipped_bit_is_detected_without_further_bytes() {
        let intact = encode(&[raft_frame(20)]);

        for bit in 0..8 * intact.len() {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);

            let outcome = feed(&mut FrameDecoder::new(LIMIT), &damaged);
            assert_eq!(outcome, Err(FrameError::Checksum), "bit {bit}");
        }
    }

    #[test]
    fn header_is_judged_before_its_payload_takes_memory() {
        let outcome_of = |kind, payload_bytes| {
            let header = Header {
                kind,
                payload_bytes,
                payload_crc: 0,
            };
            let mut decoder = FrameDecoder::new(LIMIT);

            let outcome = feed(&mut decoder, &header.to_bytes());
            assert_eq!(decoder.buffer.capacity(), BUFFER_BYTES_MIN);
            outcome
        };
        let limit = LIMIT as u32;

        assert_eq!(outcome_of(RAFT, limit), Ok(Vec::new()));
        assert_eq!(
            outcome_of(RAFT, limit + 1),
            Err(FrameError::TooLarge(limit + 1))
        );
        assert_eq!(outcome_of(99, 0), Err(FrameError::Malformed(99)));
    }
}
