//! Jobs that make a cluster keep track of many things: regions, rules, leases or connections.

use std::time::Duration;

use anyhow::ensure;
use kvproto::etcdserverpb::{LeaseClient, LeaseGrantRequest, LeaseRevokeRequest};
use serde_json::json;
use test_cluster::careless::{KeyKind, Region};
use test_cluster::{EventStream, pd_api, request};

use super::{PREFIX, for_each_number, key};
use crate::growth::site::Site;

const KEYS_PER_SPLIT: usize = 100;
const LEASE_TTL_SECONDS: i64 = 3_600;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// What the memcomparable encoding appends to a key of exactly 8 bytes, in hexadecimal.
const ENCODED_KEY_END: &str = "ff0000000000000000f7";

pub(super) async fn split_regions(site: &Site, count: usize) -> anyhow::Result<()> {
    let target = &site.target;
    let keys = Vec::from_iter((0..count).map(|number| key(number).into_bytes()));

    for batch in keys.chunks(KEYS_PER_SPLIT) {
        let region = Region::of(target, KeyKind::Txn, &batch[0]);
        region.split_at(batch.to_vec()).await?;
    }

    // Only its cost matters: it fails with a verdict if new regions have not reported yet.
    let _ = target.ctl(&["status"]).await;
    target.ctl(&["regions"]).await?;

    let server = &site.servers[0];
    test_cluster::get(server.status_address(), "/metrics").await?;

    let count_keys = format!("/v1/kv?prefix={PREFIX}&count=true");
    target.http("GET", &count_keys, &[], b"").await?;

    let watch = format!("/v1/watch?prefix={PREFIX}");
    let mut events = EventStream::open(server.api_address(), &watch, None).await?;
    ensure!(events.next_event().await?.is_some(), "the watch has ended");
    Ok(())
}

pub(super) async fn create_keyspaces(site: &Site, count: usize) -> anyhow::Result<()> {
    let pd = site.target.pd;
    let path = "/pd/api/v2/keyspaces";

    for number in 0..count {
        let definition = json!({"name": format!("keyspace{number}")}).to_string();

        let created = request(pd, "POST", path, &[], definition.as_bytes()).await?;
        ensure!(created.status == 200, "{}", created.body);
    }

    let listed = test_cluster::get(pd, path).await?;
    ensure!(listed.status == 200, "{}", listed.body);
    Ok(())
}

pub(super) async fn grant_roles(site: &Site, count: usize) -> anyhow::Result<()> {
    let ca = format!("--ca-path={}", site.path("certs/ca.pem"));
    let certificate = format!("--cert-path={}", site.path("certs/node.pem"));
    let private_key = format!("--key-path={}", site.path("certs/node-key.pem"));

    for number in 0..count {
        let name = format!("tenant{number}");
        let prefix = key(number);

        let mut arguments = vec![ca.as_str(), &certificate, &private_key];
        arguments.extend(["access", "grant", &name, "write", "--prefix", &prefix]);
        site.target.ctl(&arguments).await?;
    }
    Ok(())
}

pub(super) async fn add_rules(site: &Site, count: usize) -> anyhow::Result<()> {
    let pd = site.target.pd;
    let boundary = |number: usize| hex::encode(format!("{number:08}")) + ENCODED_KEY_END;

    for number in 0..count {
        let rule = json!({
            "group_id": "pd",
            "id": format!("rule{number}"),
            "role": "learner",
            "count": 1,
            "start_key": boundary(number),
            "end_key": boundary(number + 1),
        });
        pd_api::post(pd, "config/rule", &rule).await?;
    }

    pd_api::get(pd, "config/rules").await?;
    Ok(())
}

pub(super) async fn grant_leases(site: &Site, count: usize) -> anyhow::Result<()> {
    let leases = LeaseClient::new(site.target.connect_to_pd());

    // With the id 0, PD would choose one.
    let lease_id = |number: usize| number as i64 + 1;

    for_each_number(count, async |number| {
        let mut grant = LeaseGrantRequest::default();
        grant.set_ID(lease_id(number));
        grant.set_TTL(LEASE_TTL_SECONDS);

        leases.lease_grant_async(&grant)?.await?;
        Ok(())
    })
    .await?;

    for_each_number(count, async |number| {
        let mut revocation = LeaseRevokeRequest::default();
        revocation.set_ID(lease_id(number));

        leases.lease_revoke_async(&revocation)?.await?;
        Ok(())
    })
    .await
}

pub(super) async fn open_connections(site: &Site, count: usize) -> anyhow::Result<()> {
    let address = site.servers[0].client_address().to_string();
    let channels = Vec::from_iter((0..count).map(|_| site.target.connect(&address)));

    for_each_number(count, async |number| {
        let is_connected = channels[number].wait_for_connected(CONNECT_TIMEOUT).await;
        ensure!(is_connected, "connection {number} has failed");
        Ok(())
    })
    .await
}
