//! The work of each row: what prepares it, and what is measured.

mod http_api;
mod metadata;
mod tools;
mod transactions;

use client::TransactionOptions;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use test_cluster::careless::{Case, Outcome};

use super::site::{Servers, Site};

/// The prefix of the keys that [`key`] returns.
const PREFIX: &str = "growth/";
const VALUE_BYTES: usize = 100;
const REQUESTS_IN_FLIGHT: usize = 16;

/// The work of a row. [`ROWS`](super::ROWS) says what the size of each counts.
#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    Careless(Case),
    OptimisticKeys,
    PessimisticKeys,
    Versions,
    Rollbacks,
    AbandonedTransactions,
    PlanRows,
    PlanRanges,
    Import,
    Export,
    Backup,
    Restore,
    Undo,
    LogRows,
    LogObjects,
    Regions,
    Keyspaces,
    Grants,
    Rules,
    Leases,
    Ttls,
    IdempotencyRecords,
    Watches,
    Connections,
}

impl Job {
    pub(super) fn servers(self) -> Servers {
        match self {
            Job::Careless(
                Case::LargeEtcdPut
                | Case::ConcurrentEtcdPuts
                | Case::EtcdPrefixDeletion
                | Case::EtcdLeaseExpiry
                | Case::ManySplitKeys
                | Case::LongSplitKeys,
            ) => Servers::Three,
            Job::Keyspaces => Servers::OneWithKeyspaces,
            Job::Grants => Servers::OneWithTls,
            _ => Servers::One,
        }
    }

    /// Does the work whose CPU time does not count.
    pub(super) async fn prepare(self, site: &Site, size: usize) -> anyhow::Result<()> {
        match self {
            Job::Careless(case) => case.prepare(&site.target, size).await,
            Job::Versions => transactions::write_versions(site, size).await,
            Job::Rollbacks => transactions::write_rollbacks(site, size).await,
            Job::AbandonedTransactions => transactions::abandon(site, size).await,
            Job::PlanRows | Job::PlanRanges => transactions::write_table(site, size).await,
            Job::Import => tools::write_csv(site, size),
            Job::Export | Job::Backup => tools::load(site, size).await,
            Job::Restore => tools::load_and_back_up(site, size).await,
            Job::Undo => tools::overwrite_rows(site, size).await,
            Job::LogRows => tools::log_rows(site, size).await,
            Job::LogObjects => tools::log_objects(site, size).await,
            _ => Ok(()),
        }
    }

    /// Does the work that is measured. Only a careless client may be rejected.
    pub(super) async fn run(self, site: &Site, size: usize) -> anyhow::Result<Outcome> {
        match self {
            Job::Careless(case) => return case.run(&site.target, size).await,
            Job::OptimisticKeys => {
                transactions::commit_keys(site, TransactionOptions::optimistic(), size).await?;
            }
            Job::PessimisticKeys => {
                transactions::commit_keys(site, TransactionOptions::pessimistic(), size).await?;
            }
            Job::Versions | Job::Rollbacks => transactions::read_first_key(site).await?,
            Job::AbandonedTransactions => transactions::scan_abandoned(site).await?,
            Job::PlanRows => transactions::aggregate(site, size, size).await?,
            Job::PlanRanges => transactions::aggregate(site, size, 1).await?,
            Job::Import => tools::import(site).await?,
            Job::Export => tools::export(site).await?,
            Job::Backup => tools::back_up(site).await?,
            Job::Restore => tools::restore(site).await?,
            Job::Undo => tools::undo(site).await?,
            Job::LogRows | Job::LogObjects => tools::verify_log(site).await?,
            Job::Regions => metadata::split_regions(site, size).await?,
            Job::Keyspaces => metadata::create_keyspaces(site, size).await?,
            Job::Grants => metadata::grant_roles(site, size).await?,
            Job::Rules => metadata::add_rules(site, size).await?,
            Job::Leases => metadata::grant_leases(site, size).await?,
            Job::Connections => metadata::open_connections(site, size).await?,
            Job::Ttls => http_api::let_keys_expire(site, size).await?,
            Job::IdempotencyRecords => http_api::put_idempotently(site, size).await?,
            Job::Watches => http_api::watch_keys(site, size).await?,
        }
        Ok(Outcome::Served)
    }
}

/// The keys sort like their numbers.
fn key(number: usize) -> String {
    format!("{PREFIX}{number:09}")
}

/// Runs `request` with each number below `count`, several at a time.
async fn for_each_number(
    count: usize,
    request: impl AsyncFn(usize) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let request = &request;

    stream::iter(0..count)
        .map(|number| async move { request(number).await })
        .buffer_unordered(REQUESTS_IN_FLIGHT)
        .try_collect()
        .await
}
