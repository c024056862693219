//! A client of server-sent events, for the watches of the HTTP API.

use std::fmt::Debug;
use std::net::SocketAddr;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;

use crate::Trust;

/// A connection with or without TLS.
trait Connection: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Connection for T {}

/// One event.
#[derive(Debug, Default)]
pub struct Event {
    /// Its type.
    pub name: String,
    /// The position from which a later stream resumes.
    pub id: Option<u64>,
    /// Its data, parsed as JSON.
    pub data: Value,
}

/// An open stream. Dropping it closes the connection.
#[derive(Debug)]
pub struct EventStream {
    reader: BufReader<Box<dyn Connection>>,
    /// The part of the next event that has arrived.
    unparsed: Vec<u8>,
}

impl EventStream {
    /// Requests `path`. Any status but 200 is an error, whose text has the status and the body.
    pub async fn open(
        address: SocketAddr,
        path: &str,
        last_event_id: Option<u64>,
    ) -> anyhow::Result<EventStream> {
        EventStream::open_with(None, address, path, last_event_id).await
    }

    /// Like [`EventStream::open`], over TLS if there is a `trust`.
    pub async fn open_with(
        trust: Option<&Trust>,
        address: SocketAddr,
        path: &str,
        last_event_id: Option<u64>,
    ) -> anyhow::Result<EventStream> {
        // A response to HTTP/1.0 is not chunked.
        let resumption = last_event_id.map(|id| format!("Last-Event-ID: {id}\r\n"));
        let resumption = resumption.unwrap_or_default();
        let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n{resumption}\r\n");

        let mut stream: Box<dyn Connection> = match trust {
            Some(trust) => Box::new(trust.connect(address).await?),
            None => Box::new(TcpStream::connect(address).await?),
        };
        stream.write_all(request.as_bytes()).await?;

        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(reader.read_line(&mut head).await? > 0, "no response");
        }

        let status = head.split(' ').nth(1).unwrap_or_default();
        if status != "200" {
            let mut body = String::new();
            reader.read_to_string(&mut body).await?;
            bail!("{status} {body}");
        }

        Ok(EventStream {
            reader,
            unparsed: Vec::new(),
        })
    }

    /// Returns the next event, or `None` at the end of the stream. A cancelled call loses nothing.
    pub async fn next_event(&mut self) -> anyhow::Result<Option<Event>> {
        while !self.unparsed.ends_with(b"\n\n") {
            if self.reader.read_until(b'\n', &mut self.unparsed).await? == 0 {
                return Ok(None);
            }
        }

        let text = String::from_utf8(std::mem::take(&mut self.unparsed))?;
        let mut event = Event::default();

        for line in text.trim_end_matches('\n').split('\n') {
            match line.split_once(": ").context("a line has no field")? {
                ("event", name) => name.clone_into(&mut event.name),
                ("id", id) => event.id = Some(id.parse()?),
                ("data", data) => event.data = serde_json::from_str(data)?,
                (field, _) => bail!("unknown field {field}"),
            }
        }
        Ok(Some(event))
    }
}
