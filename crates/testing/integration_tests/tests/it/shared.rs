//! One server for the tests that run at the same time and can share it.
//!
//! Such a test uses only keys of its own, scans nothing beyond them, and changes neither the
//! process nor its settings. libtest starts tests in the order of their names, so those of one
//! module overlap. The last one to finish stops the server, which so outlives no test.

use std::ops::Deref;
use std::sync::{Arc, Weak};

use integration_tests::TikvServer;
use tokio::sync::Mutex;

static RUNNING: Mutex<Weak<TikvServer>> = Mutex::const_new(Weak::new());

/// One test's share of a server with the default configuration.
pub(crate) struct SharedServer(Arc<TikvServer>);

impl SharedServer {
    /// Joins the running server, or starts one.
    pub(crate) async fn join() -> SharedServer {
        let mut running = RUNNING.lock().await;
        if let Some(server) = running.upgrade() {
            return SharedServer(server);
        }

        let server = Arc::new(TikvServer::start().await.unwrap());
        *running = Arc::downgrade(&server);
        SharedServer(server)
    }

    /// Leaves the server. The last test checks that it stops cleanly and has logged no error.
    pub(crate) async fn leave(self) {
        if let Some(mut server) = Arc::into_inner(self.0) {
            server.stop().await.unwrap();
        }
    }
}

impl Deref for SharedServer {
    type Target = TikvServer;

    fn deref(&self) -> &TikvServer {
        &self.0
    }
}
