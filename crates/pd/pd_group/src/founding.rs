//! Decides which of the empty servers of an initial list founds the cluster. No IO.
//!
//! Servers are named by their client URLs, and read each other's votes with `Hello`:
//!
//! 1. A server that reaches the whole list, all of it empty, votes for the lowest name. The vote is
//!    on disk before any other server sees it.
//! 2. A vote moves only to a lower name: a candidate withdraws for a lower one, and a voter
//!    follows only after its candidate has withdrawn.
//! 3. A candidate with the votes of a majority founds the cluster, and never withdraws. So its
//!    voters stay with it even while it is down, and no second majority can form.
//!
//! A server that does not respond may have the data of a cluster. So wiped servers wait for it,
//! even if they are a majority, and then join it.
//!
//! Servers that are all wiped cannot tell that from a first start. So, with
//! [`Options::waits_for_init`](crate::Options::waits_for_init), they take these steps only while
//! `tikv-ctl init` runs against one of them. A server rejects that command while a PD server or a
//! store of an existing cluster looks for PD at its address. It recognizes a store by its calls:
//!
//! | store | call |
//! |---|---|
//! | this release | `GetMembers` with its cluster and [`STORE_COMPONENT`] in the header |
//! | 0.1.4 | `GetMembers` without a header, on a channel that names its cluster |
//! | TiKV | `StoreHeartbeat` and `ReportMinResolvedTS`; its `GetMembers` names no cluster |

use std::time::Duration;

use kvproto::pdpb::RequestHeader;

/// The `caller_component` with which a store searches for the PD leader. A client may name its
/// cluster too, but it has no data, and must not block a founding.
pub const STORE_COMPONENT: &str = "tikv-server-store";

/// A store that has lost its PD calls again within this time: an attempt takes at most 2 s, and the
/// backoff after it at most 3 s.
pub(crate) const STORE_RETRY_MAX: Duration = Duration::from_secs(6);

/// Returns the cluster whose store may have sent a `GetMembers` with `header`, on a channel that
/// names `channel_cluster`.
pub(crate) fn cluster_of_store(
    header: &RequestHeader,
    channel_cluster: Option<u64>,
) -> Option<u64> {
    match header.get_cluster_id() {
        // The Rust client of 0.1.4 sends the same as its store, so it counts too.
        0 => channel_cluster,
        cluster_id => (header.get_caller_component() == STORE_COMPONENT).then_some(cluster_id),
    }
}

/// What an empty server does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision<'a> {
    Wait,
    Vote(&'a str),
    Found,
}

/// `empty` has the name and the vote of every empty server that responds, `me` included. `listed`
/// is the number of servers in the list.
pub(crate) fn decide<'a>(
    me: &str,
    empty: &[(&'a str, Option<&'a str>)],
    listed: usize,
) -> Decision<'a> {
    let vote_of = |name: &str| {
        empty
            .iter()
            .find(|(it, _)| *it == name)
            .and_then(|(_, vote)| *vote)
    };
    let is_majority = |count: usize| count * 2 > listed;
    let candidates = empty.iter().filter(|(name, vote)| *vote == Some(name));

    let next = match vote_of(me) {
        None => empty
            .iter()
            .map(|(name, _)| *name)
            .min()
            .filter(|_| empty.len() == listed),
        Some(vote) if vote != me => vote_of(vote).filter(|theirs| *theirs < vote),
        Some(_) if is_majority(empty.iter().filter(|(_, it)| *it == Some(me)).count()) => {
            return Decision::Found;
        }
        Some(_) => candidates
            .map(|(name, _)| *name)
            .min()
            .filter(|name| *name < me),
    };
    next.map_or(Decision::Wait, Decision::Vote)
}

#[cfg(test)]
mod tests {
    use runtime::Rng;
    use test_case::test_case;

    use super::*;

    #[test_case(STORE_COMPONENT, 7, Some(7) => Some(7); "store of a cluster")]
    #[test_case("", 0, Some(7) => Some(7); "store of an earlier release")]
    #[test_case("", 0, None => None; "new store")]
    #[test_case("", 7, Some(7) => None; "rust client")]
    #[test_case("tidb", 7, None => None; "go client")]
    fn cluster_that_blocks_the_founding(
        component: &str,
        cluster_id: u64,
        channel_cluster: Option<u64>,
    ) -> Option<u64> {
        let mut header = RequestHeader::default();
        header.set_cluster_id(cluster_id);
        header.set_caller_component(component.to_owned());

        cluster_of_store(&header, channel_cluster)
    }

    #[test]
    fn exactly_one_server_founds_whatever_each_can_reach() {
        const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
        for seed in 0..2_000 {
            let rng = Rng::from_seed(seed);
            let listed = 1 + rng.below(5) as usize;
            let (mut votes, mut founders) = (vec![None; listed], Vec::new());

            for step in 0..200 {
                let me = rng.below(listed as u64) as usize;
                // A founder is not empty, and here it is unreachable too. The links heal later.
                let is_seen = |it: &usize| {
                    !founders.contains(it) && (*it == me || step > 60 || rng.chance(1, 2))
                };
                let seen: Vec<_> = (0..listed)
                    .filter(is_seen)
                    .map(|it| (NAMES[it], votes[it]))
                    .collect();
                match decide(NAMES[me], &seen, listed) {
                    _ if founders.contains(&me) => {}
                    Decision::Wait => {}
                    Decision::Vote(name) => votes[me] = Some(name),
                    Decision::Found => founders.push(me),
                }
            }
            assert_eq!(founders.len(), 1, "seed {seed}: {votes:?}");
        }
    }

    #[test]
    fn wiped_majority_waits_for_the_silent_server() {
        let empty = [("a", None), ("b", None)];

        assert_eq!(decide("a", &empty, 3), Decision::Wait);
    }

    #[test]
    fn a_wiped_member_alone_founds_nothing() {
        assert_eq!(decide("a", &[("a", None)], 3), Decision::Wait);
        assert_eq!(decide("a", &[("a", Some("a"))], 2), Decision::Wait);
    }
}
