//! A flashback that reaches the target of a merge after its source has begun to prepare.

use std::time::Duration;

use kvproto::kvrpcpb::{APIVersion, FlashbackToVersionRequest, PrepareFlashbackToVersionRequest};
use serde_json::{Value, json};
use test_cluster::TikvServer;
use tokio::time::timeout;

use crate::catch_up::three_stores;
use crate::clients;
use crate::merges::merge;
use crate::pd_ctl::Admin;
use crate::router::{Router, encode};

/// With store liveness, a leader rejects a merge as soon as a follower's store is silent.
const CONFIG: &str = "[raftstore]\nstore-liveness = false";

/// A source waits one to two seconds for a follower, which a busy machine can miss.
const ROUNDS_MAX: usize = 10;

/// A write that takes this long is most likely held by a source that prepares its merge.
const HELD_WRITE_TIME: Duration = Duration::from_millis(200);
const PROBES_MAX: usize = 500;

/// One region.
struct Span {
    start: String,
    end: String,
}

struct Scene {
    admin: Admin,
    router: Router,
    servers: Vec<TikvServer>,
}

impl Scene {
    /// Splits off two adjacent regions that no other round has used.
    async fn split(&self, round: usize) -> [Span; 2] {
        let [start, middle, end] = ["a", "m", "z"].map(|letter| format!("{round}{letter}"));
        let boundaries = [&start, &middle, &end].map(|key| hex::encode(encode(key.as_bytes())));
        let split = json!({ "split_keys": boundaries });
        self.admin
            .send(&format!("POST v1/regions/split {split}"))
            .await;

        [(start, middle.clone()), (middle, end)].map(|(start, end)| Span { start, end })
    }

    /// Returns what PD knows of the region of a span.
    async fn region(&self, span: &Span) -> Value {
        let path = format!("v1/region/key/{}1", span.start);
        let [start, end] = [&span.start, &span.end].map(|key| encode(key.as_bytes()));
        let is_split_off = |region: &Value| {
            region["start_key"] == hex::encode_upper(&start)
                && region["end_key"] == hex::encode_upper(&end)
        };

        self.admin.until("the split", &path, is_split_off).await
    }

    async fn write(&mut self, span: &Span) {
        let key = format!("{}1", span.start);
        self.router.put(key.as_bytes(), b"raw").await;
    }

    async fn until_writes_are_held(&mut self, span: &Span) {
        for _ in 0..PROBES_MAX {
            if timeout(HELD_WRITE_TIME, self.write(span)).await.is_err() {
                return;
            }
        }
    }

    async fn prepare_flashback(&mut self, span: &Span, version: u64, start_ts: u64) {
        let mut request = PrepareFlashbackToVersionRequest::default();
        request.set_start_key(span.start.clone().into());
        request.set_end_key(span.end.clone().into());
        request.set_version(version);
        request.set_start_ts(start_ts);

        let response = self.router.call(span.start.as_bytes(), request).await;
        assert_eq!(response.get_error(), "");
    }

    async fn finish_flashback(&mut self, span: &Span, version: u64, start_ts: u64, commit_ts: u64) {
        let mut request = FlashbackToVersionRequest::default();
        request.set_start_key(span.start.clone().into());
        request.set_end_key(span.end.clone().into());
        request.set_version(version);
        request.set_start_ts(start_ts);
        request.set_commit_ts(commit_ts);

        let response = self.router.call(span.start.as_bytes(), request).await;
        assert_eq!(response.get_error(), "");
    }

    /// Returns whether the flashback has met the merge, so that the target has cancelled it.
    async fn flash_back_during_a_merge(&mut self, round: usize) -> bool {
        let [target, source] = self.split(round).await;
        let target_before = self.region(&target).await;
        let target_id = target_before["id"].as_u64().unwrap();
        let source_id = self.region(&source).await["id"].as_u64().unwrap();

        let client = clients::transactional(&self.servers[0]).await;
        let version = clients::write(&client, &[(&source.start, "old")]).await;
        clients::write(&client, &[(&source.start, "new")]).await;
        let start_ts = clients::timestamp(&client).await;

        // The source proposes `PrepareMerge` only when the paused follower has this write.
        self.servers[2].pause().unwrap();
        self.write(&source).await;
        self.admin.send(&merge(source_id, target_id)).await;
        self.until_writes_are_held(&source).await;

        self.prepare_flashback(&target, version, start_ts).await;
        self.servers[2].resume().unwrap();
        self.prepare_flashback(&source, version, start_ts).await;
        let target_after = self.region(&target).await;

        let commit_ts = clients::timestamp(&client).await;
        for span in [&target, &source] {
            self.finish_flashback(span, version, start_ts, commit_ts)
                .await;
        }
        assert_eq!(clients::read(&client, &source.start).await.unwrap(), "old");

        target_after["epoch"]["conf_ver"] != target_before["epoch"]["conf_ver"]
    }
}

#[tokio::test]
async fn flashback_completes_when_it_meets_a_merge() {
    let (pd, servers) = three_stores(CONFIG).await;
    let mut scene = Scene {
        admin: Admin::http_only(pd.address()),
        router: Router::new(&pd.address().to_string(), APIVersion::V1),
        servers,
    };

    for round in 0..ROUNDS_MAX {
        if scene.flash_back_during_a_merge(round).await {
            return;
        }
    }
    panic!("no flashback has met a merge");
}
