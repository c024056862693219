//! The RPCs that stream backup files between a store and a tool, so that they need no shared file
//! system. They do what `Backup.backup` and `ImportSST.Download` do, with the stream as the
//! storage.

use std::io::Read as _;

use grpcio::{GrpcSlice, Marshaller, MessageReader, Method, MethodType, pb_de, pb_ser};
use kvproto::brpb::{BackupRequest, BackupResponse};
use kvproto::import_sstpb::{DownloadRequest, DownloadResponse};
use protobuf::Message;

/// A message of a stream. Its first byte is the variant.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame<M> {
    /// A request or a response.
    Message(M),
    /// Starts the file with this name.
    File(String),
    /// The next bytes of the current file.
    Chunk(Vec<u8>),
}

/// Backs up a range. Each response follows the files that it lists.
pub const PULL: Method<BackupRequest, Frame<BackupResponse>> = Method {
    ty: MethodType::ServerStreaming,
    name: "/transfer.Transfer/Pull",
    req_mar: Marshaller {
        ser: pb_ser,
        de: pb_de,
    },
    resp_mar: Marshaller {
        ser: encode,
        de: decode,
    },
};

/// Stages a backup file. The request is followed by the chunks of the file.
pub const PUSH: Method<Frame<DownloadRequest>, DownloadResponse> = Method {
    ty: MethodType::ClientStreaming,
    name: "/transfer.Transfer/Push",
    req_mar: Marshaller {
        ser: encode,
        de: decode,
    },
    resp_mar: Marshaller {
        ser: pb_ser,
        de: pb_de,
    },
};

fn encode<M: Message>(frame: &Frame<M>, buffer: &mut GrpcSlice) -> grpcio::Result<()> {
    *buffer = GrpcSlice::from(match frame {
        Frame::Message(message) => [&[0], &message.write_to_bytes()?[..]].concat(),
        Frame::File(name) => [&[1], name.as_bytes()].concat(),
        Frame::Chunk(bytes) => [&[2], &bytes[..]].concat(),
    });
    Ok(())
}

fn decode<M: Message>(mut reader: MessageReader) -> grpcio::Result<Frame<M>> {
    let (mut variant, mut bytes) = ([0], Vec::with_capacity(reader.len()));
    let read = reader
        .read_exact(&mut variant)
        .and_then(|()| reader.read_to_end(&mut bytes));
    read.map_err(|error| grpcio::Error::Codec(error.into()))?;
    match variant {
        [0] => Ok(Frame::Message(M::parse_from_bytes(&bytes)?)),
        [1] => Ok(Frame::File(String::from_utf8_lossy(&bytes).into_owned())),
        [2] => Ok(Frame::Chunk(bytes)),
        _ => Err(grpcio::Error::Codec("unknown frame".into())),
    }
}
