//! The accept loop of a port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use runtime::{Shutdown, Timer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The pause after a failed accept, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A new connection.
pub struct Accepted {
    /// Its socket, in the event loop of the listener.
    pub stream: TcpStream,
    /// The address of the client.
    pub address: SocketAddr,
    /// Its place among the open connections, if those are bounded. Dropping it frees the place.
    pub slot: Option<OwnedSemaphorePermit>,
}

/// Passes each connection to `open`, which must not block, and closes the port once `stop` is
/// triggered. While all `slots` are taken, further connections wait in the listen backlog.
pub async fn accept_all(
    listener: TcpListener,
    slots: Option<Arc<Semaphore>>,
    timer: Timer,
    stop: Shutdown,
    mut open: impl FnMut(Accepted),
) {
    let accepting = async {
        let mut is_failing = false;

        loop {
            match accept(&listener, slots.as_ref()).await {
                Ok(accepted) => {
                    is_failing = false;
                    open(accepted);
                }
                Err(error) => {
                    if !is_failing {
                        let address = listener.local_addr().ok();
                        tracing::warn!(?address, %error, "failed to accept a connection");
                    }

                    is_failing = true;
                    timer.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    };

    tokio::select! {
        () = stop.wait() => {}
        () = accepting => {}
    }
}

async fn accept(listener: &TcpListener, slots: Option<&Arc<Semaphore>>) -> io::Result<Accepted> {
    let slot = match slots {
        Some(slots) => Some(
            slots
                .clone()
                .acquire_owned()
                .await
                .map_err(io::Error::other)?,
        ),
        None => None,
    };
    let (stream, address) = listener.accept().await?;

    // Responses are small, and clients wait for them. This fails only if the client has already
    // reset the connection, which the first read reports.
    let _ = stream.set_nodelay(true);

    Ok(Accepted {
        stream,
        address,
        slot,
    })
}

#[cfg(test)]
mod tests {
    use runtime::{Runtime, shutdown_pair};
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn connection_beyond_the_bound_waits_for_a_slot() {
        let runtime = Runtime::system("accept", 1).unwrap();
        let (_trigger, stop) = shutdown_pair();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap();

        let _first_client = TcpStream::connect(port).await.unwrap();
        let second_client = TcpStream::connect(port).await.unwrap();

        let slots = Some(Arc::new(Semaphore::new(1)));
        let (sender, mut opened) = mpsc::unbounded_channel();
        let open = move |accepted| assert!(sender.send(accepted).is_ok());
        tokio::spawn(accept_all(
            listener,
            slots,
            runtime.timer.clone(),
            stop,
            open,
        ));

        // Both connections were in the backlog, so without a bound one poll would accept both.
        let first = opened.recv().await.unwrap();
        assert!(opened.is_empty());

        drop(first);
        let second = opened.recv().await.unwrap();
        assert_eq!(second.address, second_client.local_addr().unwrap());
    }
}
