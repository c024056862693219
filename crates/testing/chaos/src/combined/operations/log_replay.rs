//! Replays a piece of a log into a span, as `br restore point` does.

use std::fs;

use engine_traits::Cf;
use kvproto::brpb::{CipherInfo, CompressionType};
use kvproto::import_sstpb::{ApplyRequest, ImportSstClient};
use log_format::{PieceBuilder, PieceKind};
use rand::RngExt as _;
use rand::rngs::StdRng;
use txn_types::{Write, WriteType};

use super::Operation;
use super::ingest::{self, Import};
use crate::combined::client::Client;
use crate::combined::history::{Content, Order, Outcome};
use crate::combined::layout::{Span, memcomparable};
use crate::combined::pd::Route;
use crate::combined::rpc::{Failure, write_option};
use crate::combined::world::World;

/// A longer value needs a request of its own, and a range deletion could come between the two.
const SHORT_VALUE_BYTES_MAX: usize = 255;

pub(super) async fn run(world: &World, span: Span, rng: &mut StdRng) {
    let client = &world.client;
    let snapshot = world.snapshot().await;
    let ts = client.ingest_timestamp().await;

    let mut piece = PieceBuilder::new(PieceKind::of(Cf::Write, &[], Some(&[])));
    let mut contents = Vec::new();
    for key in span.keys() {
        let value = client
            .layout
            .new_value(rng.random_range(0..=SHORT_VALUE_BYTES_MAX));
        contents.push((key, Content::Put(value)));

        let version = txn_types::Key::from_raw(&client.layout.key(key)).append_ts(ts.into());
        let record = Write::new(WriteType::Put, ts.into(), Some(client.layout.value(value)));
        piece.add(version.as_encoded(), &record.to_bytes());
    }

    let request = match store_piece(world, &piece, ts) {
        Ok(request) => request,
        Err(error) => return world.report_violation(format!("failed to write a piece: {error}")),
    };
    let import = Import {
        operation: Operation::Ingest,
        span,
        order: Order::CommitTs(ts..=ts),
        contents,
    };

    let attempt =
        async |route: &Route, rows: &Span| apply(client, route, rows, request.clone()).await;
    ingest::for_each_region(world, &import, snapshot.requested, attempt).await;
}

/// Writes a piece to a file, and returns the request for all of its entries.
fn store_piece(world: &World, piece: &PieceBuilder, ts: u64) -> anyhow::Result<ApplyRequest> {
    let (bytes, info) = piece.seal(
        CompressionType::ZSTD,
        &CipherInfo::default(),
        Default::default(),
    )?;

    let name = format!("{ts}.log");
    fs::create_dir_all(&world.backup_directory)?;
    fs::write(world.backup_directory.join(&name), &bytes)?;

    let mut request = ApplyRequest::default();
    let storage = request.mut_storage_backend().mut_local();
    storage.set_path(world.backup_directory.display().to_string());

    let meta = request.mut_meta();
    meta.set_name(name);
    meta.set_range_length(bytes.len() as u64);
    meta.set_length(info.length);
    meta.set_sha256(info.sha256);
    meta.set_compression_type(info.compression_type);
    meta.set_cf(info.cf);
    meta.set_restore_ts(ts);
    Ok(request)
}

/// Has the leader of a region replay the entries of `rows`. They are few enough for one write.
async fn apply(client: &Client, route: &Route, rows: &Span, mut request: ApplyRequest) -> Outcome {
    let (start, end) = client.layout.bounds(rows);
    request.mut_meta().set_start_key(memcomparable(&start));
    request.mut_meta().set_end_key(memcomparable(&end));
    request.set_context(client.context(route, &route.leader));

    let attempt = async {
        let leader = ImportSstClient::new(client.channel(route.leader.store_id)?);
        let response = leader.apply_async_opt(&request, write_option())?.await?;

        match response.error.into_option() {
            None => Ok(()),
            Some(mut error) => Err(match error.store_error.take() {
                Some(region_error) => Failure::Region(Box::new(region_error)),
                None => Failure::Other(error.message),
            }),
        }
    };
    match client.track("Apply", attempt.await) {
        Ok(()) => Outcome::Applied,
        Err(failure) => failure.outcome(),
    }
}
