//! The streams: ordered timestamps, region heartbeats and their effects, and timely shutdown of
//! idle streams.

use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt as _, StreamExt as _};
use grpcio::{RpcStatusCode, WriteFlags};
use kvproto::{pdpb, resource_manager};
use runtime::Stepper;
use test_support::streams;

use crate::world::{World, code, heartbeat, region};

fn tso_request(world: &World, count: u32) -> pdpb::TsoRequest {
    request!(world, pdpb::TsoRequest, set_count(count))
}

/// Sends all requests at once and returns the responses as (first, last).
fn timestamps(world: &World, counts: &[u32]) -> Vec<(u64, u64)> {
    block_on(async {
        let (mut sink, mut responses) = world.pd.tso().unwrap();
        sink.enhance_batch(true);
        let requests: Vec<_> = counts
            .iter()
            .map(|count| tso_request(world, *count))
            .collect();
        let send = async {
            let mut items = futures::stream::iter(
                requests
                    .into_iter()
                    .map(|request| Ok((request, WriteFlags::default()))),
            );
            // If the server has ended the call, its responses give the reason.
            match sink.send_all(&mut items).await {
                Ok(()) | Err(grpcio::Error::RpcFinished(_)) => {}
                Err(error) => panic!("{error}"),
            }
            streams::close(&mut sink).await.unwrap();
        };
        let receive = async {
            let mut ranges = Vec::new();
            for count in counts {
                let response = granted!(world, responses.next().await.unwrap());
                assert_eq!(response.get_count(), *count);
                let timestamp = response.get_timestamp();
                let last =
                    (timestamp.get_physical() << 18 | timestamp.get_logical()).cast_unsigned();
                ranges.push((last - u64::from(*count) + 1, last));
            }
            assert!(responses.next().await.is_none());
            ranges
        };
        futures::join!(send, receive).1
    })
}

/// One timestamp.
pub(crate) fn timestamp(world: &World) -> u64 {
    timestamps(world, &[1])[0].1
}

/// Reports a region on a stream of its own, and waits until that is known.
pub(crate) fn report_region(world: &World, heartbeat: pdpb::RegionHeartbeatRequest) {
    block_on(async {
        let (mut sink, mut responses) = world.pd.region_heartbeat().unwrap();
        sink.send((heartbeat, WriteFlags::default())).await.unwrap();
        streams::close(&mut sink).await.unwrap();
        if let Some(rejection) = responses.next().await {
            panic!("{rejection:?}");
        }
    });
}

#[test]
fn timestamps_grow_within_streams_between_them_and_over_restarts() {
    let mut world = World::new();
    let mut highest = 0;
    for round in 0..4 {
        let counts: Vec<u32> = (0..500).map(|n| 1 + (n * 37) % 2000).collect();
        for (first, last) in timestamps(&world, &counts) {
            assert!(first > highest, "{first} after {highest}");
            highest = last;
        }
        if round % 2 == 0 {
            world.restart();
        }
    }
}

#[test]
fn timestamps_follow_the_wall_clock() {
    let world = World::new();
    let (_, last) = timestamps(&world, &[1])[0];
    let now = world.runtime.clock.unix_millis();
    assert!(
        (last >> 18).abs_diff(now) < 5_000,
        "{} at {now}",
        last >> 18
    );
}

#[test]
fn bad_timestamp_requests_end_the_stream() {
    let world = World::new();
    let mut foreign = tso_request(&world, 1);
    foreign.mut_header().set_cluster_id(3);
    for (bad, expected) in [
        (tso_request(&world, 0), RpcStatusCode::INVALID_ARGUMENT),
        (
            tso_request(&world, u32::MAX),
            RpcStatusCode::INVALID_ARGUMENT,
        ),
        (foreign, RpcStatusCode::FAILED_PRECONDITION),
    ] {
        block_on(async {
            let (mut sink, mut responses) = world.pd.tso().unwrap();
            let good = tso_request(&world, 2);
            sink.send((good, WriteFlags::default())).await.unwrap();
            assert_eq!(responses.next().await.unwrap().unwrap().get_count(), 2);
            streams::send(&mut sink, bad).await.unwrap();
            assert_eq!(code(responses.next().await.unwrap()), expected);
        });
    }
}

#[test]
fn heartbeats_update_region_lookups() {
    let mut world = World::bootstrapped();
    block_on(async {
        let (mut sink, mut responses) = world.pd.region_heartbeat().unwrap();
        let mut send = async |region: kvproto::metapb::Region, term: u64| {
            let request = world.heartbeat(region, term);
            sink.send((request, WriteFlags::default())).await.unwrap();
        };
        send(region(9, "", "m", 2), 6).await;
        send(region(2, "m", "", 2), 6).await;
        // It is rejected and gets a response; by then the previous two have been applied.
        send(region(2, "", "", 1), 6).await;
        let rejection = responses.next().await.unwrap().unwrap();
        let error = rejection.get_header().get_error();
        assert_eq!(error.get_field_type(), pdpb::ErrorType::UNKNOWN);
        assert!(error.get_message().contains("stale"), "{error:?}");
        assert_eq!(rejection.get_target_peer().get_id(), 20);
        assert_eq!(rejection.get_region_id(), 2);
        send(region(0, "", "", 1), 6).await;
        rejected!(responses.next().await.unwrap());
    });
    // Region metadata is not synced, because leaders report it again; a later synced write
    // persists it too.
    let ids = request!(world, pdpb::AllocIDRequest);
    world.pd.alloc_id(&ids).unwrap();
    world.restart();
    let request = request!(world, pdpb::GetRegionRequest, set_region_key(b"x".to_vec()));
    let found = world.pd.get_region(&request).unwrap();
    assert_eq!(found.get_region(), &region(2, "m", "", 2));
    assert_eq!(found.get_leader().get_id(), 20);
    let previous = world.pd.get_prev_region(&request).unwrap();
    assert_eq!(previous.get_region(), &region(9, "", "m", 2));
}

#[test]
fn heartbeats_of_unknown_stores_end_the_stream() {
    let world = World::bootstrapped();
    let mut foreign = heartbeat(region(2, "", "", 1), 1);
    foreign.mut_header().set_cluster_id(3);
    let mut unknown_store = world.heartbeat(region(2, "", "", 1), 1);
    unknown_store.mut_leader().set_store_id(55);
    for (request, expected) in [
        (foreign, RpcStatusCode::FAILED_PRECONDITION),
        (unknown_store, RpcStatusCode::UNKNOWN),
    ] {
        block_on(async {
            let (mut sink, mut responses) = world.pd.region_heartbeat().unwrap();
            streams::send(&mut sink, request).await.unwrap();
            assert_eq!(code(responses.next().await.unwrap()), expected);
        });
    }
    let early = World::new();
    block_on(async {
        let (mut sink, mut responses) = early.pd.region_heartbeat().unwrap();
        let request = early.heartbeat(region(2, "", "", 1), 1);
        sink.send((request, WriteFlags::default())).await.unwrap();
        let (kind, _) = rejected!(responses.next().await.unwrap());
        assert_eq!(kind, pdpb::ErrorType::NOT_BOOTSTRAPPED);
    });
}

#[test]
fn buckets_are_accepted() {
    let world = World::bootstrapped();
    block_on(async {
        let (mut sink, response) = world.pd.report_buckets().unwrap();
        for version in 1..4 {
            let mut request = request!(world, pdpb::ReportBucketsRequest);
            request.mut_buckets().set_version(version);
            sink.send((request, WriteFlags::default())).await.unwrap();
        }
        streams::close(&mut sink).await.unwrap();
        granted!(world, response.await);

        let (mut sink, response) = world.pd.report_buckets().unwrap();
        streams::send(&mut sink, pdpb::ReportBucketsRequest::default())
            .await
            .unwrap();
        let status = code(response.await);
        assert_eq!(status, RpcStatusCode::FAILED_PRECONDITION);
    });
}

#[test]
fn tokens_are_plenty() {
    let world = World::new();
    let client = resource_manager::ResourceManagerClient::new(world.channel());
    block_on(async {
        let (mut sink, mut responses) = client.acquire_token_buckets().unwrap();
        let mut request = resource_manager::TokenBucketsRequest::default();
        let mut group = resource_manager::TokenBucketRequest::default();
        group.set_resource_group_name("default".to_owned());
        let mut item = resource_manager::RequestUnitItem::default();
        item.set_value(500.0);
        group.mut_ru_items().mut_request_r_u().push(item);
        request.mut_requests().push(group);
        sink.send((request, WriteFlags::default())).await.unwrap();
        let response = responses.next().await.unwrap().unwrap();
        let [granted] = response.get_responses() else {
            panic!("{response:?}");
        };
        assert_eq!(granted.get_resource_group_name(), "default");
        let tokens = granted.get_granted_r_u_tokens()[0].get_granted_tokens();
        assert!(tokens.get_tokens() > 500.0);
        assert_eq!(tokens.get_settings().get_burst_limit(), -1);
    });
}

#[test]
fn limited_group_gets_a_loan_and_its_consumption_is_summed() {
    let world = World::new();
    let client = resource_manager::ResourceManagerClient::new(world.channel());
    let mut put = resource_manager::PutResourceGroupRequest::default();
    let group = put.mut_group();
    (group.name, group.mode) = ("a".to_owned(), resource_manager::GroupMode::RUMode);
    let settings = group.mut_r_u_settings().mut_r_u().mut_settings();
    (settings.fill_rate, settings.burst_limit) = (100, 100);
    client.add_resource_group(&put).unwrap();
    let mut request = resource_manager::TokenBucketsRequest::default();
    for (name, is_background, read) in [
        ("a", false, 3.0),
        ("a", true, 4.0),
        ("a", true, f64::NAN),
        ("unknown", false, 5.0),
    ] {
        let group = request.requests.push_default();
        (group.resource_group_name, group.is_background) = (name.to_owned(), is_background);
        group.mut_ru_items().request_r_u.push_default().value = 1e6;
        group.mut_consumption_since_last_request().r_r_u = read;
    }
    let (mut sink, mut responses) = client.acquire_token_buckets().unwrap();
    block_on(sink.send((request, WriteFlags::default()))).unwrap();
    let response = block_on(responses.next()).unwrap().unwrap();
    let grants = response
        .responses
        .iter()
        .flat_map(|it| it.get_granted_r_u_tokens())
        .map(|it| {
            let (bucket, settings) = (
                it.get_granted_tokens(),
                it.get_granted_tokens().get_settings(),
            );
            (
                bucket.tokens,
                it.trickle_time_ms,
                settings.fill_rate,
                settings.burst_limit,
            )
        });
    assert_eq!(Vec::from_iter(grants), [(600.0, 5000, 0, 100)]);
    let mut list = resource_manager::ListResourceGroupsRequest::default();
    list.with_ru_stats = true;
    let groups = client.list_resource_groups(&list).unwrap().groups;
    assert_eq!(
        Vec::from_iter(groups.iter().map(|it| it.get_RUStats().r_r_u)),
        [7.0, 0.0]
    );
}

#[test]
fn a_stop_ends_live_streams_without_waiting_for_a_timeout() {
    /// Only a stop that hangs takes this long.
    const HANG: Duration = Duration::from_secs(120);

    let stepper = Stepper::new(1);
    let mut world = World::in_virtual_time(&stepper);
    let tokens = resource_manager::ResourceManagerClient::new(world.channel());
    block_on(async {
        let (mut tso, mut tso_responses) = world.pd.tso().unwrap();
        let request = tso_request(&world, 1);
        tso.send((request, WriteFlags::default())).await.unwrap();
        tso_responses.next().await.unwrap().unwrap();
        let (_heartbeats, mut heartbeat_responses) = world.pd.region_heartbeat().unwrap();
        let (_buckets, bucket_response) = world.pd.report_buckets().unwrap();
        let (mut sink, mut token_responses) = tokens.acquire_token_buckets().unwrap();
        let nothing = resource_manager::TokenBucketsRequest::default();
        sink.send((nothing, WriteFlags::default())).await.unwrap();
        token_responses.next().await.unwrap().unwrap();

        // The server's time stands still, so the stop returns only if every stream ends by itself.
        let server = world.server.take().unwrap();
        let spawner = &world.runtime.spawner;
        let stop = spawner.spawn_dedicated("stop", async move { server.shutdown() });
        let stopped = world.runtime.timer.timeout(HANG, stop).await;
        assert!(stopped.is_ok(), "the stop waits for a timeout");

        assert_eq!(
            code(tso_responses.next().await.unwrap()),
            RpcStatusCode::UNAVAILABLE
        );
        assert!(heartbeat_responses.next().await.unwrap().is_err());
        assert!(token_responses.next().await.unwrap().is_err());
        assert!(bucket_response.await.is_err());
    });
}
