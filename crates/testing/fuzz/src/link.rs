//! The frames of a link between two servers.

use std::io::Read as _;

use raft_transport::{Frame, FrameDecoder, FrameError};

use crate::allocated::bounded_by;
use crate::input::Input;

const PAYLOAD_BYTES_MAX: usize = 1 << 30;

/// Checks that the frames and the error do not depend on how the bytes arrive, that a claimed
/// length takes no memory, and that decoded frames can be sent again.
///
/// A fuzzer finds no checksum. So the input is a size of reads, and then for each frame a kind, a
/// payload and a fault, from which this function makes the bytes.
pub fn link(data: &[u8]) {
    let mut input = Input(data);
    let read_bytes = usize::from(input.byte()) + 1;

    let mut bytes = Vec::new();
    while !input.is_empty() {
        bytes.extend(next_frame(&mut input));
    }

    let (frames, end) = bounded_by(bytes.len(), || decode(&bytes, usize::MAX));
    assert_eq!(decode(&bytes, read_bytes), (frames.clone(), end));

    let mut encoded = Vec::new();
    for frame in &frames {
        frame.encode(&mut encoded);
    }
    assert_eq!(decode(&encoded, read_bytes), (frames, Ok(0)));
}

fn next_frame(input: &mut Input<'_>) -> Vec<u8> {
    const WRONG_LENGTH: u8 = 1;
    const FLIPPED_BYTE: u8 = 2;

    let kind = u32::from(input.byte());
    let payload = input.bytes();
    let fault = input.byte();

    let length = match fault {
        WRONG_LENGTH => input.number() as u32,
        _ => payload.len() as u32,
    };

    let mut frame = [kind, length, crc32fast::hash(payload)]
        .map(u32::to_be_bytes)
        .concat();
    frame.extend(crc32fast::hash(&frame).to_be_bytes());
    frame.extend(payload);

    if fault == FLIPPED_BYTE {
        let position = usize::from(input.byte()) % frame.len();
        frame[position] = !frame[position];
        assert_eq!(
            decode(&frame, usize::MAX),
            (Vec::new(), Err(FrameError::Checksum))
        );
    }
    frame
}

/// Returns the frames, and after them the size of an incomplete one or the error.
fn decode(bytes: &[u8], read_bytes: usize) -> (Vec<Frame>, Result<usize, FrameError>) {
    let mut decoder = FrameDecoder::new(PAYLOAD_BYTES_MAX);
    let mut frames = Vec::new();

    for mut arrived in bytes.chunks(read_bytes) {
        while !arrived.is_empty() {
            let count = arrived.read(decoder.space()).expect("a slice is readable");
            assert!(count > 0, "the decoder has no space");

            if let Err(error) = decoder.decode(count, &mut frames) {
                return (frames, Err(error));
            }
        }
    }
    (frames, Ok(decoder.pending_bytes()))
}
