//! Links between servers with TLS and roles, and what an operator sees of them.

use std::net::SocketAddr;

use test_cluster::{Trust, Wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::site::{ROOT, Site, TIMEOUT};
use crate::failures::eventually;

/// Waits until a gauge of a server has a wanted value.
async fn until_gauge(site: &Site, server: usize, name: &str, is_wanted: impl Fn(u64) -> bool) {
    let status = site.servers[server].status_address();
    let trust = site.trust(ROOT);

    let mut wait = Wait::up_to(TIMEOUT);
    loop {
        let metrics = trust.get(status, "/metrics").await.unwrap().body;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name));

        if is_wanted(value.unwrap().trim().parse().unwrap()) {
            return;
        }
        let log_tail = site.servers[server].log_tail();
        wait.pause(format!("{name}: {log_tail}")).await;
    }
}

/// Returns the verdict on a hello whose token and keepalive are zeros.
async fn verdict(trust: &Trust, address: SocketAddr) -> String {
    let mut preface = *b"\xf7link1\r\n";

    let mut stream = trust.connect(address).await.unwrap();
    stream
        .write_all(&[&preface[..], &[0; 24]].concat())
        .await
        .unwrap();
    stream.read_exact(&mut preface).await.unwrap();

    let mut text = vec![0; stream.read_u16().await.unwrap().into()];
    stream.read_exact(&mut text).await.unwrap();
    String::from_utf8(text).unwrap()
}

#[tokio::test]
async fn only_nodes_open_links() {
    let mut site = Site::enforcing(1, &[]).await;
    for _ in 0..2 {
        site.add(site.server("node", "")).await;
    }
    site.until_replicated().await;

    // Both others send it Raft messages.
    until_gauge(&site, 0, "tikv_server_links", |links| links >= 2).await;
    until_gauge(&site, 0, "tikv_server_link_fallbacks", |streams| {
        streams == 0
    })
    .await;

    let status_port = site.servers[0].status_address();

    let for_admin = verdict(&site.trust(ROOT), status_port).await;
    assert!(for_admin.contains("permission denied"), "{for_admin}");

    let for_node = verdict(&site.trust("node"), status_port).await;
    assert_eq!(for_node, "this port belongs to another server");

    let for_stranger = verdict(&site.anonymous(), status_port).await;
    assert!(
        for_stranger.contains("client certificate"),
        "{for_stranger}"
    );
}

#[tokio::test]
async fn store_without_links_replicates_over_grpc_and_is_named_by_status() {
    let mut site = Site::start(2, "").await;
    let server = site.server("node", "[server]\nenable-links = false");
    site.add(server).await;
    site.until_replicated().await;

    until_gauge(&site, 0, "tikv_server_link_fallbacks", |streams| {
        streams > 0
    })
    .await;

    let is_named = || {
        let printed = site.ctl(ROOT, "status").stdout;
        String::from_utf8_lossy(&printed).contains("it has server.enable-links = false")
    };
    eventually("a note on the fallback", is_named).await;
}
