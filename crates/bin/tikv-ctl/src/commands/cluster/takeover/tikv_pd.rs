//! TiKV's PD during a move: its etcd keys, its fence, and the record of the move.
//!
//! The fence is a leader key that names no member and has no lease. Members campaign only while
//! there is no such key, so none leads again, not even after a restart. Their etcd keeps working.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kvproto::etcdserverpb::RequestOp;
use kvproto::pdpb::{GetMembersRequest, GetMembersResponse, Member, PdClient};
use pd_takeover::{Dump, Pause, RECORD_PREFIX, Report, Writes};
use protobuf::Message as _;
use serde::{Deserialize, Serialize};

use super::Context;
use crate::connect::etcd::{self, Etcd};
use crate::flags::Target;
use crate::print_notice;

const CLUSTER_ID_KEY: &str = "/pd/cluster_id";

const FENCE_NAME: &str = "fenced-by-tikv-ctl";
/// The members pass HTTP requests on to the leader's URL, and crash without one. No host has a name
/// below `.invalid`.
const FENCE_URL: &str = "http://fenced-by-tikv-ctl.invalid:2379";

/// The leader counts its lease by its own clock, and looks at it only now and then.
const LEASE_MARGIN: Duration = Duration::from_secs(1);

/// How long a member may take to say whether it leads.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// By default, etcd takes 128 operations and 1.5 MiB in one request.
const WRITES_PER_REQUEST_MAX: usize = 100;
const REQUEST_BYTES_MAX: usize = 512 << 10;

/// How far the last move has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Phase {
    /// TiKV's PD has no fence. The cluster has never moved, or is back.
    #[default]
    Serving,
    /// It is fenced, and no other PD has served yet.
    Fenced,
    /// The copy of [`Record::copy_id`] has the cluster.
    TakenOver,
    /// That copy may be fenced, and a part of its data may be written back.
    Returning,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Record {
    pub(super) phase: Phase,
    /// When the last PD that served was fenced, in seconds since the Unix epoch.
    pub(super) fenced_at: i64,
    /// The last leader's lease.
    lease_id: i64,
    lease_seconds: u64,
    /// The latest import. An earlier one must never serve.
    pub(super) copy_id: Option<u64>,
    /// The revision of the dump from which it was made.
    pub(super) copied_revision: i64,
}

/// What a move keeps until its last check has passed, because a fenced PD reports nothing.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Baseline {
    /// The phase in which that move ends. A move that undoes it has nothing to compare.
    pub(super) goal: Phase,
    pub(super) report: Report,
    pub(super) not_carried: Vec<String>,
}

pub(super) struct TikvPd {
    etcd: Etcd,
    pub(super) cluster_id: u64,
    pub(super) record: Record,
    /// 0 while there is no record.
    record_revision: i64,
    /// The revision at which the fence was written.
    fence_revision: Option<i64>,
}

fn record_key() -> String {
    format!("{RECORD_PREFIX}record")
}

fn baseline_prefix() -> String {
    format!("{RECORD_PREFIX}baseline/")
}

impl TikvPd {
    pub(super) fn connect(target: &Target) -> anyhow::Result<TikvPd> {
        let etcd = Etcd::connect(target)
            .context("--from or --to must name TiKV's PD, and a quorum of its members must run")?;

        let cluster_id = etcd.get(CLUSTER_ID_KEY)?;
        let Some(cluster_id) = cluster_id.and_then(|entry| entry.value.try_into().ok()) else {
            bail!("the PD at {} is not TiKV's", target.pd.join(","));
        };

        let mut pd = TikvPd {
            etcd,
            cluster_id: u64::from_be_bytes(cluster_id),
            record: Record::default(),
            record_revision: 0,
            fence_revision: None,
        };

        if let Some(entry) = pd.etcd.get(&record_key())? {
            pd.record = serde_json::from_slice(&entry.value)
                .with_context(|| format!("failed to parse the etcd key {}", record_key()))?;
            pd.record_revision = entry.mod_revision;
        }

        let leader = pd.etcd.get(&pd.leader_key())?;
        let fence = leader.filter(|entry| entry.value == fence_value());
        pd.fence_revision = fence.map(|entry| entry.mod_revision);

        match (pd.record.phase, pd.fence_revision) {
            // The operator has undone an unfinished takeover by hand, which is safe.
            (Phase::Fenced, None) => pd.record.phase = Phase::Serving,
            (Phase::TakenOver | Phase::Returning, None) => bail!(
                "the fence of TiKV's PD has been deleted, so two PDs may give the same ids and \
                 timestamps: stop all its members now, and keep the cluster on its new PD"
            ),
            _ => {}
        }
        Ok(pd)
    }

    fn leader_key(&self) -> String {
        format!("/pd/{}/leader", self.cluster_id)
    }

    /// Returns the time for which no PD has served.
    pub(super) fn pause(&self, context: &Context<'_>) -> Pause {
        Pause {
            began_at: self.record.fenced_at,
            now: context.unix_seconds(),
        }
    }

    /// Returns the client URLs of all members.
    pub(super) fn member_urls(&self) -> anyhow::Result<Vec<String>> {
        let members = get_members(&self.etcd)?.members.into_iter();

        Ok(members.flat_map(|member| member.client_urls).collect())
    }

    pub(super) fn dump(&self) -> anyhow::Result<Dump> {
        let (keys, revision) = self.etcd.scan("", None)?;

        Ok(Dump::new(self.cluster_id, revision, keys))
    }

    /// Writes unless another command has changed the record or the fence. Returns the revision.
    fn write(&self, writes: Vec<RequestOp>) -> anyhow::Result<i64> {
        let mut conditions = vec![etcd::written_at(&record_key(), self.record_revision)];

        if let Some(revision) = self.fence_revision {
            conditions.push(etcd::written_at(&self.leader_key(), revision));
        }

        let revision = self.etcd.write(conditions, writes)?;
        revision.context("another take-over or hand-back has run at the same time")
    }

    fn put_record(&self) -> anyhow::Result<RequestOp> {
        Ok(etcd::put(record_key(), serde_json::to_vec(&self.record)?))
    }

    /// Stores the record. From then on, the late writes of earlier commands fail.
    pub(super) fn save_record(&mut self) -> anyhow::Result<()> {
        self.record_revision = self.write(vec![self.put_record()?])?;
        Ok(())
    }

    /// Keeps all members from becoming the leader. The present one goes on until its lease ends.
    pub(super) fn fence(&mut self, unix_seconds: i64) -> anyhow::Result<()> {
        // A leader whose key was deleted by hand goes on serving, and its lease is unknown.
        let leader = self.etcd.get(&self.leader_key())?.context(
            "nothing was changed, because TiKV's PD has no leader key: restart its leader",
        )?;

        self.record = Record {
            phase: Phase::Fenced,
            fenced_at: unix_seconds,
            lease_id: leader.lease,
            lease_seconds: self.etcd.lease_seconds(leader.lease)?,
            ..Record::default()
        };

        // The record must have the lease of the very leader that the fence replaces.
        let conditions = vec![
            etcd::written_at(&record_key(), self.record_revision),
            etcd::written_at(&self.leader_key(), leader.mod_revision),
        ];
        let writes = vec![
            etcd::put(self.leader_key(), fence_value()),
            self.put_record()?,
        ];

        let revision = self.etcd.write(conditions, writes)?;
        self.record_revision =
            revision.context("TiKV's PD has changed its leader: run take-over again")?;
        self.fence_revision = revision;
        Ok(())
    }

    /// Ends the lease of the last leader, which serves from memory until it has noticed that.
    pub(super) async fn depose_leader(&self, context: &Context<'_>) -> anyhow::Result<()> {
        print_notice("waiting until the lease of its leader has ended");
        self.etcd.revoke(self.record.lease_id)?;

        let lease = Duration::from_secs(self.record.lease_seconds);
        context.runtime.timer.sleep(lease + LEASE_MARGIN).await;

        for url in self.member_urls()? {
            let mut member = context.tikv.clone();
            member.pd = vec![url.clone()];
            member.timeout.0 = MEMBER_TIMEOUT;

            // The wait above has covered a member that does not respond.
            let response = Etcd::connect(&member).and_then(|etcd| get_members(&etcd));
            let leads = |known: GetMembersResponse| known.get_leader().client_urls.contains(&url);
            ensure!(
                !response.is_ok_and(leads),
                "the member at {url} still leads despite the fence: restart it"
            );
        }
        Ok(())
    }

    /// Lets the members elect a leader.
    pub(super) fn lift_fence(&mut self) -> anyhow::Result<()> {
        ensure!(self.fence_revision.is_some(), "TiKV's PD has no fence");
        self.record.phase = Phase::Serving;

        let writes = vec![etcd::delete(self.leader_key()), self.put_record()?];
        self.record_revision = self.write(writes)?;
        self.fence_revision = None;
        Ok(())
    }

    /// Sets keys, or deletes those without a value, in as many requests as etcd needs.
    pub(super) fn apply(&self, writes: Writes) -> anyhow::Result<()> {
        let mut request = Vec::new();
        let mut request_bytes = 0;

        for (key, value) in writes {
            let bytes = key.len() + value.as_ref().map_or(0, Vec::len);

            let is_full = request.len() == WRITES_PER_REQUEST_MAX
                || request_bytes + bytes > REQUEST_BYTES_MAX;
            if is_full {
                self.write(std::mem::take(&mut request))?;
                request_bytes = 0;
            }

            request_bytes += bytes;
            request.push(match value {
                Some(value) => etcd::put(key, value),
                None => etcd::delete(key),
            });
        }
        self.write(request).map(drop)
    }

    pub(super) fn save_baseline(&self, baseline: &Baseline) -> anyhow::Result<()> {
        self.delete_baseline()?;

        let json = serde_json::to_vec(baseline)?;
        let parts = json.chunks(REQUEST_BYTES_MAX).enumerate();
        let writes = parts.map(|(index, part)| {
            let key = format!("{}{index:06}", baseline_prefix());
            (key.into_bytes(), Some(part.to_vec()))
        });
        self.apply(writes.collect())
    }

    /// Returns `None` after a finished move, and if a command was killed while it saved one.
    pub(super) fn baseline(&self) -> anyhow::Result<Option<Baseline>> {
        let (parts, _) = self.etcd.scan(&baseline_prefix(), None)?;
        let json = Vec::from_iter(parts.into_iter().flat_map(|part| part.value));

        Ok(serde_json::from_slice(&json).ok())
    }

    pub(super) fn delete_baseline(&self) -> anyhow::Result<()> {
        let deletion = etcd::delete_prefix(&baseline_prefix());

        self.write(vec![deletion]).map(drop)
    }
}

fn get_members(etcd: &Etcd) -> anyhow::Result<GetMembersResponse> {
    let request = GetMembersRequest::default();

    etcd.call(|channel, options| PdClient::new(channel).get_members_opt(&request, options))
        .context("failed to list the members of TiKV's PD")
}

fn fence_value() -> Vec<u8> {
    let mut placeholder = Member::default();
    placeholder.set_name(FENCE_NAME.to_owned());
    // The ids of members are hashes.
    placeholder.set_member_id(1);
    placeholder.mut_client_urls().push(FENCE_URL.to_owned());

    placeholder
        .write_to_bytes()
        .expect("it has no required field")
}
