//! The wait-for graph, whose edges expire.
//!
//! An edge from one transaction to another carries every key on which the first waits for the
//! second. It expires one lock wait timeout after its last report, because a store that crashes
//! cannot clean up its waits. A store that does not know whether its report arrived may send it
//! again; one cleanup still removes the wait.
//!
//! A search follows the edges from the holder of the requested lock, looking for the requesting
//! transaction. It uses an explicit stack, so a long cycle costs heap memory, not stack frames.
//!
//! The detector returns the path back to the requester. The wait chain for clients also ends with
//! the wait that closed the cycle ([`Deadlock::cycle`]).
//!
//! Must never: use more bytes than its limit. A wait that does not fit is not stored; a cycle
//! through it goes undetected, and ends when its waits time out.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use kvproto_core::deadlock::WaitForEntry as WireEntry;
use runtime::Instant;
use txn_types::TimeStamp;

use super::{Deadlock, wire_entry};
use crate::WaitFor;

type TxnMap<V> = HashMap<TimeStamp, V, BuildHasherDefault<DefaultHasher>>;

/// Memory overhead of an edge and its map entries, excluding keys and tags.
const EDGE_BYTES: usize = 128;

/// Memory overhead of a key of an edge.
const KEY_BYTES: usize = 48;

/// The graph is swept when it has grown by this factor since the last sweep, and has the minimum
/// size.
const SWEEP_GROWTH: usize = 2;
const SWEEP_BYTES_MIN: usize = 64 * 1024;

/// Maximum number of sweeps per edge TTL. Otherwise every report of a flood would sweep a graph
/// that is full of live edges.
const SWEEPS_IN_TTL: u32 = 8;

#[derive(Debug)]
struct WaitKey {
    hash: u64,
    key: Arc<[u8]>,
    tag: Arc<[u8]>,
}

impl WaitKey {
    fn bytes(&self) -> usize {
        KEY_BYTES + self.key.len() + self.tag.len()
    }
}

#[derive(Debug)]
struct Edge {
    /// In the order of their reports; never empty.
    keys: Vec<WaitKey>,
    expires: Instant,
}

impl Edge {
    fn bytes(&self) -> usize {
        EDGE_BYTES + self.keys.iter().map(WaitKey::bytes).sum::<usize>()
    }
}

/// The result of reporting a wait.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Found {
    /// The wait closes this cycle, and was not stored.
    Deadlock(Box<Deadlock>),
    /// The wait closes no cycle, and was stored.
    Nothing,
    /// The wait was not stored, because the graph is full.
    Full,
}

impl Deadlock {
    /// Returns the whole cycle for the client of the request that closed it: in wait-for order,
    /// with that request's wait last.
    #[must_use]
    pub fn cycle(&self) -> Vec<WireEntry> {
        let waits = self.wait_chain.iter().chain([&self.wait]);
        waits.map(wire_entry).collect()
    }
}

/// The wait-for graph of a cluster.
#[derive(Debug)]
pub(crate) struct WaitForGraph {
    edges: TxnMap<BTreeMap<TimeStamp, Edge>>,
    ttl: Duration,
    bytes: usize,
    max_bytes: usize,
    sweep_at: usize,
    /// When it was swept last.
    swept: Option<Instant>,
}

impl WaitForGraph {
    /// Creates an empty graph whose edges expire after `ttl` and use at most `max_bytes`.
    #[must_use]
    pub(crate) fn new(ttl: Duration, max_bytes: usize) -> Self {
        WaitForGraph {
            edges: TxnMap::default(),
            ttl,
            bytes: 0,
            max_bytes,
            sweep_at: SWEEP_BYTES_MIN,
            swept: None,
        }
    }

    /// Sets the TTL of edges that are reported from now on, and the memory limit.
    pub(crate) fn set_limits(&mut self, ttl: Duration, max_bytes: usize) {
        self.ttl = ttl;
        self.max_bytes = max_bytes;
    }

    /// Returns the bytes of all edges.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Checks whether `wait`, reported at `now`, closes a cycle, and stores it if not.
    pub(crate) fn detect(&mut self, now: Instant, wait: &WaitFor) -> Found {
        if let Some((deadlock_key_hash, wait_chain)) = self.cycle(now, wait) {
            return Found::Deadlock(Box::new(Deadlock {
                wait: wait.clone(),
                deadlock_key_hash,
                wait_chain,
            }));
        }
        if self.store(now, wait) {
            Found::Nothing
        } else {
            Found::Full
        }
    }

    /// Removes one wait that has ended.
    pub(crate) fn clean_up_wait_for(&mut self, txn: TimeStamp, holder: TimeStamp, key_hash: u64) {
        let Some(edges) = self.edges.get_mut(&txn) else {
            return;
        };
        let Some(edge) = edges.get_mut(&holder) else {
            return;
        };
        if let Some(at) = edge.keys.iter().position(|key| key.hash == key_hash) {
            self.bytes -= edge.keys.remove(at).bytes();
        }
        if edge.keys.is_empty() {
            edges.remove(&holder);
            self.bytes -= EDGE_BYTES;
        }
        if edges.is_empty() {
            self.edges.remove(&txn);
        }
    }

    /// Removes all waits of `txn`.
    pub(crate) fn clean_up(&mut self, txn: TimeStamp) {
        if let Some(edges) = self.edges.remove(&txn) {
            self.bytes -= edges.values().map(Edge::bytes).sum::<usize>();
        }
    }

    /// Removes all waits.
    pub(crate) fn clear(&mut self) {
        self.edges = TxnMap::default();
        self.bytes = 0;
        self.sweep_at = SWEEP_BYTES_MIN;
        self.swept = None;
    }

    /// Returns every stored wait, ordered by transaction.
    #[must_use]
    pub(crate) fn waits(&self) -> Vec<WaitFor> {
        let mut txns: Vec<_> = self.edges.keys().copied().collect();
        txns.sort_unstable();
        let mut waits = Vec::new();
        for txn in txns {
            for (holder, edge) in &self.edges[&txn] {
                waits.extend(edge.keys.iter().map(|key| wait_for(txn, *holder, key)));
            }
        }
        waits
    }

    /// Returns the path from the holder back to the requesting transaction, if there is one.
    fn cycle(&mut self, now: Instant, wait: &WaitFor) -> Option<(u64, Vec<WaitFor>)> {
        let mut came_from: TxnMap<TimeStamp> = TxnMap::default();
        let mut open = vec![wait.holder];
        while let Some(txn) = open.pop() {
            self.drop_expired(now, txn);
            let Some(edges) = self.edges.get(&txn) else {
                continue;
            };
            for (holder, edge) in edges {
                if *holder == wait.txn {
                    let chain = self.chain(wait.holder, txn, *holder, &came_from);
                    return Some((edge.keys[0].hash, chain));
                }
                if *holder != wait.holder && !came_from.contains_key(holder) {
                    came_from.insert(*holder, txn);
                    open.push(*holder);
                }
            }
        }
        None
    }

    /// Returns the edges on the search path from `first` to `last`, and the one from `last` to
    /// `end`.
    fn chain(
        &self,
        first: TimeStamp,
        last: TimeStamp,
        end: TimeStamp,
        came_from: &TxnMap<TimeStamp>,
    ) -> Vec<WaitFor> {
        let mut chain = Vec::new();
        let (mut txn, mut holder) = (last, end);
        loop {
            let edge = &self.edges[&txn][&holder];
            chain.push(wait_for(txn, holder, &edge.keys[0]));
            if txn == first {
                break;
            }
            (txn, holder) = (came_from[&txn], txn);
        }
        chain.reverse();
        chain
    }

    fn store(&mut self, now: Instant, wait: &WaitFor) -> bool {
        if self.renew(now, wait) {
            return true;
        }
        let key = WaitKey {
            hash: wait.key_hash,
            key: wait.key.clone(),
            tag: wait.tag.clone(),
        };
        let bytes = EDGE_BYTES + key.bytes();
        let rest = self.ttl / SWEEPS_IN_TTL;
        if self.bytes + bytes > self.sweep_at.min(self.max_bytes)
            && self.swept.is_none_or(|at| now >= at + rest)
        {
            self.sweep(now);
        }
        if self.bytes + bytes > self.max_bytes {
            return false;
        }
        let edge = self
            .edges
            .entry(wait.txn)
            .or_default()
            .entry(wait.holder)
            .or_insert_with(|| {
                self.bytes += EDGE_BYTES;
                Edge {
                    keys: Vec::with_capacity(1),
                    expires: now,
                }
            });
        edge.expires = now + self.ttl;
        self.bytes += key.bytes();
        edge.keys.push(key);
        true
    }

    /// Extends the TTL of the edge of a wait that was reported before.
    fn renew(&mut self, now: Instant, wait: &WaitFor) -> bool {
        let edges = self.edges.get_mut(&wait.txn);
        let Some(edge) = edges.and_then(|edges| edges.get_mut(&wait.holder)) else {
            return false;
        };
        if edge.expires <= now {
            // Renewing an expired edge would revive waits that ended without a cleanup.
            self.drop_expired(now, wait.txn);
            return false;
        }
        let known = edge.keys.iter().any(|key| key.hash == wait.key_hash);
        if known {
            edge.expires = now + self.ttl;
        }
        known
    }

    fn drop_expired(&mut self, now: Instant, txn: TimeStamp) {
        let Some(edges) = self.edges.get_mut(&txn) else {
            return;
        };
        let bytes = &mut self.bytes;
        edges.retain(|_, edge| {
            let alive = edge.expires > now;
            if !alive {
                *bytes -= edge.bytes();
            }
            alive
        });
        if edges.is_empty() {
            self.edges.remove(&txn);
        }
    }

    /// Drops every edge that has expired. Its cost is paid by the growth since the last one.
    fn sweep(&mut self, now: Instant) {
        let txns: Vec<_> = self.edges.keys().copied().collect();
        for txn in txns {
            self.drop_expired(now, txn);
        }
        self.sweep_at = (self.bytes * SWEEP_GROWTH).max(SWEEP_BYTES_MIN);
        self.swept = Some(now);
    }
}

fn wait_for(txn: TimeStamp, holder: TimeStamp, key: &WaitKey) -> WaitFor {
    WaitFor {
        txn,
        holder,
        key: key.key.clone(),
        key_hash: key.hash,
        tag: key.tag.clone(),
    }
}
