//! What a backup holds: changes that leave no version, both kinds of keys, and old versions.

use futures::SinkExt as _;
use grpcio::WriteFlags;
use kvproto::import_sstpb::{ImportSstClient, MultiIngestRequest, Pair, SSTMeta, WriteRequest};
use kvproto::kvrpcpb::{Context, DeleteRangeRequest};
use kvproto::pdpb::{GetRegionRequest, GetStoreRequest};
use kvproto::tikvpb::TikvClient;
use serde_json::json;

use super::backup::{
    Pairs, V1_TTL, assert_fails, cluster, directory, make_leader, pairs, raw_client, read,
    read_raw, split, write,
};
use super::site::Site;
use crate::wire::{channel, pd_client_at};

/// Every key here has seven bytes, and so one group in its encoding.
fn encoded(key: &str) -> Vec<u8> {
    [key.as_bytes(), b"\0\xfe"].concat()
}

/// Returns the store's address and the request context for the region of a transactional key.
pub(super) fn route(site: &Site, key: &str) -> (String, Context) {
    let pd = pd_client_at(&site.machines[0].pd);
    let header = pd.get_members(&Default::default()).unwrap().take_header();

    let mut request = GetRegionRequest::default();
    request.mut_header().set_cluster_id(header.get_cluster_id());
    request.set_region_key(encoded(key));
    let mut found = pd.get_region(&request).unwrap();

    let mut context = Context::default();
    context.set_region_id(found.get_region().get_id());
    context.set_region_epoch(found.mut_region().take_region_epoch());
    context.set_peer(found.take_leader());

    let mut request = GetStoreRequest::default();
    request.mut_header().set_cluster_id(header.get_cluster_id());
    request.set_store_id(context.get_peer().get_store_id());
    let address = pd.get_store(&request).unwrap().take_store().take_address();
    (address, context)
}

/// Ingests pairs of one region at `commit_ts`, as an import does that began at that timestamp.
fn ingest(site: &Site, commit_ts: u64, pairs: &Pairs) {
    let first_key = pairs.keys().next().unwrap();
    let (address, context) = route(site, first_key);
    let importer = ImportSstClient::new(channel(&address));

    let mut meta = SSTMeta::default();
    meta.set_uuid(u128::from(commit_ts).to_be_bytes().to_vec());
    meta.mut_range().set_start(encoded(first_key));
    meta.mut_range().set_end(encoded(first_key));
    meta.set_region_id(context.get_region_id());
    meta.set_region_epoch(context.get_region_epoch().clone());

    let [mut header, mut batch] = <[WriteRequest; 2]>::default();
    header.set_meta(meta);
    batch.mut_batch().set_commit_ts(commit_ts);
    for (key, value) in pairs {
        let mut pair = Pair::default();
        pair.set_key(key.as_bytes().to_vec());
        pair.set_value(value.as_bytes().to_vec());
        batch.mut_batch().mut_pairs().push(pair);
    }

    let (mut sink, response) = importer.write().unwrap();
    let staged = site.runtime.block_on(async {
        for message in [header, batch] {
            sink.send((message, WriteFlags::default())).await?;
        }
        sink.close().await?;
        response.await
    });

    let mut request = MultiIngestRequest::default();
    request.set_context(context);
    request.set_ssts(staged.unwrap().metas);
    site.until("the files are ingested", || {
        let error = importer.multi_ingest(&request).unwrap().error.into_option();
        assert!(
            error.iter().all(|error| error.has_server_is_busy()),
            "{error:?}"
        );
        error.is_none()
    });
}

fn delete_range(site: &Site, start: &str, end: &str) {
    let (address, context) = route(site, start);

    let mut request = DeleteRangeRequest::default();
    request.set_context(context);
    request.set_start_key(start.into());
    request.set_end_key(end.into());

    let response = TikvClient::new(channel(&address)).kv_delete_range(&request);
    assert_eq!(response.unwrap(), Default::default());
}

fn same_value(keys: &[&str], value: &str) -> Pairs {
    let pair = |key: &&str| ((*key).to_owned(), value.to_owned());
    keys.iter().map(pair).collect()
}

#[test]
fn chain_has_ingests_and_range_deletions_that_left_no_newer_version() {
    let source = cluster(1, "");
    let (_dir, dir) = directory();

    let flags = ["key0590", "key0591"];
    write(&source, &pairs(600, 1));
    write(&source, &same_value(&flags, "0"));
    for key in ["key0100", "key0200", "key0300", "key0400", "key0500"] {
        split(&source, key);
    }
    let import_ts = source.timestamp();
    source.run(&format!("backup {dir}/0 --keep-barrier 1h"));

    delete_range(&source, "key0110", "key0150");
    source.run("unsafe-destroy-range key0310 key0350 --yes");
    source.run("txn put key0001 changed");
    source.run(&format!("backup {dir}/1 --since {dir}/0 --keep-barrier 1h"));

    // The XOR of the CRCs of these two pairs is the same before and after.
    ingest(&source, import_ts, &same_value(&flags, "1"));
    source.run("txn delete key0120");
    source.run("txn put key0130 again");
    source.run(&format!("backup {dir}/2 --since {dir}/1"));

    let target = cluster(1, "");
    let output = target.run(&format!("restore {dir}/0 {dir}/1 {dir}/2"));
    assert_eq!(read(&target), read(&source));
    assert!(output.contains("the checksum matches"), "{output}");

    // Only the regions with such changes were copied whole.
    let described = |number: usize| source.json(&format!("backup verify {dir}/{number}"));
    assert_eq!(described(1)["ranges-copied-whole"], 2);
    assert!(described(1)["totals"]["pairs"].as_u64() <= Some(121));
    assert_eq!(described(2)["ranges-copied-whole"], 1);
}

#[test]
fn chain_lacks_the_write_that_a_recovery_has_lost() {
    let (_dir, dir) = directory();

    let mut source = Site::new(1, 3);
    source.start(0, "");
    for number in 1..=3 {
        source.start(number, &format!("--pd-endpoints {}", source.machines[0].pd));
        source.until_serving(number);
    }
    source.until_healthy();

    let kept = pairs(30, 1);
    write(&source, &kept);

    // The store that will remain has all of `kept`, because it has led, and misses the next write.
    make_leader(&source, 3);
    make_leader(&source, 1);
    source.run(&format!("log start {dir}/log"));
    source.kill(3);
    source.run("txn put lost 1");
    source.run(&format!("log start {dir}/log"));
    let position = source.run("timestamp");
    let position = position.split(' ').next().unwrap();
    source.run(&format!("backup {dir}/0 --keep-barrier 1h"));

    source.wipe(1);
    source.wipe(2);
    source.restart(3);
    source.until("the recovery succeeds", || {
        source.ctl("recover --yes").0 == 0
    });
    assert_eq!(read(&source), kept);
    source.run(&format!("backup {dir}/1 --since {dir}/0"));

    let target = cluster(1, "");
    let output = target.run(&format!("restore {dir}/0 {dir}/1"));
    assert_eq!(read(&target), kept);
    assert!(output.contains("the checksum matches"), "{output}");

    // A watch and the log have seen the lost write too.
    let (code, output) = source.ctl(&format!("watch --after {position} --until now"));
    assert_eq!(code, 4, "{output}");

    source.run("log stop");
    let of_log = cluster(1, "");
    of_log.run(&format!("restore {dir}/log --to-time latest"));
    assert_eq!(read(&of_log), kept);
}

#[test]
fn one_backup_has_transactional_and_raw_keys_of_api_v1() {
    let source = cluster(1, "");
    let (_dir, dir) = directory();

    let transactional = pairs(300, 1);
    write(&source, &transactional);
    source.run("raw put raw1 1");
    source.run("raw put raw2 2");
    source.run(&format!("backup {dir}/0 --keep-barrier 1h"));

    source.run("raw delete raw1");
    source.run("raw put raw3 3");
    source.run(&format!("backup {dir}/1 --since {dir}/0"));

    let target = cluster(1, "");
    let output = target.run(&format!("restore {dir}/0 {dir}/1"));
    assert!(output.contains("the checksum matches"), "{output}");
    assert_eq!(read(&target), transactional);
    assert_eq!(
        target.run("raw scan raw rax"),
        source.run("raw scan raw rax")
    );

    let full = source.json(&format!("backup verify {dir}/0"));
    assert_eq!(full["kinds"]["raw"]["pairs"], 2);
    let output = source.run(&format!("backup {dir}/txn --txn"));
    assert!(output.contains("left out: any raw keys"), "{output}");
}

#[test]
fn keys_of_one_kind_do_not_disturb_a_restore_of_the_other() {
    let source = cluster(1, "");
    let (_dir, dir) = directory();

    // Under API V1, the long values lie among the raw keys.
    let transactional = pairs(30, 1);
    write(&source, &transactional);
    source.run(&format!("backup {dir}/txn"));
    source.run("raw put raw1 1");
    let raw = source.json(&format!("backup {dir}/raw --raw"));
    assert_eq!(raw["totals"]["pairs"], 1);

    let target = cluster(1, "");
    target.run("raw put raw2 2");
    target.run(&format!("restore {dir}/txn"));
    assert_fails(&target, &format!("restore {dir}/raw"), "is not empty");

    target.run("raw delete raw2");
    let output = target.run(&format!("restore {dir}/raw"));
    assert!(output.contains("the checksum matches"), "{output}");
    assert_eq!(read(&target), transactional);
}

#[test]
fn kind_without_keys_counts_as_backed_up() {
    let site = cluster(1, "");
    let (_dir, dir) = directory();
    site.run("txn put a 1");

    site.run(&format!("backup {dir}/all"));

    let is_published = |line: &str| {
        let name = "pd_backup_last_success_timestamp_seconds{type=\"raw\"} ";
        line.strip_prefix(name)
            .is_some_and(|seconds| seconds != "0")
    };
    site.until("the raw keys have a time", || {
        site.ctl("status");
        let (_, metrics) = site.http(&site.machines[0].status, "GET /metrics", "");
        metrics.lines().any(is_published)
    });
}

#[test]
fn raw_cluster_needs_no_flag_and_what_is_left_out_is_named() {
    let source = cluster(1, "");
    let (_dir, dir) = directory();
    let expected = pairs(100, 1);
    let client = raw_client(&source, "");
    source
        .runtime
        .block_on(client.batch_put(expected.clone()))
        .unwrap();

    let region_id = source.region_id("key0050");
    source.run(&format!(
        "split-region {region_id} key0050 --raw --wait 60s"
    ));
    source.run(&format!("backup {dir}/all"));

    let target = cluster(1, "");
    target.run(&format!("restore {dir}/all"));
    assert_eq!(read_raw(&target, ""), expected);

    let other_cf = client.with_cf(tikv_client::ColumnFamily::Write);
    source
        .runtime
        .block_on(other_cf.put("other".to_owned(), "1"))
        .unwrap();
    assert_fails(&source, &format!("backup {dir}/more"), "no backup can hold");
    let output = source.run(&format!("backup {dir}/more --raw"));
    assert!(
        output.contains("the raw keys in the column family write"),
        "{output}"
    );
}

#[test]
fn empty_or_narrow_backup_is_not_one_of_the_cluster() {
    let site = cluster(1, V1_TTL);
    let (_dir, dir) = directory();
    site.run("raw put user/1 a");

    assert_fails(
        &site,
        &format!("backup {dir}/typo --raw --prefix usr/"),
        "--allow-empty",
    );
    assert_fails(
        &site,
        &format!("backup verify {dir}/typo"),
        "no complete backup",
    );
    site.run(&format!("backup {dir}/typo --prefix usr/ --allow-empty"));
    site.run(&format!("backup {dir}/users --prefix user/"));

    let scoped = "pd_backup_scope_last_success_timestamp_seconds{";
    let mut metrics = String::new();
    site.until("each range has a metric", || {
        site.ctl("status");
        metrics = site.http(&site.machines[0].status, "GET /metrics", "").1;
        metrics.matches(scoped).count() == 2
    });
    assert!(metrics.contains("pd_backup_last_success_timestamp_seconds{type=\"raw\"} 0\n"));
}

#[test]
fn kept_barrier_outlasts_the_incremental_backups_that_use_it() {
    let site = cluster(1, "");
    let (_dir, dir) = directory();
    site.run("txn put a 1");

    let sunday = site.json(&format!("backup {dir}/sunday --keep-barrier 168h"))["end-ts"].clone();
    site.run(&format!("backup {dir}/monday --since {dir}/sunday"));

    let listing = site.api("GET /gc/safepoint", &json!({}));
    let mut barriers = listing["service_gc_safe_points"].as_array().unwrap().iter();
    let id = format!("tikv-ctl-since-{sunday}");
    assert!(
        barriers.any(|barrier| barrier["service_id"] == id),
        "{listing}"
    );
}
