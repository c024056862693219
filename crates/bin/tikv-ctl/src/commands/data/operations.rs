//! Raw and transactional operations through `client`.
//!
//! The client locates regions, retries and resolves locks. This module only maps commands to client
//! calls and holds the shell's open transaction.
//!
//! Must never: leave a lock behind on exit; [`Data::close`] waits until all are released.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bulk::require_no_gap;
use client::{
    Client, ColumnFamily, Config, Gateway, Pairs, Scan, Snapshot, TimeStamp, Transaction,
    TransactionOptions, Ttl,
};
use cluster_control::gap_records;
use futures::TryStreamExt as _;
use txn_types::{KeyRange, successor};

use crate::connect::pd_http::why_no_leader;
use crate::flags::data::{RawOp, ReadTime, ScanArgs, TxnOp};
use crate::flags::{KeyForm, Target};
use crate::text::output::Output;
use crate::text::{key, timestamp};

/// Returns the settings of a client for the cluster that the flags name.
pub(crate) fn client_config(target: &Target) -> Config {
    let mut config = Config::new(&target.pd.join(",")).timeout(target.timeout.0);

    if let (Some(ca), Some(cert), Some(key)) =
        (&target.ca_path, &target.cert_path, &target.key_path)
    {
        config = config.tls(ca, cert, key);
    }
    if let Some(keyspace) = &target.keyspace {
        config = config.keyspace(keyspace);
    }
    config
}

/// Explains why a client has not connected.
pub(crate) fn why_unreachable(target: &Target) -> String {
    let pd = target.pd.join(",");

    why_no_leader(target).unwrap_or_else(|| {
        format!("failed to connect to the cluster through PD at {pd}; check --pd")
    })
}

pub(crate) async fn connect(target: &Target) -> anyhow::Result<Client> {
    match Client::connect_with(client_config(target)).await {
        Err(client::Error::Unavailable(cause)) => {
            Err(anyhow!(cause).context(why_unreachable(target)))
        }
        connected => Ok(connected?),
    }
}

/// The transaction mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnMode {
    /// Conflicts are detected at commit.
    Optimistic,
    /// Conflicts are prevented by pessimistic locks.
    Pessimistic,
}

/// Access to the data of a cluster. The client connects on first use.
pub(crate) struct Data {
    target: Target,
    form: KeyForm,
    client: Option<Client>,
    open: Option<Transaction>,
}

impl Data {
    pub(crate) fn new(target: Target, form: KeyForm) -> Data {
        Data {
            target,
            form,
            client: None,
            open: None,
        }
    }

    /// Returns whether a transaction is open.
    pub(crate) fn in_transaction(&self) -> bool {
        self.open.is_some()
    }

    async fn client(&mut self) -> anyhow::Result<Client> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }

        let client = connect(&self.target).await?;
        Ok(self.client.insert(client).clone())
    }

    fn bytes(&self, text: &str) -> anyhow::Result<Vec<u8>> {
        key::parse(text, self.form).map_err(|error| anyhow!("{text}: {error}"))
    }

    fn scan(&self, args: &ScanArgs) -> anyhow::Result<Scan> {
        let start = self.bytes(&args.start)?;
        let mut scan = match args.end.as_deref() {
            Some("") | None => Scan::from(start..),
            Some(end) => Scan::from(start..self.bytes(end)?),
        };

        if args.reverse {
            scan = scan.reverse();
        }
        if args.keys_only {
            scan = scan.keys_only();
        }
        Ok(scan.limit(args.limit as usize))
    }

    /// Runs a command on raw keys.
    pub(crate) async fn run_raw(&mut self, op: RawOp) -> anyhow::Result<Output> {
        let raw = self.client().await?.raw();

        Ok(match op {
            RawOp::Get { key } => Output::value(raw.get(self.bytes(&key)?).await?.as_deref()),
            RawOp::Put { key, value, ttl } => {
                let raw = match ttl {
                    0 => raw,
                    secs => raw.with_ttl(Duration::from_secs(secs)),
                };
                raw.put(self.bytes(&key)?, self.bytes(&value)?).await?;
                Output::done("written")
            }
            RawOp::Delete { key, cf } => {
                let raw = raw.with_cf(column_family(&cf)?);
                raw.delete(self.bytes(&key)?).await?;
                Output::done("removed")
            }
            RawOp::DeleteRange {
                start,
                end,
                unbounded,
            } => {
                let start_key = self.bytes(&start)?;
                let end_key = self.bytes(&end)?;

                // An unset variable of a script arrives as an empty bound.
                let has_both_bounds = !start_key.is_empty() && !end_key.is_empty();
                ensure!(
                    has_both_bounds || unbounded,
                    "nothing was deleted: an empty bound would delete all raw keys on its side; \
                     name both bounds, or pass --unbounded"
                );

                match &end_key[..] {
                    [] => raw.delete_range(start_key..).await?,
                    _ if start_key > end_key => bail!("the start {start} lies after the end {end}"),
                    _ => raw.delete_range(start_key..end_key).await?,
                }
                Output::done("removed")
            }
            RawOp::Scan(args) => show_pairs(raw.scan(self.scan(&args)?), &args).await?,
            RawOp::CompareAndSwap {
                key,
                value,
                previous,
            } => {
                let expected = previous.map(|value| self.bytes(&value)).transpose()?;
                let key = self.bytes(&key)?;
                let value = self.bytes(&value)?;

                let swap = raw
                    .compare_and_swap(key, expected.as_deref(), value)
                    .await?;
                if !swap.is_swapped {
                    let found = Output::value(swap.previous.as_deref()).show(false);
                    bail!("not written: the value is {found}");
                }
                Output::done("written")
            }
            RawOp::Ttl { key } => match raw.ttl(self.bytes(&key)?).await? {
                Some(Ttl::Remaining(time)) => {
                    let secs = time.as_secs();
                    Output::both(format!("{secs}s"), serde_json::json!({ "ttl": secs }))
                }
                Some(_) => Output::both("(no TTL)".into(), serde_json::json!({ "ttl": null })),
                None => Output::value(None),
            },
        })
    }

    /// Begins a transaction for the following commands.
    pub(crate) async fn begin(&mut self, mode: TxnMode) -> anyhow::Result<Output> {
        if self.in_transaction() {
            bail!("a transaction is already open; commit it or roll it back");
        }

        let options = match mode {
            TxnMode::Optimistic => TransactionOptions::optimistic(),
            TxnMode::Pessimistic => TransactionOptions::pessimistic(),
        };
        let txn = self.client().await?.begin_with(options).await?;

        let start_ts = txn.start_timestamp().into_inner();
        self.open = Some(txn);
        Ok(Output::both(
            format!("begun at {}", timestamp::show(start_ts)),
            serde_json::json!({ "start_ts": start_ts }),
        ))
    }

    /// Commits the open transaction.
    pub(crate) async fn commit(&mut self) -> anyhow::Result<Output> {
        let txn = self.open.take().context(NO_TRANSACTION)?;
        Ok(committed_at(txn.commit().await?))
    }

    /// Rolls back the open transaction.
    pub(crate) async fn rollback(&mut self) -> anyhow::Result<Output> {
        let txn = self.open.take().context(NO_TRANSACTION)?;
        txn.rollback().await?;
        Ok(Output::done("rolled back"))
    }

    /// Locks keys in the open transaction.
    pub(crate) async fn lock(&mut self, keys: &[String]) -> anyhow::Result<Output> {
        let keys: anyhow::Result<Vec<_>> = keys.iter().map(|key| self.bytes(key)).collect();
        let keys = keys?;

        let mut txn = self.open.take().context(NO_TRANSACTION)?;
        let locked = txn.lock(keys).await.map(|()| Output::done("locked"));
        self.keep_open(txn, locked.map_err(Into::into))
    }

    /// Keeps the shell's transaction after a command, unless the command has rolled it back.
    fn keep_open(
        &mut self,
        txn: Transaction,
        output: anyhow::Result<Output>,
    ) -> anyhow::Result<Output> {
        if txn.is_rolled_back() {
            return output.context("the transaction is rolled back");
        }

        self.open = Some(txn);
        output
    }

    /// Runs a command in the open transaction, or else in a transaction of its own.
    pub(crate) async fn run_txn(&mut self, op: TxnOp) -> anyhow::Result<Output> {
        match &op {
            TxnOp::Get {
                key,
                time: ReadTime { at: Some(time) },
            } => {
                let key = self.bytes(key)?;
                let range = KeyRange::new(&key, &successor(&key));

                let snapshot = self.past(time, &range).await?;
                return Ok(Output::value(snapshot.get(key).await?.as_deref()));
            }
            TxnOp::Scan {
                args,
                time: ReadTime { at: Some(time) },
            } => {
                let end = self.bytes(args.end.as_deref().unwrap_or_default())?;
                let range = KeyRange::new(&self.bytes(&args.start)?, &end);

                let snapshot = self.past(time, &range).await?;
                return show_pairs(snapshot.scan(self.scan(args)?), args).await;
            }
            _ => {}
        }

        if let Some(mut txn) = self.open.take() {
            let output = self.within(&mut txn, &op).await;
            return self.keep_open(txn, output);
        }

        let client = self.client().await?;
        let mut txn = client.begin().await?;
        let output = self.within(&mut txn, &op).await?;
        if matches!(op, TxnOp::Get { .. } | TxnOp::Scan { .. }) {
            return Ok(output);
        }

        let committed = txn.commit().await;
        client.close().await;
        Ok(committed_at(committed?))
    }

    /// Returns a snapshot at a past time, unless a range deletion or an ingest has changed `range`.
    async fn past(&mut self, time: &str, range: &KeyRange) -> anyhow::Result<Snapshot> {
        let ts = timestamp::parse_for_read(time, &self.target).await?;
        let gateway = Gateway(self.client().await?);
        let snapshot = gateway.snapshot_at(ts).await?;

        let records = gateway.scan_metadata(&gap_records::concerning(ts)).await?;
        require_no_gap(&records, &gateway.request_range(range), ts)?;
        Ok(snapshot)
    }

    async fn within(&self, txn: &mut Transaction, op: &TxnOp) -> anyhow::Result<Output> {
        Ok(match op {
            TxnOp::Get { key, .. } => Output::value(txn.get(self.bytes(key)?).await?.as_deref()),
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
            TxnOp::Scan { args, .. } => show_pairs(txn.scan(self.scan(args)?), args).await?,
        })
    }

    /// Rolls back the open transaction, if any, and waits until no lock of this process is left.
    pub(crate) async fn close(&mut self) -> anyhow::Result<()> {
        let rolled_back = match self.open.take() {
            Some(txn) => txn.rollback().await,
            None => Ok(()),
        };

        if let Some(client) = self.client.take() {
            client.close().await;
        }
        Ok(rolled_back?)
    }
}

const NO_TRANSACTION: &str = "no transaction is open; begin one first";

fn column_family(name: &str) -> anyhow::Result<ColumnFamily> {
    match name {
        "default" => Ok(ColumnFamily::Default),
        "lock" => Ok(ColumnFamily::Lock),
        "write" => Ok(ColumnFamily::Write),
        _ => bail!("{name} is not a column family; use default, lock or write"),
    }
}

async fn show_pairs(pairs: Pairs<'_>, args: &ScanArgs) -> anyhow::Result<Output> {
    let shown = pairs.map_ok(|(key, value)| (key, (!args.keys_only).then_some(value)));

    let shown: Vec<_> = shown.try_collect().await?;
    Ok(Output::pairs(&shown))
}

fn committed_at(commit_ts: Option<TimeStamp>) -> Output {
    match commit_ts.map(TimeStamp::into_inner) {
        Some(commit_ts) => Output::both(
            format!("committed at {}", timestamp::show(commit_ts)),
            serde_json::json!({ "commit_ts": commit_ts }),
        ),
        None => Output::both(
            "nothing to commit".to_owned(),
            serde_json::json!({ "commit_ts": null }),
        ),
    }
}

/// Formats an error with its causes, and with the command that explains a failure of the client.
pub(crate) fn describe(error: &anyhow::Error) -> String {
    let text = logger::with_causes(&**error);

    match error.downcast_ref() {
        Some(client::Error::Unavailable(_) | client::Error::Undetermined(_)) => {
            format!("{text}; see tikv-ctl status")
        }
        Some(client::Error::Locked { .. }) => format!("{text}; see tikv-ctl explain-key"),
        _ => text,
    }
}
