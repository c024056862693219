//! A leader with followers whose disk fills up in the middle of a round.

use raftstore::Config;

use crate::cluster::{Cluster, Outcome};

#[test]
fn write_on_a_full_disk_waits_until_its_outcome_is_known() {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.campaign(1);
    cluster.settle();

    cluster.nodes[&1].log.fill_disk(true);
    let written = cluster.put(1, 1, "a", "1");
    cluster.run(1);
    assert!(cluster.store(1).is_stalled());
    assert!(matches!(*written.lock(), Outcome::Waiting));

    cluster.nodes[&1].log.fill_disk(false);
    cluster.run(1);
    cluster.settle();
    assert!(matches!(*written.lock(), Outcome::Done(_)));
}
