//! A client of BatchCommands, and a request of each case.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use futures::executor::block_on;
use grpcio::{ClientDuplexReceiver, ClientDuplexSender, RpcStatus};
use kvproto::kvrpcpb::*;
use kvproto::tikvpb::{
    BatchCommandsEmptyRequest, BatchCommandsRequest, BatchCommandsRequest_Request,
    BatchCommandsRequest_Request_oneof_cmd as Cmd, BatchCommandsResponse,
    BatchCommandsResponse_Response, BatchCommandsResponse_Response_oneof_cmd as Reply,
};
use protobuf::Message;
use service::rpc_table::RPCS;
use test_support::streams;

use crate::bad_input::requests;
use crate::fixture::Fixture;

/// A client of one stream.
pub(crate) struct Stream {
    sender: ClientDuplexSender<BatchCommandsRequest>,
    receiver: ClientDuplexReceiver<BatchCommandsResponse>,
}

impl Stream {
    pub(crate) fn open(fixture: &Fixture) -> Stream {
        let (sender, receiver) = fixture.client.batch_commands().unwrap();
        Stream { sender, receiver }
    }

    pub(crate) fn send(&mut self, cmds: impl IntoIterator<Item = (u64, Option<Cmd>)>) {
        let mut message = BatchCommandsRequest::default();
        for (id, cmd) in cmds {
            let mut request = BatchCommandsRequest_Request::default();
            request.cmd = cmd;
            message.mut_requests().push(request);
            message.mut_request_ids().push(id);
        }
        self.send_message(message);
    }

    pub(crate) fn send_message(&mut self, message: BatchCommandsRequest) {
        // Errors from the server arrive on the receiver.
        block_on(streams::send(&mut self.sender, message)).unwrap();
    }

    pub(crate) fn half_close(&mut self) {
        block_on(streams::close(&mut self.sender)).unwrap();
    }

    /// The next message; `None` when the stream ended with OK.
    pub(crate) fn next(&mut self) -> Result<Option<BatchCommandsResponse>, RpcStatus> {
        match block_on(self.receiver.next()) {
            None => Ok(None),
            Some(Ok(message)) => Ok(Some(message)),
            Some(Err(grpcio::Error::RpcFailure(status))) => Err(status),
            Some(Err(error)) => panic!("{error}"),
        }
    }

    /// Reads until `count` responses have arrived, and groups them by request id.
    pub(crate) fn replies(&mut self, count: usize) -> BTreeMap<u64, Vec<Option<Reply>>> {
        let mut replies: BTreeMap<u64, Vec<Option<Reply>>> = BTreeMap::new();
        let mut got = 0;
        while got < count {
            let message = self.next().unwrap().expect("more responses");
            assert_eq!(
                message.get_responses().len(),
                message.get_request_ids().len()
            );
            assert!(!message.get_responses().is_empty());
            got += message.get_responses().len();
            for (id, response) in message.request_ids.iter().zip(message.responses) {
                replies.entry(*id).or_default().push(response.cmd);
            }
        }
        assert_eq!(got, count);
        replies
    }

    /// Sends one request and returns its response.
    pub(crate) fn ask(&mut self, cmd: Option<Cmd>) -> Option<Reply> {
        self.send([(1, cmd)]);
        self.replies(1).remove(&1).unwrap().remove(0)
    }
}

/// The number of the case in the oneof: the tag of the only field.
fn case(bytes: &[u8]) -> Option<u32> {
    let mut input = protobuf::CodedInputStream::from_bytes(bytes);
    if bytes.is_empty() {
        return None;
    }
    Some(input.read_tag_unpack().unwrap().0)
}

/// A request in the case that carries the RPC of this name or handler, if one does.
pub(crate) fn command(rpc: &str, request: &[u8]) -> Option<Cmd> {
    let mut rows = RPCS.iter();
    let row = rows
        .find(|row| row.name == rpc || row.handler == rpc)
        .unwrap();
    let descriptor = BatchCommandsRequest_Request::descriptor_static();
    let case = descriptor.get_field_by_name(row.batch_case()?).unwrap();
    let number = u32::try_from(case.proto().get_number()).unwrap();
    let mut bytes = Vec::new();
    let mut output = protobuf::CodedOutputStream::vec(&mut bytes);
    output.write_bytes(number, request).unwrap();
    output.flush().unwrap();
    drop(output);
    BatchCommandsRequest_Request::parse_from_bytes(&bytes)
        .unwrap()
        .cmd
}

/// Returns the encoded response inside a reply.
pub(crate) fn response_bytes(reply: Option<Reply>) -> Vec<u8> {
    let mut response = BatchCommandsResponse_Response::default();
    response.cmd = reply;
    let bytes = response.write_to_bytes().unwrap();
    let mut input = protobuf::CodedInputStream::from_bytes(&bytes);
    input.read_tag().unwrap();
    input.read_bytes().unwrap()
}

pub(crate) fn case_of_request(cmd: &Cmd) -> u32 {
    let mut request = BatchCommandsRequest_Request::default();
    request.cmd = Some(cmd.clone());
    case(&request.write_to_bytes().unwrap()).unwrap()
}

pub(crate) fn case_of_reply(reply: &Option<Reply>) -> Option<u32> {
    let mut response = BatchCommandsResponse_Response::default();
    response.cmd = reply.clone();
    case(&response.write_to_bytes().unwrap())
}

/// Returns a request of each case that is served.
pub(crate) fn served(context: &Context) -> Vec<Cmd> {
    let unary = requests(context).into_iter();
    let mut all = Vec::from_iter(unary.filter_map(|(rpc, bytes)| command(rpc, &bytes)));

    // These cover what the unary requests do not: a checksum, an empty status and an open range.
    for cmd in &mut all {
        match cmd {
            Cmd::Coprocessor(request) => {
                *request = kvproto::coprocessor::Request::default();
                request.set_context(context.clone());
                request.set_tp(coprocessor::CHECKSUM);
                request.set_start_ts(9);
            }
            Cmd::BroadcastTxnStatus(request) => request.txn_status[0] = TxnStatus::default(),
            Cmd::RawBatchScan(request) => request.ranges[0] = KeyRange::default(),
            _ => {}
        }
    }

    all.push(Cmd::Empty(BatchCommandsEmptyRequest::default()));
    all
}

/// Returns a request for each unsupported case.
pub(crate) fn unserved() -> Vec<Option<Cmd>> {
    vec![
        None,
        Some(Cmd::Import(ImportRequest::default())),
        Some(Cmd::GC(GCRequest::default())),
        Some(Cmd::RawCoprocessor(RawCoprocessorRequest::default())),
    ]
}
