//! Raw and transactional operations through `tikv-client`.
//!
//! The client locates regions, retries and resolves locks. This module only maps commands to client
//! calls and holds the shell's open transaction. Raw scans bypass the client, which does not stop
//! at the right key: see [`crate::raw_scan`].
//!
//! Must never: leave a transaction open on exit; [`Data::close`] rolls it back.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use tikv_client::{
    BoundRange, CheckLevel, ColumnFamily, Config, RawClient, Timestamp, TimestampExt as _,
    Transaction, TransactionClient, TransactionOptions,
};
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::flags::{KeyForm, RawOp, ScanArgs, Target, TxnOp};
use crate::key;
use crate::output::Output;
use crate::pd_http::why_no_leader;
use crate::raw_scan::{Order, Pairs, RawScan};
use crate::{survey, timestamp};

/// Number of connection attempts when `--pd` lists several members.
const ATTEMPTS: u32 = 15;
/// The timeout of each attempt but the last. The client has none for a PD member that hangs.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);

/// The transaction mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnMode {
    /// Conflicts are detected at commit.
    Optimistic,
    /// Conflicts are prevented by pessimistic locks.
    Pessimistic,
}

/// Access to the data of a cluster. Clients connect on first use.
pub(crate) struct Data {
    target: Target,
    form: KeyForm,
    raw: Option<RawClient>,
    txn: Option<TransactionClient>,
    open: Option<Transaction>,
}

impl Data {
    pub(crate) fn new(target: Target, form: KeyForm) -> Data {
        Data {
            target,
            form,
            raw: None,
            txn: None,
            open: None,
        }
    }

    /// Returns whether a transaction is open.
    pub(crate) fn in_transaction(&self) -> bool {
        self.open.is_some()
    }

    fn config(&self) -> Config {
        let target = &self.target;
        let mut config = Config::default().with_timeout(target.timeout.0);
        if let (Some(ca), Some(cert), Some(key)) =
            (&target.ca_path, &target.cert_path, &target.key_path)
        {
            config = config.with_security(ca, cert, key);
        }
        match &target.keyspace {
            Some(keyspace) => config.with_keyspace(keyspace),
            None => config,
        }
    }

    async fn raw(&mut self) -> anyhow::Result<RawClient> {
        if self.raw.is_none() {
            let connect =
                || RawClient::new_with_config(survey::responsive(&self.target), self.config());
            let client = self.connect_with_retry(connect).await;
            self.raw = Some(client.with_context(|| self.unreachable())?);
        }
        self.raw.clone().context("the raw client is not connected")
    }

    async fn txn(&mut self) -> anyhow::Result<&TransactionClient> {
        if self.txn.is_none() {
            let connect = || {
                TransactionClient::new_with_config(survey::responsive(&self.target), self.config())
            };
            let client = self.connect_with_retry(connect).await;
            self.txn = Some(client.with_context(|| self.unreachable())?);
        }
        self.txn
            .as_ref()
            .context("the transaction client is not connected")
    }

    /// Connects, with retries if PD has several members, because they soon elect a new leader.
    async fn connect_with_retry<C, F>(&self, connect: impl Fn() -> F) -> anyhow::Result<C>
    where
        F: Future<Output = tikv_client::Result<C>>,
    {
        let attempts = if self.target.pd.len() > 1 {
            ATTEMPTS
        } else {
            1
        };
        let mut next = tokio::time::interval(ATTEMPT_INTERVAL);
        for _ in 1..attempts {
            next.tick().await;
            if let Ok(Ok(client)) = timeout(ATTEMPT_TIMEOUT, connect()).await {
                return Ok(client);
            }
        }
        let limit = self.target.timeout.0;
        let connected = timeout(limit, connect()).await;
        Ok(connected.map_err(|_| anyhow!("no response within {limit:?}"))??)
    }

    fn unreachable(&self) -> String {
        let pd = self.target.pd.join(",");
        why_no_leader(&self.target).unwrap_or_else(|| {
            format!("failed to connect to the cluster through PD at {pd}; check --pd")
        })
    }

    fn bytes(&self, text: &str) -> anyhow::Result<Vec<u8>> {
        key::parse(text, self.form).map_err(|error| anyhow!("{text}: {error}"))
    }

    fn range(&self, args: &ScanArgs) -> anyhow::Result<BoundRange> {
        let start = self.bytes(&args.start)?;
        Ok(match &args.end {
            Some(end) => BoundRange::from(start..self.bytes(end)?),
            None => BoundRange::from(start..),
        })
    }

    /// Runs a command on raw keys.
    pub(crate) async fn run_raw(&mut self, op: RawOp) -> anyhow::Result<Output> {
        let client = self.raw().await?;
        Ok(match op {
            RawOp::Get { key } => Output::value(client.get(self.bytes(&key)?).await?.as_deref()),
            RawOp::Put { key, value, ttl } => {
                let (key, value) = (self.bytes(&key)?, self.bytes(&value)?);
                match ttl {
                    0 => client.put(key, value).await?,
                    ttl => client.put_with_ttl(key, value, ttl).await?,
                }
                Output::done("written")
            }
            RawOp::Delete { key, cf } => {
                let cf = ColumnFamily::try_from(cf.as_str())?;
                client.with_cf(cf).delete(self.bytes(&key)?).await?;
                Output::done("removed")
            }
            RawOp::DeleteRange { start, end } => {
                let range = self.bytes(&start)?..self.bytes(&end)?;
                client.delete_range(range).await?;
                Output::done("removed")
            }
            RawOp::Scan(args) => Output::pairs(&self.raw_scan(&args).await?),
            RawOp::CompareAndSwap {
                key,
                value,
                previous,
            } => {
                let previous = previous.map(|value| self.bytes(&value)).transpose()?;
                let (key, value) = (self.bytes(&key)?, self.bytes(&value)?);
                let client = client.with_atomic_for_cas();
                let (found, swapped) = client.compare_and_swap(key, previous, value).await?;
                if !swapped {
                    let found = Output::value(found.as_deref()).show(false);
                    bail!("not written: the value is {found}");
                }
                Output::done("written")
            }
            RawOp::Ttl { key } => match client.get_key_ttl_secs(self.bytes(&key)?).await? {
                Some(0) => Output::both("(no TTL)".into(), serde_json::json!({ "ttl": null })),
                Some(ttl) => Output::both(format!("{ttl}s"), serde_json::json!({ "ttl": ttl })),
                None => Output::value(None),
            },
        })
    }

    async fn raw_scan(&self, args: &ScanArgs) -> anyhow::Result<Pairs> {
        let end = args.end.as_deref().map(|end| self.bytes(end));
        let scan = RawScan {
            start: self.bytes(&args.start)?,
            end: end.transpose()?,
            limit: args.limit,
            order: if args.reverse {
                Order::Descending
            } else {
                Order::Ascending
            },
            keys_only: args.keys_only,
        };
        let cluster = Cluster::connect(&self.target).await?;
        scan.run(&cluster, self.target.keyspace.as_deref()).await
    }

    /// Begins a transaction for the following commands.
    pub(crate) async fn begin(&mut self, mode: TxnMode) -> anyhow::Result<Output> {
        if self.in_transaction() {
            bail!("a transaction is already open; commit it or roll it back");
        }
        let txn = self.start(mode).await?;
        let at = txn.start_timestamp().version();
        self.open = Some(txn);
        Ok(Output::both(
            format!("begun at {}", timestamp::show(at)),
            serde_json::json!({ "start_ts": at }),
        ))
    }

    async fn start(&mut self, mode: TxnMode) -> anyhow::Result<Transaction> {
        let options = match mode {
            TxnMode::Optimistic => TransactionOptions::new_optimistic(),
            TxnMode::Pessimistic => TransactionOptions::new_pessimistic(),
        };
        // `close` rolls back an open transaction, so the client's drop check is redundant.
        let options = options.drop_check(CheckLevel::None);
        Ok(self.txn().await?.begin_with_options(options).await?)
    }

    fn open_transaction(&mut self) -> anyhow::Result<&mut Transaction> {
        self.open
            .as_mut()
            .context("no transaction is open; begin one first")
    }

    /// Commits the open transaction.
    pub(crate) async fn commit(&mut self) -> anyhow::Result<Output> {
        let committed = self.open_transaction()?.commit().await;
        // The client does not allow further use of the transaction, whatever the result.
        self.open = None;
        Ok(committed_at(committed?.as_ref()))
    }

    /// Rolls back the open transaction.
    pub(crate) async fn rollback(&mut self) -> anyhow::Result<Output> {
        let rolled_back = self.open_transaction()?.rollback().await;
        self.open = None;
        rolled_back?;
        Ok(Output::done("rolled back"))
    }

    /// Locks keys in the open transaction.
    pub(crate) async fn lock(&mut self, keys: &[String]) -> anyhow::Result<Output> {
        let keys: anyhow::Result<Vec<_>> = keys.iter().map(|key| self.bytes(key)).collect();
        self.open_transaction()?.lock_keys(keys?).await?;
        Ok(Output::done("locked"))
    }

    /// Runs a command in the open transaction, or else in a transaction of its own.
    pub(crate) async fn run_txn(&mut self, op: TxnOp) -> anyhow::Result<Output> {
        if let Some(mut txn) = self.open.take() {
            let output = self.within(&mut txn, &op).await;
            self.open = Some(txn);
            return output;
        }
        let mut txn = self.start(TxnMode::Optimistic).await?;
        let output = self.within(&mut txn, &op).await;
        if output.is_err() || matches!(op, TxnOp::Get { .. } | TxnOp::Scan(_)) {
            // Nothing was written, and a rollback error must not hide the command's result.
            let _ = txn.rollback().await;
            return output;
        }
        Ok(committed_at(txn.commit().await?.as_ref()))
    }

    async fn within(&self, txn: &mut Transaction, op: &TxnOp) -> anyhow::Result<Output> {
        Ok(match op {
            TxnOp::Get { key } => Output::value(txn.get(self.bytes(key)?).await?.as_deref()),
            TxnOp::Put { key, value } => {
                txn.put(self.bytes(key)?, self.bytes(value)?).await?;
                Output::done("put")
            }
            TxnOp::Insert { key, value } => {
                txn.insert(self.bytes(key)?, self.bytes(value)?).await?;
                Output::done("inserted")
            }
            TxnOp::Delete { key } => {
                txn.delete(self.bytes(key)?).await?;
                Output::done("deleted")
            }
            TxnOp::Scan(args) => {
                let (range, limit) = (self.range(args)?, args.limit);
                Output::pairs(&match (args.keys_only, args.reverse) {
                    (true, false) => keys(txn.scan_keys(range, limit).await?),
                    (true, true) => keys(txn.scan_keys_reverse(range, limit).await?),
                    (false, false) => pairs(txn.scan(range, limit).await?),
                    (false, true) => pairs(txn.scan_reverse(range, limit).await?),
                })
            }
        })
    }

    /// Rolls back the open transaction, if any, so that its locks block no other transaction.
    pub(crate) async fn close(&mut self) -> anyhow::Result<()> {
        match self.open.take() {
            Some(mut txn) => Ok(txn.rollback().await?),
            None => Ok(()),
        }
    }
}

fn pairs(found: impl IntoIterator<Item = tikv_client::KvPair>) -> Pairs {
    let pair = |pair: tikv_client::KvPair| {
        let (key, value) = (pair.0.into(), pair.1);
        (key, Some(value))
    };
    found.into_iter().map(pair).collect()
}

fn keys(found: impl IntoIterator<Item = tikv_client::Key>) -> Pairs {
    found.into_iter().map(|key| (key.into(), None)).collect()
}

fn committed_at(at: Option<&Timestamp>) -> Output {
    match at {
        Some(at) => Output::both(
            format!("committed at {}", timestamp::show(at.version())),
            serde_json::json!({ "commit_ts": at.version() }),
        ),
        None => Output::both(
            "nothing to commit".to_owned(),
            serde_json::json!({ "commit_ts": null }),
        ),
    }
}

/// Formats an error with its causes. `tikv-client` shows a region error as a protobuf structure.
pub(crate) fn describe(error: &anyhow::Error) -> String {
    fn region_problem(error: &tikv_client::Error) -> Option<String> {
        use tikv_client::Error::{ExtractedErrors, LeaderNotFound, MultipleKeyErrors, RegionError};
        match error {
            RegionError(error) => Some(match &error.not_leader {
                Some(it) => format!("region {} has no leader", it.region_id),
                None => format!("the region rejects requests: {}", error.message),
            }),
            LeaderNotFound { region } => Some(format!("region {} has no leader", region.id)),
            ExtractedErrors(errors) | MultipleKeyErrors(errors) => {
                errors.iter().find_map(region_problem)
            }
            _ => None,
        }
    }
    match error
        .chain()
        .filter_map(|it| it.downcast_ref())
        .find_map(region_problem)
    {
        Some(problem) => format!("{problem}; see tikv-ctl status"),
        None => logger::with_causes(&**error),
    }
}
