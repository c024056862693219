//! `ImportSST.Apply`, as `br restore point` calls it, with the pieces of a real log.

use std::fs;

use grpcio::RpcStatusCode;
use kvproto::brpb::{FileType, Metadata};
use kvproto::import_sstpb::{ApplyRequest, ImportSstClient};
use kvproto::kvrpcpb::FlushRequest;
use kvproto::pdpb::UpdateGCSafePointRequest;
use protobuf::Message as _;
use test_cluster::{TikvServer, until};
use test_tools::requests::put;

use super::{Source, is_collected, pairs_at, run};
use crate::bulk::store::files_below;
use crate::change_feed::protocol::{Store, commit_lock, mvcc_info};
use crate::change_feed::{connect, request_header};
use crate::servers::start_one_region;
use crate::wire::{Wire, channel, pd_client};

/// Records a put, a deletion and a long value, each in a flush of its own. Returns a request for
/// each piece, the newest first.
async fn record(source: &Source) -> Vec<ApplyRequest> {
    source.run("log start DEST");

    let long = "l".repeat(1000);
    for pair in [("deleted", "v"), ("deleted", ""), ("kept", long.as_str())] {
        source.commit_logged(&[pair]).await;
    }
    stop_and_list_pieces(source)
}

fn stop_and_list_pieces(source: &Source) -> Vec<ApplyRequest> {
    source.run("log stop");

    let mut requests = Vec::new();
    for path in files_below(&source.directory().join("v1/backupmeta")) {
        let metadata = Metadata::parse_from_bytes(&fs::read(path).unwrap()).unwrap();

        for group in metadata.get_file_groups() {
            for piece in group.get_data_files_info() {
                let mut request = ApplyRequest::default();
                request
                    .mut_storage_backend()
                    .mut_local()
                    .set_path(source.destination.clone());

                let meta = request.mut_meta();
                meta.set_name(group.path.clone());
                meta.set_range_offset(piece.range_offset);
                meta.set_range_length(piece.range_length);
                meta.set_length(piece.length);
                meta.set_sha256(piece.sha256.clone());
                meta.set_compression_type(piece.compression_type);
                meta.set_cf(piece.cf.clone());
                meta.set_is_delete(piece.get_field_type() == FileType::Delete);
                meta.set_restore_ts(piece.max_ts);
                requests.push(request);
            }
        }
    }

    requests.sort_by_key(|request| std::cmp::Reverse(request.get_meta().restore_ts));
    requests
}

async fn apply(target: &TikvServer, mut request: ApplyRequest) -> grpcio::Result<()> {
    request.set_context(Wire::connect(target).await.ctx());

    let importer = ImportSstClient::new(channel(&target.client_address().to_string()));
    let response = importer.apply_async(&request)?.await?;
    assert!(!response.has_error(), "{response:?}");
    Ok(())
}

async fn advance_gc(target: &TikvServer, safe_point: u64) {
    let pd = pd_client(target);

    let mut request = UpdateGCSafePointRequest::default();
    request.set_header(request_header(&pd));
    request.set_safe_point(safe_point);
    assert_eq!(
        pd.update_gc_safe_point(&request).unwrap().new_safe_point,
        safe_point
    );
}

#[tokio::test]
async fn pieces_apply_in_any_order_and_twice_while_gc_is_switched_off() {
    let source = Source::start("").await;
    let requests = record(&source).await;

    let config = "[gc]\npoll-interval = '100ms'\nenable-compaction-filter = false";
    let Store {
        server: target,
        client,
        wire,
    } = Store::start(config).await;

    let set_ratio = |ratio: &str| {
        run(&target, &format!("config set gc.ratio-threshold={ratio}")).unwrap();
    };
    let records_of_deleted = async || mvcc_info(&wire, "deleted").await.writes.len();

    // All entries are below the safe point. GC would remove the deletion before the put arrives.
    set_ratio("-1");
    for request in requests.iter().chain(&requests) {
        apply(&target, request.clone()).await.unwrap();

        let safe_point = client.timestamp().await.unwrap();
        advance_gc(&target, safe_point.into_inner()).await;
        let is_known = async || is_collected(&client, safe_point.prev()).await;
        until("the store knows the safe point", is_known).await;
    }
    assert_eq!(records_of_deleted().await, 2);

    set_ratio("1.1");
    let has_gc_run = async || {
        advance_gc(&target, client.timestamp().await.unwrap().into_inner()).await;
        records_of_deleted().await == 0
    };
    until("GC runs again", has_gc_run).await;

    let restored = pairs_at(&client, client.timestamp().await.unwrap()).await;
    assert_eq!(restored, pairs_at(&source.client, source.now().await).await);
}

#[tokio::test]
async fn piece_that_differs_from_its_description_is_an_error() {
    let source = Source::start("").await;
    let request = record(&source).await.pop().unwrap();
    let mut target = start_one_region("").await;

    let changes: [fn(&mut ApplyRequest); 7] = [
        |request| request.mut_meta().range_length -= 1,
        |request| request.mut_meta().range_offset = u64::MAX,
        |request| request.mut_meta().length = u64::MAX,
        |request| request.mut_meta().sha256[0] ^= 1,
        |request| request.mut_meta().name += ".missing",
        |request| request.mut_meta().cf = "lock".to_owned(),
        |request| {
            request
                .mut_rewrite_rule()
                .set_old_key_prefix(b"other".to_vec())
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut request = request.clone();
        change(&mut request);

        let result = apply(&target, request).await;
        let is_rejected = matches!(&result, Err(grpcio::Error::RpcFailure(status)) if status.code() == RpcStatusCode::INVALID_ARGUMENT);
        assert!(is_rejected, "change {index}: {result:?}");
    }

    let client = connect(&target).await;
    assert!(
        pairs_at(&client, client.timestamp().await.unwrap())
            .await
            .is_empty()
    );
    target.check_healthy().unwrap();
}

#[tokio::test]
async fn value_that_a_pipelined_transaction_has_rewritten_survives_the_deletes() {
    let source = Source::logging().await;

    let start_ts = source.ts().await;
    let long = "l".repeat(1000);
    for (generation, value) in (1..).zip([&long, "short", &long]) {
        let mut request = FlushRequest::default();
        request.mut_mutations().push(put("k", value));
        request.set_primary_key(b"k".to_vec());
        request.set_start_ts(start_ts);
        request.set_min_commit_ts(start_ts + 1);
        request.set_generation(generation);
        request.set_lock_ttl(600_000);
        assert_eq!(source.wire.call(request).await.get_errors(), []);
    }
    commit_lock(&source.wire, "k", start_ts, source.ts().await).await;

    // BR applies the deletes last.
    let mut requests = stop_and_list_pieces(&source);
    requests.sort_by_key(|request| request.get_meta().is_delete);

    let target = start_one_region("").await;
    for request in requests {
        apply(&target, request).await.unwrap();
    }
    assert_eq!(run(&target, "txn get k").unwrap().trim(), long);
}
