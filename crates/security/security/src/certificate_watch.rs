//! Closes an accepted connection once its client certificate would fail a handshake: it has
//! expired, or its CA has been removed.
//!
//! The check runs on a timer, not for each request. It verifies the chain again only if the files
//! have changed or a certificate of the chain has expired.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Clock, Instant, Runtime, ShutdownWait, Timer, shutdown_pair};
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::clients::Clients;
use crate::handle::Shared;
use crate::material::{Material, expiry_of};
use crate::{AllowList, ClientCertificate, PeerNames};

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How long an HTTP request that is in progress may still take. A watch would never end by itself.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the connections of a port share one reading of the files. It is shorter than
/// [`CHECK_INTERVAL`], so no check uses older CAs than the handshake did.
const READING_AGE_MAX: Duration = Duration::from_secs(1);

/// What the watches of one port share.
pub(crate) struct WatchContext {
    shared: Arc<Shared>,
    clock: Clock,
    timer: Timer,
    last_reading: Mutex<Option<Reading>>,
}

struct Reading {
    material: Arc<Material>,
    read_at: Instant,
}

impl WatchContext {
    pub(crate) fn new(shared: Arc<Shared>, runtime: &Runtime) -> WatchContext {
        WatchContext {
            shared,
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            last_reading: Mutex::new(None),
        }
    }

    /// Runs `connection` until it ends or the next check is due. Unlike `Timer::timeout`, it does
    /// not lock the server's timer queue whenever the connection has work.
    async fn run_until_check<F: Future>(&self, mut connection: Pin<&mut F>) -> Option<F::Output> {
        let mut sleep = self.timer.sleep(CHECK_INTERVAL);
        let mut registered: Option<Waker> = None;

        poll_fn(|context| {
            if let Poll::Ready(output) = connection.as_mut().poll(context) {
                return Poll::Ready(Some(output));
            }

            let waker = context.waker();
            let is_registered = registered
                .as_ref()
                .is_some_and(|earlier_waker| earlier_waker.will_wake(waker));
            if is_registered && self.clock.now() < sleep.deadline() {
                return Poll::Pending;
            }

            registered = Some(waker.clone());
            Pin::new(&mut sleep).poll(context).map(|()| None)
        })
        .await
    }

    fn recent_material(&self) -> Arc<Material> {
        let now = self.clock.now();
        let mut last_reading = self.last_reading.lock();

        if let Some(reading) = &*last_reading
            && now < reading.read_at + READING_AGE_MAX
        {
            return Arc::clone(&reading.material);
        }

        let material = self.shared.current();
        *last_reading = Some(Reading {
            material: Arc::clone(&material),
            read_at: now,
        });
        material
    }
}

/// The client certificate of one connection, which must stay valid while the connection is served.
#[derive(Clone)]
#[must_use]
pub struct CertificateWatch {
    context: Arc<WatchContext>,
    /// The client's certificate first. Empty if the client has presented none.
    chain: Vec<CertificateDer<'static>>,
    last_verification: Option<Verification>,
}

/// A successful verification, which holds while both fields do.
#[derive(Clone, Copy)]
struct Verification {
    /// The generation of the files with the CAs.
    generation: u64,
    /// The Unix time, in seconds, at which the first certificate of the chain expires.
    expires_at: u64,
}

impl CertificateWatch {
    pub(crate) fn new(
        context: Arc<WatchContext>,
        chain: Vec<CertificateDer<'static>>,
    ) -> CertificateWatch {
        CertificateWatch {
            context,
            chain,
            last_verification: None,
        }
    }

    /// Runs `connection` to its end, or drops it and fails once the certificate is invalid.
    pub async fn while_valid<F: Future>(mut self, connection: F) -> io::Result<F::Output> {
        let mut connection = pin!(connection);

        loop {
            if let Some(output) = self.context.run_until_check(connection.as_mut()).await {
                return Ok(output);
            }

            self.check()?;
        }
    }

    /// Like [`while_valid`](Self::while_valid), but lets the request in progress finish, so that a
    /// client with a renewed certificate loses none. `serve` must accept no further request once
    /// its argument completes.
    pub async fn drain_when_invalid<F>(
        self,
        serve: impl FnOnce(ShutdownWait) -> F,
    ) -> io::Result<()>
    where
        F: Future<Output = io::Result<()>>,
    {
        let timer = self.context.timer.clone();
        let (trigger, draining) = shutdown_pair();
        let mut connection = pin!(serve(draining.wait()));

        let invalid = match self.while_valid(connection.as_mut()).await {
            Ok(outcome) => return outcome,
            Err(invalid) => invalid,
        };

        trigger.trigger();
        let drained = timer.timeout(DRAIN_TIMEOUT, connection).await;
        drained.unwrap_or(Err(invalid))
    }

    fn check(&mut self) -> io::Result<()> {
        // A client without a certificate has no rights to lose.
        let Some((certificate, intermediates)) = self.chain.split_first() else {
            return Ok(());
        };

        let material = self.context.recent_material();
        let since_epoch = Duration::from_millis(self.context.clock.unix_millis());
        let now = UnixTime::since_unix_epoch(since_epoch);

        if let Some(verification) = self.last_verification
            && verification.generation == material.generation
            && now.as_secs() < verification.expires_at
        {
            return Ok(());
        }

        // The allow lists do not change while a server runs.
        let allow = AllowList::default();
        let verifier = Clients::new(&material.roots, ClientCertificate::Required, allow)
            .map_err(io::Error::other)?;

        if let Err(error) = verifier.verify_chain(certificate, intermediates, now) {
            tracing::info!(
                common_name = PeerNames::of_certificate(certificate).common_name,
                reason = error.to_string(),
                "closing a connection: its client certificate is no longer valid"
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, error));
        }

        let first_expiry = self.chain.iter().filter_map(expiry_of).min();
        self.last_verification = Some(Verification {
            generation: material.generation,
            expires_at: first_expiry.unwrap_or(0),
        });
        Ok(())
    }
}
