//! The gate without sockets: modes, forwarding, revocation, the saved policy and tunnels.

use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use access::Need;
use futures::FutureExt as _;
use serde_json::json;

use super::*;

fn certificate(common_name: &str) -> PeerNames {
    PeerNames {
        common_name: Some(common_name.to_owned()),
        alternative_names: Vec::new(),
    }
}

fn identity(common_name: &str) -> Identity {
    Identity::new(certificate(common_name), "127.0.0.1:1".to_owned())
}

fn settings(directory: &Path) -> GateSettings {
    GateSettings {
        node_names: BTreeSet::from(["node-2".to_owned()]),
        directory: directory.to_owned(),
        allows_any_storage: true,
    }
}

/// Returns a policy with the admin `root`, in which `app` has these roles.
fn policy(revision: u64, mode: &str, roles_of_app: &[&str]) -> Policy {
    let mut grants = vec![json!({"name": "root", "role": "admin"})];
    grants.extend(
        roles_of_app
            .iter()
            .map(|role| json!({"name": "app", "role": role})),
    );

    serde_json::from_value(json!({"revision": revision, "mode": mode, "grants": grants})).unwrap()
}

fn gate_with(policy: Policy) -> Gate {
    let gate = Gate::new(certificate("node-1"));
    gate.install(policy).unwrap();
    gate
}

#[test]
fn unconfirmed_policy_serves_only_nodes() {
    let gate = gate_with(policy(1, "enforce", &[]));
    let admin = gate.http_caller(identity("root"), None).unwrap();
    let node = gate.http_caller(identity("node-1"), None).unwrap();

    gate.await_confirmation();
    assert_eq!(admin.require_confirmed_policy(), Err(UnconfirmedPolicy));
    assert_eq!(node.require_confirmed_policy(), Ok(()));

    gate.confirm_policy();
    assert_eq!(admin.require_confirmed_policy(), Ok(()));
}

#[test]
fn policy_that_is_not_enforced_awaits_no_confirmation() {
    let gate = gate_with(policy(1, "audit", &[]));

    gate.await_confirmation();
    assert!(!gate.awaits_confirmation());
}

#[test]
fn open_caller_follows_the_latest_policy() {
    let gate = gate_with(policy(1, "audit", &[]));
    let mut app = gate.http_caller(identity("app"), None).unwrap();
    assert_eq!(app.require("Get", Need::READ), Ok(()));

    gate.install(policy(3, "enforce", &[])).unwrap();
    let rejection = app.require("Get", Need::READ).unwrap_err();
    assert_eq!(
        rejection.to_string(),
        "permission denied for \"app\": Get needs the role read"
    );

    // An earlier policy that arrives late widens nothing.
    gate.install(policy(2, "off", &[])).unwrap();
    assert!(app.require("Get", Need::READ).is_err());
}

#[test]
fn forwarded_names_count_only_from_a_node() {
    let gate = gate_with(policy(1, "enforce", &[]));
    let header_of = |name| {
        gate.http_caller(identity(name), None)
            .unwrap()
            .header_value()
    };
    let is_admin = |sender, header: &str| {
        let caller = gate.http_caller(identity(sender), Some(header.as_bytes()));
        caller.unwrap().require("Call", Need::ADMIN).is_ok()
    };

    assert!(is_admin("node-1", &header_of("root")));
    assert!(!is_admin("node-1", &header_of("app")));
    assert!(!is_admin("app", &header_of("root")));

    // A header without a usable name must not leave the node's own rights.
    assert!(!is_admin("node-1", "not hexadecimal"));
    assert!(!is_admin("node-1", &header_of(&"long".repeat(1000))));
}

#[test]
fn stream_is_revoked_only_by_a_loss_of_rights() {
    let gate = gate_with(policy(1, "audit", &["feed"]));
    let revoked = |name| {
        Box::pin(Caller::revoked(
            gate.http_caller(identity(name), None).as_ref(),
        ))
    };

    let mut opened_unchecked = revoked("app");
    let mut of_node = revoked("node-1");
    gate.install(policy(2, "enforce", &["feed"])).unwrap();
    assert!((&mut opened_unchecked).now_or_never().is_some());

    let mut opened_checked = revoked("app");
    gate.install(policy(3, "enforce", &["feed", "write"]))
        .unwrap();
    assert!((&mut opened_checked).now_or_never().is_none());

    gate.install(policy(4, "enforce", &["write"])).unwrap();
    assert!(opened_checked.now_or_never().is_some());
    assert!((&mut of_node).now_or_never().is_none());
}

#[test]
fn policy_survives_a_restart_and_needs_tls() {
    let directory = tempfile::tempdir().unwrap();
    let start = |gate: Gate| gate.open(settings(directory.path())).map(|()| gate);

    let first = start(Gate::new(certificate("node-1"))).unwrap();
    first.install(policy(7, "enforce", &["read"])).unwrap();

    let second = start(Gate::new(certificate("node-1"))).unwrap();
    assert_eq!(second.policy(), policy(7, "enforce", &["read"]));
    assert_eq!(Vec::from_iter(second.node_names()), ["node-1", "node-2"]);

    let without_tls = start(Gate::default()).err().unwrap();
    assert!(without_tls.contains("needs TLS"), "{without_tls}");

    std::fs::write(directory.path().join("access-policy.json"), "{").unwrap();
    let corrupt = start(Gate::new(certificate("node-1"))).err().unwrap();
    assert!(corrupt.contains("is unreadable"), "{corrupt}");
}

#[test]
fn number_of_a_closed_tunnel_keeps_its_owner() {
    let gate = gate_with(policy(1, "enforce", &[]));
    let tunnels = &gate.0.as_ref().unwrap().tunnels;
    let (socket, _other_end) = UnixStream::pair().unwrap();

    let (socket, tunnel) = gate.open_tunnel(socket.into(), identity("app")).unwrap();
    let first_peer = format!("fd:{}", socket.as_raw_fd());
    drop(tunnel);

    // The same descriptor stands in for a new socket to which the kernel has given its number.
    let (socket, _tunnel) = gate.open_tunnel(socket, identity("root")).unwrap();
    let second_peer = format!("fd:{}", socket.as_raw_fd());

    assert_eq!(tunnels.identity_of(first_peer).names, ["app"]);
    assert_eq!(tunnels.identity_of(second_peer).names, ["root"]);
    assert!(tunnels.identity_of("fd:-1".to_owned()).names.is_empty());
}
