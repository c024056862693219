//! What a backup holds: changes that leave no version, both kinds of keys, and old versions.

use kvproto::brpb::BackupMeta;
use kvproto::import_sstpb::ImportSstClient;
use kvproto::kvrpcpb::Context;
use kvproto::pdpb::{GetRegionRequest, GetStoreRequest};
use kvproto::tikvpb::TikvClient;
use protobuf::Message as _;

use super::backup::{
    Pairs, V1_TTL, cluster, directory, make_leader, pairs, raw_client, read, read_raw, split,
    write, write_raw,
};
use super::site::Site;
use crate::bulk::store::{ingest_request, pair, send_all, sst_meta, write_messages};
use crate::change_feed::protocol::range_deletion;
use crate::change_feed::request_header;
use crate::router::encode;
use crate::wire::{channel, pd_client_at};

/// Returns the store's address and the request context for the region of a transactional key.
pub(super) fn route(site: &Site, key: &str) -> (String, Context) {
    let pd = pd_client_at(&site.machines[0].pd);
    let header = request_header(&pd);

    let mut request = GetRegionRequest::default();
    request.set_header(header.clone());
    request.set_region_key(encode(key.as_bytes()));
    let mut found = pd.get_region(&request).unwrap();

    let mut context = Context::default();
    context.set_region_id(found.get_region().get_id());
    context.set_region_epoch(found.mut_region().take_region_epoch());
    context.set_peer(found.take_leader());

    let mut request = GetStoreRequest::default();
    request.set_header(header.clone());
    request.set_store_id(context.get_peer().get_store_id());
    let address = pd.get_store(&request).unwrap().take_store().take_address();
    (address, context)
}

/// Ingests pairs of one region at `commit_ts`, as an import does that began at that timestamp.
fn ingest(site: &Site, commit_ts: u64, pairs: &Pairs) {
    let first_key = pairs.keys().next().unwrap();
    let (address, context) = route(site, first_key);
    let importer = ImportSstClient::new(channel(&address));

    let mut meta = sst_meta(commit_ts.into(), &context);
    meta.mut_range().set_start(encode(first_key.as_bytes()));
    meta.mut_range().set_end(encode(first_key.as_bytes()));

    let pairs = Vec::from_iter(pairs.iter().map(|(key, value)| pair(key, value)));
    let messages = write_messages(meta, commit_ts, pairs);
    let staging = send_all(importer.write().unwrap(), messages);
    let staged = site.runtime.block_on(staging);

    let request = ingest_request(context, &staged.unwrap().metas);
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

    let mut request = range_deletion(start, end);
    request.set_context(context);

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
    target.restore(&format!("{dir}/0 {dir}/1 {dir}/2"));
    assert_eq!(read(&target), read(&source));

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
        source.start_serving(number, &format!("--pd-endpoints {}", source.machines[0].pd));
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
    target.restore(&format!("{dir}/0 {dir}/1"));
    assert_eq!(read(&target), kept);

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
    target.restore(&format!("{dir}/0 {dir}/1"));
    assert_eq!(read(&target), transactional);
    assert_eq!(
        target.run("raw scan raw rax"),
        source.run("raw scan raw rax")
    );

    let full = source.json(&format!("backup verify {dir}/0"));
    assert_eq!(full["kinds"]["raw"]["pairs"], 2);
    source.prints(&format!("backup {dir}/txn --txn"), "left out: any raw keys");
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
    target.fails(&format!("restore {dir}/raw"), "is not empty");

    target.run("raw delete raw2");
    target.restore(&format!("{dir}/raw"));
    assert_eq!(read(&target), transactional);
}

#[test]
fn kind_without_keys_counts_as_backed_up() {
    let site = cluster(1, "");
    let (_dir, dir) = directory();
    site.run("txn put a 1");

    site.run(&format!("backup {dir}/all"));

    let series = r#"pd_backup_last_success_timestamp_seconds{type="raw"}"#;
    site.until("the raw keys have a time", || {
        site.ctl("status");
        site.metric(0, series).is_some_and(|seconds| seconds != 0)
    });
}

#[test]
fn raw_cluster_needs_no_flag_and_what_is_left_out_is_named() {
    let source = cluster(1, "");
    let (_dir, dir) = directory();
    let expected = pairs(100, 1);
    write_raw(&source, "", &expected);

    let region_id = source.region_id("key0050");
    source.run(&format!(
        "split-region {region_id} key0050 --raw --wait 60s"
    ));
    source.run(&format!("backup {dir}/all"));

    let target = cluster(1, "");
    target.run(&format!("restore {dir}/all"));
    assert_eq!(read_raw(&target, ""), expected);

    let other_cf = raw_client(&source, "").with_cf(tikv_client::ColumnFamily::Write);
    source
        .runtime
        .block_on(other_cf.put("other".to_owned(), "1"))
        .unwrap();
    source.fails(&format!("backup {dir}/more"), "no backup can hold");
    source.prints(
        &format!("backup {dir}/more --raw"),
        "the raw keys in the column family write",
    );

    // Beside a transactional key, only the store meets the raw one.
    source.run("txn put a 1");
    source.fails(&format!("backup {dir}/both"), "no backup can hold");
    source.run(&format!("backup {dir}/txn --txn"));
}

#[test]
fn empty_or_narrow_backup_is_not_one_of_the_cluster() {
    let site = cluster(1, V1_TTL);
    let (_dir, dir) = directory();
    site.run("raw put user/1 a");

    site.fails(
        &format!("backup {dir}/typo --raw --prefix usr/"),
        "--allow-empty",
    );
    site.fails(&format!("backup verify {dir}/typo"), "no complete backup");
    site.run(&format!("backup {dir}/typo --prefix usr/ --allow-empty"));
    site.run(&format!("backup {dir}/users --prefix user/"));

    let scoped = "pd_backup_scope_last_success_timestamp_seconds{";
    let mut metrics = String::new();
    site.until("each range has a metric", || {
        site.ctl("status");
        metrics = site.metrics(0);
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

    let listing = site.get("/gc/safepoint");
    let mut barriers = listing["service_gc_safe_points"].as_array().unwrap().iter();
    let id = format!("tikv-ctl-since-{sunday}");
    assert!(
        barriers.any(|barrier| barrier["service_id"] == id),
        "{listing}"
    );
}

#[test]
fn br_rejects_an_incremental_backup_that_lacks_the_deletions_of_a_range() {
    let source = cluster(1, "");
    let (_dir, dir) = directory();
    let meta_of = |name: &str| {
        let bytes = std::fs::read(format!("{dir}/{name}/backupmeta")).unwrap();
        BackupMeta::parse_from_bytes(&bytes).unwrap()
    };

    write(&source, &pairs(30, 1));
    source.run(&format!("backup {dir}/full --keep-barrier 1h"));

    source.run("txn delete key0001");
    source.run(&format!("backup {dir}/changes --since {dir}/full"));
    assert!(!meta_of("changes").get_is_raw_kv());

    source.run("unsafe-destroy-range key0010 key0020 --yes");
    source.run(&format!("backup {dir}/range --since {dir}/changes"));

    // `br restore txn` rejects a raw backup, and `br restore raw` one without a range.
    let meta = meta_of("range");
    assert!(meta.get_is_raw_kv() && meta.get_raw_ranges().is_empty());

    let target = cluster(1, "");
    target.run(&format!("restore {dir}/full {dir}/changes {dir}/range"));
    assert_eq!(read(&target), read(&source));
}
