//! A server admits only as many bodies and responses as its memory limit can hold.

use futures::future::select_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{Api, assert_fails, start};

const BODY_BYTES: usize = 4 << 20;
const UPLOADS: usize = 16;

/// Sends all of a put but its last byte, and returns the start of the response.
async fn unfinished_put(api: Api) -> String {
    let head =
        format!("PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: {BODY_BYTES}\r\n\r\n");

    let mut request = head.into_bytes();
    request.resize(request.len() + BODY_BYTES - 1, b'v');

    let mut stream = TcpStream::connect(api.0).await.unwrap();
    stream.write_all(&request).await.unwrap();

    let mut status_line = [0; "HTTP/1.1 429".len()];
    stream.read_exact(&mut status_line).await.unwrap();
    String::from_utf8_lossy(&status_line).into_owned()
}

#[tokio::test]
async fn small_server_takes_the_largest_body_but_not_many() {
    let (mut server, api) = start(r#"memory-usage-limit = "512MiB""#).await;
    api.put("k", vec![b'v'; BODY_BYTES]).await;

    let uploads = (0..UPLOADS).map(|_| Box::pin(unfinished_put(api)));
    let (first_response, ..) = select_all(uploads).await;
    assert_eq!(first_response, "HTTP/1.1 429");

    server.stop().await.unwrap();
}

#[tokio::test]
async fn response_that_its_escapes_make_too_large_is_rejected() {
    let (mut server, api) = start(r#"memory-usage-limit = "512MiB""#).await;

    // JSON writes each of these bytes as `\u0001`.
    api.put("k", vec![1; BODY_BYTES - 1]).await;

    let gets_of = |count: usize| {
        let gets = vec![r#"{"get": {"key": "k"}}"#; count];
        format!(r#"{{"success": [{}]}}"#, gets.join(","))
    };

    let rejected = api.send("POST /v1/txn", &[], gets_of(4).as_bytes()).await;
    assert_fails(&rejected, 413, "too_large");

    let served = api.send("POST /v1/txn", &[], gets_of(1).as_bytes()).await;
    assert_eq!(served.status, 200);

    server.stop().await.unwrap();
}
