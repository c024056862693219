//! Single HTTP requests to a server: well-formed ones through `ureq`, and arbitrary bytes through a
//! raw socket.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use test_tools::tier::time_limit;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use ureq::Agent;
use ureq::http::Request;
use ureq::tls::TlsConfig;

/// The head of a request must fit, with the longest key.
const BUFFER_BYTES: usize = 16 << 10;

/// Timeout of a request, so that a server that never responds does not block a test.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The headers, names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body as bytes.
    pub bytes: Vec<u8>,
    /// The body as text.
    pub body: String,
}

impl Response {
    /// Returns the value of a header, or an empty string if it is absent.
    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value)
    }
}

/// Sends one GET request on a new connection.
pub async fn get(address: SocketAddr, path: &str) -> anyhow::Result<Response> {
    request(address, "GET", path, &[], b"").await
}

/// Sends one request on a new connection.
pub async fn request(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> anyhow::Result<Response> {
    send(None, address, method, path, headers, body).await
}

/// Sends one request on a new connection, with TLS if `tls` is given.
pub(crate) async fn send(
    tls: Option<&TlsConfig>,
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> anyhow::Result<Response> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let mut builder = Request::builder()
        .method(method)
        .uri(format!("{scheme}://{address}{path}"))
        .header("Connection", "close");
    for (name, value) in headers {
        builder = builder.header(*name, *value);
    }

    let description = || format!("{method} {path}");
    let request = builder.body(body.to_vec()).with_context(description)?;
    let agent = agent(tls);

    // ureq blocks. A runtime waits for its blocking tasks when it is dropped, so a request that its
    // caller has abandoned would delay the end of the test. Nothing waits for a plain thread.
    let (sender, receiver) = oneshot::channel();
    #[allow(clippy::disallowed_methods, reason = "the harness runs in real time")]
    std::thread::spawn(move || {
        // The caller may have stopped waiting.
        let _ = sender.send(run(&agent, request));
    });

    receiver.await?.with_context(description)
}

/// Returns a client that reports every response as the server has sent it.
fn agent(tls: Option<&TlsConfig>) -> Agent {
    let mut config = Agent::config_builder()
        .timeout_global(Some(time_limit(TIMEOUT)))
        // Each request has its own buffers, and a debug build clears them byte by byte.
        .input_buffer_size(BUFFER_BYTES)
        .output_buffer_size(BUFFER_BYTES)
        // The servers are local, whatever proxy the environment names.
        .proxy(None)
        // Tests check the responses of errors and redirects too.
        .http_status_as_error(false)
        .max_redirects(0);
    if let Some(tls) = tls {
        config = config.tls_config(tls.clone());
    }

    config.build().new_agent()
}

/// Sends `request`, and blocks until the whole response has arrived.
fn run(agent: &Agent, request: Request<Vec<u8>>) -> anyhow::Result<Response> {
    let (head, mut body) = agent.run(request)?.into_parts();

    let mut headers = Vec::new();
    for (name, value) in &head.headers {
        let value = String::from_utf8_lossy(value.as_bytes());
        headers.push((name.to_string(), value.into_owned()));
    }

    // ureq's default limit is 10 MiB, which a list of many regions exceeds.
    let bytes = body.with_config().limit(u64::MAX).read_to_vec()?;

    Ok(Response {
        status: head.status.as_u16(),
        headers,
        body: String::from_utf8_lossy(&bytes).into_owned(),
        bytes,
    })
}

/// Sends arbitrary bytes and returns everything the server sends until it closes the connection.
pub async fn exchange(address: SocketAddr, bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
    let exchange = async {
        let stream = TcpStream::connect(address).await?;
        // The server may close before the request is fully sent; its response still counts.
        let sent = write_all(&stream, bytes).await;
        let response = read_to_end(&stream).await;
        if response.as_ref().is_ok_and(Vec::is_empty) {
            sent?;
        }
        response
    };
    tokio::time::timeout(time_limit(TIMEOUT), exchange)
        .await
        .with_context(|| format!("{address} did not respond in time"))?
}

async fn write_all(stream: &TcpStream, mut bytes: &[u8]) -> anyhow::Result<()> {
    while !bytes.is_empty() {
        stream.writable().await?;
        match stream.try_write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

async fn read_to_end(stream: &TcpStream) -> anyhow::Result<Vec<u8>> {
    let mut all = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        stream.readable().await?;
        match stream.try_read(&mut buffer) {
            Ok(0) => return Ok(all),
            Ok(read) => all.extend_from_slice(&buffer[..read]),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            // The server closed while some of the request was unread.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return Ok(all),
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Sends a GET request to a server that responds with `reply`.
    async fn get_from_server_with(reply: &[u8]) -> anyhow::Result<Response> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();

        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();

            // Closing a socket with unread bytes would reset the connection.
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }

            stream.write_all(reply).await.unwrap();
        };

        let (response, ()) = tokio::join!(get(address, "/"), serve);
        response
    }

    #[tokio::test]
    async fn status_and_body_are_found() {
        let unavailable = b"HTTP/1.1 503 Service Unavailable\r\nA: b\r\n\r\nnot yet";
        let response = get_from_server_with(unavailable).await.unwrap();
        assert_eq!((response.status, response.body.as_str()), (503, "not yet"));

        let chunked =
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n";
        let response = get_from_server_with(chunked).await.unwrap();
        assert_eq!(response.body, "abcd");

        let binary = b"HTTP/1.1 200 OK\r\nX-Y:  z \r\n\r\n\xff\r\n\r\n\x00";
        let response = get_from_server_with(binary).await.unwrap();
        assert_eq!(response.bytes, b"\xff\r\n\r\n\x00");
        assert_eq!(response.header("x-y"), "z");

        assert!(get_from_server_with(b"no http").await.is_err());
    }

    #[tokio::test]
    async fn redirect_is_not_followed() {
        let redirect =
            b"HTTP/1.1 307 Temporary Redirect\r\nLocation: /a\r\nContent-Length: 0\r\n\r\n";
        let response = get_from_server_with(redirect).await.unwrap();

        assert_eq!((response.status, response.header("location")), (307, "/a"));
    }
}
