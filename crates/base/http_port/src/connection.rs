//! Serves one HTTP/1.1 connection, within limits that keep a slow client from holding it.
//!
//! This is the only place that serves HTTP, and it takes a [`Guard`]. So no port lacks one.

use std::error::Error;
use std::io;
use std::pin::pin;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_io_timeout::TimeoutStream;

use crate::guard::{Guard, protect_response};

type BoxError = Box<dyn Error + Send + Sync>;

/// The limits of a connection. A handler bounds the request body where it reads it.
#[derive(Clone, Copy, Debug)]
pub struct Http1Limits {
    /// The time for a complete request head, which includes idling between requests.
    pub head_timeout: Duration,
    /// The size of a request head.
    pub head_bytes_max: usize,
    /// How long a client may send nothing, even while it waits for a response. `None` allows
    /// responses that stream for as long as they like.
    pub read_timeout: Option<Duration>,
    /// How long a client may leave a response unread.
    pub write_timeout: Duration,
}

impl Http1Limits {
    /// Serves requests until the connection closes. `service` gets those that `guard` admits. Once
    /// `drain` has resolved, the connection closes after the current response.
    pub async fn serve<S, B>(
        self,
        stream: impl AsyncRead + AsyncWrite,
        guard: &Guard<B>,
        service: S,
        drain: impl Future<Output = ()>,
    ) -> io::Result<()>
    where
        S: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>>,
        B: Body<Error: Into<BoxError>> + 'static,
    {
        let respond_to_rejection = guard.respond;
        let guarded = service_fn(move |mut request: Request<Incoming>| {
            let admitted = guard.admit(&mut request).map(|()| service.call(request));

            async move {
                let mut response = match admitted {
                    Ok(handling) => handling.await?,
                    Err(rejection) => respond_to_rejection(rejection),
                };

                protect_response(response.headers_mut());
                Ok::<_, S::Error>(response)
            }
        });

        let mut stream = TimeoutStream::new(stream);
        stream.set_read_timeout(self.read_timeout);
        stream.set_write_timeout(Some(self.write_timeout));

        // Without vectored writes hyper would copy each body, outside of any memory budget.
        let connection = http1::Builder::new()
            .writev(true)
            .timer(TokioTimer::new())
            .header_read_timeout(self.head_timeout)
            .max_buf_size(self.head_bytes_max)
            .serve_connection(TokioIo::new(Box::pin(stream)), guarded);
        let mut connection = pin!(connection);

        let outcome = tokio::select! {
            biased;
            outcome = &mut connection => outcome,
            () = drain => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        outcome.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::io::AsyncWriteExt as _;

    use super::*;
    use crate::{Exposure, HostRule};

    const SHORT: Duration = Duration::from_millis(10);
    const LONG: Duration = Duration::from_secs(3600);

    /// Serves a client that sends `request`, and reads nothing. Returns why the connection ended.
    async fn error_after(request: &str, head_timeout: Duration, write_timeout: Duration) -> String {
        let (mut client, server) = tokio::io::duplex(64);
        client.write_all(request.as_bytes()).await.unwrap();

        let limits = Http1Limits {
            head_timeout,
            head_bytes_max: 8 << 10,
            read_timeout: None,
            write_timeout,
        };
        let service = service_fn(|_| ready(io::Result::Ok(Response::new("x".repeat(1000)))));
        let guard = Guard {
            host_rule: HostRule::AnyName,
            exposure_of: |_| Exposure::Private,
            has_entity_tag: |_| false,
            respond: |rejection| Response::new(rejection.to_string()),
        };

        let served = limits.serve(server, &guard, service, pending());
        let error = served.await.unwrap_err();
        format!("{error:?}")
    }

    #[tokio::test]
    async fn incomplete_request_head_times_out() {
        let error = error_after("GET / HTTP/1.1\r\n", SHORT, LONG).await;

        assert!(error.contains("HeaderTimeout"), "{error}");
    }

    #[tokio::test]
    async fn unread_response_times_out() {
        let error = error_after("GET / HTTP/1.1\r\n\r\n", LONG, SHORT).await;

        assert!(error.contains("TimedOut"), "{error}");
    }
}
