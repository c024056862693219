//! The keys on which a bulk command works: raw or transactional ones, in a range.

use anyhow::{Context as _, anyhow, bail};
use api_version::ApiVersion;
use futures::executor::block_on;
use kvproto::brpb::BackupRequest;
use txn_types::KeyRange;

use super::session::Session;
use crate::flags::bulk::ScopeArgs;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Scope {
    pub(super) is_raw: bool,
    pub(super) api_version: ApiVersion,
    /// The prefix of the keyspace, or empty.
    pub(super) prefix: Vec<u8>,
    /// User keys, with the prefix.
    pub(super) range: KeyRange,
}

impl Scope {
    /// Returns all keys of a mode, in `keyspace` or in the whole cluster.
    pub(super) fn whole(
        session: &Session,
        is_raw: bool,
        keyspace: Option<&str>,
    ) -> anyhow::Result<Scope> {
        let (api_version, mode) = (session.api_version, if is_raw { b'r' } else { b'x' });
        let prefix = match (keyspace, api_version) {
            (_, ApiVersion::V1ttl) if !is_raw => {
                bail!("a cluster with TTL under API V1 has only raw keys: pass --raw")
            }
            (Some(name), ApiVersion::V2) => {
                session.retry(|| block_on(session.cluster.keyspace_prefix(mode, name)))?
            }
            (Some(_), _) => bail!("--keyspace needs a cluster with API V2"),
            (None, _) => Vec::new(),
        };
        let is_all_raw = is_raw && api_version == ApiVersion::V2 && prefix.is_empty();
        Ok(Scope {
            range: KeyRange::with_prefix(if is_all_raw { b"r" } else { &prefix }),
            is_raw,
            api_version,
            prefix,
        })
    }

    pub(super) fn of(session: &Session, args: &ScopeArgs) -> anyhow::Result<Scope> {
        let mut scope = Scope::whole(session, args.raw, session.target.keyspace.as_deref())?;
        let key = |text: &Option<String>| match text {
            Some(text) => {
                let key = crate::key::parse(text, session.style.form());
                anyhow::Ok(
                    [
                        &scope.prefix[..],
                        &key.map_err(|error| anyhow!("{text}: {error}"))?,
                    ]
                    .concat(),
                )
            }
            None => Ok(Vec::new()),
        };
        let wanted = match args.prefix {
            Some(_) => KeyRange::with_prefix(&key(&args.prefix)?),
            None => KeyRange::new(&key(&args.from)?, &key(&args.to)?),
        };
        scope.range = scope
            .range
            .intersection(&wanted)
            .context("the range has no keys")?;
        Ok(scope)
    }

    /// Fails if keys could not be told from their keyspace prefix.
    pub(super) fn require_keyspace(&self) -> anyhow::Result<()> {
        match self.api_version == ApiVersion::V2 && self.prefix.is_empty() {
            true => bail!("the cluster has API V2: pass --keyspace, for example DEFAULT"),
            false => Ok(()),
        }
    }

    /// Returns whether the stored keys have timestamps. Region boundaries are then encoded.
    pub(super) fn has_versions(&self) -> bool {
        !self.is_raw || self.api_version == ApiVersion::V2
    }

    /// Converts user keys to region boundaries.
    pub(super) fn encode(&self, range: &KeyRange) -> KeyRange {
        if self.has_versions() {
            range.encoded()
        } else {
            range.clone()
        }
    }

    /// Converts region boundaries to user keys.
    pub(super) fn decode(&self, range: KeyRange) -> anyhow::Result<KeyRange> {
        match self.has_versions() {
            true => range.decoded().map_err(|_| {
                anyhow!("the range has raw keys: pass --raw, or choose a range without them")
            }),
            false => Ok(range),
        }
    }

    /// Returns a request for the versions after `start_ts`, up to and including `end_ts`.
    pub(super) fn request(&self, start_ts: u64, end_ts: u64) -> BackupRequest {
        let mut request = BackupRequest::default();
        request.set_is_raw_kv(self.is_raw);
        request.set_dst_api_version(self.api_version.into());
        match self.is_raw {
            true => request.set_cf("default".to_owned()),
            false => (request.start_version, request.end_version) = (start_ts, end_ts),
        }
        request
    }

    pub(super) fn kind(&self) -> &'static str {
        if self.is_raw { "raw" } else { "transactional" }
    }
}
