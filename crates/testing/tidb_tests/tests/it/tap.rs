//! A proxy in front of a store, which keeps the unary coprocessor requests that pass through it.

use std::collections::HashMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use kvproto::coprocessor::Request;
use parking_lot::Mutex;
use protobuf::Message as _;

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const GRPC_HEADER_BYTES: usize = 5;

pub(crate) type Requests = Arc<Mutex<Vec<Request>>>;

/// Forwards the HTTP/2 frames of a client, and joins the DATA frames of each stream.
fn forward(mut client: TcpStream, mut store: TcpStream, requests: &Requests) -> io::Result<()> {
    let mut pass = |length| {
        let mut bytes = vec![0; length];
        client.read_exact(&mut bytes)?;
        store.write_all(&bytes).map(|()| bytes)
    };
    let mut bodies = HashMap::<Vec<u8>, Vec<u8>>::new();
    pass(PREFACE_BYTES)?;
    loop {
        let header = pass(FRAME_HEADER_BYTES)?;
        let (is_data, is_last, stream) = (header[3] == 0, header[4] & 1 == 1, &header[5..]);
        // The test must not see the response before the request is kept.
        let mut requests = requests.lock();
        let payload = pass(u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize)?;
        if is_data {
            bodies.entry(stream.to_vec()).or_default().extend(payload);
        }
        if is_data
            && is_last
            && let Some(body) = bodies.remove(stream)
        {
            let request =
                Request::parse_from_bytes(body.get(GRPC_HEADER_BYTES..).unwrap_or_default());
            requests.extend(
                request
                    .ok()
                    .filter(|it| (103..=105).contains(&it.tp) && !it.ranges.is_empty()),
            );
        }
    }
}

pub(crate) fn start(listener: TcpListener, store: SocketAddr) -> Requests {
    let requests = Requests::default();
    let shared = requests.clone();
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, store, requests) = (
                listener.accept()?.0,
                TcpStream::connect(store)?,
                shared.clone(),
            );
            client.set_nodelay(true).and(store.set_nodelay(true))?;
            let (mut to, mut from) = (client.try_clone()?, store.try_clone()?);
            std::thread::spawn(move || io::copy(&mut from, &mut to));
            std::thread::spawn(move || forward(client, store, &requests));
        }
    });
    requests
}
