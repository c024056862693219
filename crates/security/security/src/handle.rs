//! The shared `Security` handle, and the reloading of rotated certificates.
//!
//! Every handshake calls [`Shared::current`], which reads the three files and compares them with
//! the previous contents. Comparing bytes instead of modification times needs no clock and misses
//! no change that a coarse timestamp would hide; reading the files is cheap compared with a
//! handshake. A rotation that replaces the files one by one passes through inconsistent states.
//! These are rejected like any invalid file, and the previous certificates stay in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::files::{Files, is_open_to_others};
use crate::gate::Gate;
use crate::material::Material;
use crate::names::{AllowList, PeerNames};
use crate::{Config, Error, Result};

/// The TLS certificates and allow lists, or neither if TLS is disabled. Clones share the loaded
/// certificates.
#[derive(Clone, Default)]
pub struct Security {
    pub(crate) shared: Option<Arc<Shared>>,
}

/// The state that clones share.
pub(crate) struct Shared {
    config: Config,
    pub(crate) allow: AllowList,
    pub(crate) gate: Gate,
    loaded: Mutex<Loaded>,
    /// The number of calls of [`Shared::forget_grpc_sessions`].
    pub(crate) grpc_session_resets: AtomicU64,
}

struct Loaded {
    material: Arc<Material>,
    /// The logged reason why the current files are invalid, or `None` if they are valid.
    failure: Option<String>,
}

impl Security {
    /// Loads the certificates. A configuration without certificates gives [`Security::disabled`].
    pub fn new(config: &Config) -> Result<Security> {
        let problems = config.validate();
        if !problems.is_empty() {
            return Err(Error::Config(problems));
        }
        if !config.is_enabled() {
            return Ok(Security::disabled());
        }

        // If gRPC initialized OpenSSL, an exit handler would free its state while gRPC's threads
        // still use it. The first initialization decides, and this one installs no handler.
        openssl::init();

        let material = Material::new(config, Files::read(config)?, 1)?;
        log_loaded(config, &material);

        let own_certificate = material.identity.cert.first();
        let own_names = own_certificate.map(|der| PeerNames::of_certificate(der));
        Ok(Security {
            shared: Some(Arc::new(Shared {
                config: config.clone(),
                allow: AllowList::new(config),
                gate: Gate::new(own_names.unwrap_or_default()),
                loaded: Mutex::new(Loaded {
                    material: Arc::new(material),
                    failure: None,
                }),
                grpc_session_resets: AtomicU64::new(0),
            })),
        })
    }

    /// Returns a handle with TLS disabled.
    pub fn disabled() -> Security {
        Security { shared: None }
    }

    /// Returns whether ports and channels use TLS.
    pub fn is_enabled(&self) -> bool {
        self.shared.is_some()
    }

    /// Returns the Unix time, in seconds, at which the current certificate chain or its CA expires.
    pub fn certificate_expires_at(&self) -> Option<u64> {
        self.shared.as_ref()?.current().expires_at()
    }

    /// Returns the scheme of the URLs that servers advertise to clients.
    pub fn scheme(&self) -> &'static str {
        if self.is_enabled() { "https" } else { "http" }
    }
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let config = self.shared.as_ref().map(|shared| &shared.config);
        f.debug_tuple("Security").field(&config).finish()
    }
}

impl Shared {
    /// Keeps clients from resuming their earlier TLS sessions on the gRPC ports. The ports reload
    /// their credentials at the next handshake, which replaces the keys of their session tickets.
    pub(crate) fn forget_grpc_sessions(&self) {
        self.grpc_session_resets.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the certificates for the next handshake: the current files if they are valid,
    /// otherwise the previous ones.
    pub(crate) fn current(&self) -> Arc<Material> {
        let mut loaded = self.loaded.lock();
        let found = Files::read(&self.config).and_then(|files| {
            if files == loaded.material.files {
                return Ok(None);
            }
            let generation = loaded.material.generation + 1;
            Material::new(&self.config, files, generation).map(Some)
        });
        match found {
            Ok(None) => loaded.failure = None,
            Ok(Some(material)) => {
                log_loaded(&self.config, &material);
                loaded.failure = None;
                loaded.material = Arc::new(material);
            }
            Err(error) => {
                let reason = error.to_string();
                if loaded.failure.as_ref() != Some(&reason) {
                    tracing::error!(
                        reason,
                        "certificates were replaced by unusable ones, the old ones stay in use"
                    );
                    loaded.failure = Some(reason);
                }
            }
        }
        Arc::clone(&loaded.material)
    }
}

fn log_loaded(config: &Config, material: &Material) {
    tracing::info!(
        cert_path = config.cert_path,
        not_after = material.not_after(),
        reading = material.generation,
        "certificates loaded"
    );
    if is_open_to_others(&config.key_path) {
        tracing::warn!(
            key_path = config.key_path,
            "every user of this machine can read the private key; restrict its file permissions"
        );
    }
}
