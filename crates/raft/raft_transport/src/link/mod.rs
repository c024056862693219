//! Links: connections with plain frames, which replace gRPC streams between our own stores.
//!
//! A message on gRPC passes through a gRPC thread at each end, and causes a window update. On a
//! link, its sender writes it to the socket, and one thread reads it.
//!
//! 1. A Raft stream always begins on gRPC, so it never waits for a link.
//! 2. Meanwhile the sender asks over gRPC for an offer: a port and a token (`handshake`). That call
//!    passes the same checks of identity and role as the stream.
//! 3. The sender connects to that port on the same host, and presents the token (`dialer`). So it
//!    reaches the process that made the offer, over the network that the operator has chosen for
//!    Raft. A client that can reach only that port, such as a monitor, has no token.
//! 4. The owner of the port recognizes the first byte, and passes the socket on (`listener`).
//! 5. Each end closes the link at its first bad frame, or when the other has been silent for too
//!    long (`connection`). The sender then starts again at step 1.
//!
//! Without an offer, or after a failed handshake, the sender stays on gRPC, reports that
//! (`fallback`) and tries again later. If a link fails while gRPC works, that is much later
//! (`suspension`).

mod connection;
mod dialer;
mod fallback;
mod frame;
mod handshake;
mod listener;
mod suspension;
mod threads;

pub(crate) use self::connection::Link;
pub(crate) use self::dialer::{Dialer, GrpcRoute, OpenLink};
pub use self::fallback::fallbacks;
pub use self::frame::{Frame, FrameDecoder, FrameError};
pub use self::listener::{LinkListener, ListenerOptions};
pub(crate) use self::suspension::Suspension;
pub(crate) use self::threads::LinkThreads;
