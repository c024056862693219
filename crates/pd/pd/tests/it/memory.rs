//! What PD serves, delays and rejects while its memory quota is full.

use std::sync::Arc;

use engine_mem::MemEngine;
use futures::executor::block_on;
use grpcio::{ChannelBuilder, Environment, RpcStatusCode};
use kvproto::etcdserverpb::KvClient;
use pd::PdConfig;
use pd_etcd::requests;
use runtime::Runtime;
use runtime::quota::Quota;

use crate::world::{failure, try_start};

const MIB: usize = 1 << 20;

#[test]
fn full_quota_affects_only_large_requests_and_responses() {
    let runtime = Runtime::system("pd-test", 2).unwrap();
    let memory = Quota::root("pd", 8 * MIB);
    let config = PdConfig {
        client_urls: vec!["http://127.0.0.1:0".to_owned()],
        memory: memory.clone(),
        ..PdConfig::default()
    };
    let server = try_start(config, &MemEngine::new(), &runtime).unwrap();

    let address = server.client_urls()[0].strip_prefix("http://").unwrap();
    let channel = ChannelBuilder::new(Arc::new(Environment::new(1))).connect(address);
    let kv = KvClient::new(channel);

    let large_value = vec![b'v'; MIB];
    for key in ["large/1", "large/2", "other"] {
        kv.put(&requests::put(key, large_value.clone())).unwrap();
    }

    // It stands for the responses that other clients have not read.
    let unread = memory.charge(8 * MIB);
    let large_list = kv
        .range_async(&requests::range("large/", "large0"))
        .unwrap();

    kv.put(&requests::put("small/1", "v")).unwrap();
    let small_list = kv.range(&requests::range("small/", "small0")).unwrap();
    assert_eq!(small_list.get_kvs().len(), 1);

    let (code, text) = failure(kv.put(&requests::put("large/3", large_value)));
    assert_eq!(code, RpcStatusCode::RESOURCE_EXHAUSTED);
    assert!(text.contains("memory quota `pd` exceeded"), "{text}");

    // A deletion is rejected only for its response, and then deletes nothing.
    let mut deletion = requests::delete("other");
    deletion.set_prev_kv(true);
    let (code, _) = failure(kv.delete_range(&deletion));
    assert_eq!(code, RpcStatusCode::RESOURCE_EXHAUSTED);

    deletion.set_prev_kv(false);
    assert_eq!(kv.delete_range(&deletion).unwrap().get_deleted(), 1);

    // The list is built only once there is room, so it sees the last write before that.
    kv.put(&requests::put("large/0", "v")).unwrap();
    drop(unread);
    assert_eq!(block_on(large_list).unwrap().get_kvs().len(), 3);

    server.shutdown();
    runtime.shutdown();
}
