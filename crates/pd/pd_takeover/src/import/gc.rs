//! Imports safe points and barriers, so that GC stays where it was.

use std::collections::BTreeMap;

use pd_core::change::Change;
use pd_core::gc::{Barrier, GC_WORKER, NATIVE_BR, NULL_KEYSPACE, Place, Points};
use pd_core::keyspaces::has_own_gc;
use pd_core::state::saved_safe_point_key;

use super::Importer;
use crate::error::Result;
use crate::layout::{self, SafePoint};

impl Importer<'_> {
    pub(super) fn import_gc(&mut self) -> Result<()> {
        let dump = self.dump;

        // TiKV's PD never runs GC. If this one did, it would delete the history of a client that
        // has stopped for the move, or that has never wanted GC.
        self.apply([Change::GcClaimed(true)])?;

        let gc_safe_point = match dump.own(layout::GC_SAFE_POINT) {
            Some(value) => value.hexadecimal()?,
            None => 0,
        };
        self.import_points(NULL_KEYSPACE, gc_safe_point)?;

        for value in dump.own_below(layout::SERVICE_SAFE_POINTS) {
            self.import_barrier(NULL_KEYSPACE, value.json()?)?;
        }

        // Under TiKV's PD, the stores have collected every keyspace up to the cluster's safe point.
        let mut points = BTreeMap::new();
        for keyspace in self
            .state
            .keyspaces()
            .iter()
            .filter(|meta| has_own_gc(meta))
        {
            points.insert(keyspace.get_id(), gc_safe_point);

            let name = keyspace.get_name();
            self.findings.add_not_carried(format!(
                "the way back: keyspace {name} has keyspace-level GC, which stops hand-back"
            ));
        }

        for value in dump.own_below(layout::KEYSPACE_GC_SAFE_POINTS) {
            let point: SafePoint = value.json()?;
            let scope = self.check_scope(&point);
            points.insert(scope, point.safe_point.max(gc_safe_point));
        }

        for (scope, safe_point) in points {
            self.import_points(scope, safe_point)?;
        }

        for value in dump.own_below(layout::KEYSPACE_SERVICE_SAFE_POINTS) {
            let point: SafePoint = value.json()?;
            let scope = self.check_scope(&point);
            self.import_barrier(scope, point)?;
        }
        Ok(())
    }

    /// TiKV's PD has no txn safe point. TiDB publishes one under an etcd key instead.
    fn import_points(&mut self, scope: u32, gc: u64) -> Result<()> {
        let saved = self.dump.get(saved_safe_point_key(scope).as_bytes());
        let saved = saved.and_then(|bytes| str::from_utf8(bytes).ok()?.parse().ok());

        let txn = gc.max(saved.unwrap_or(0));
        self.apply([Change::GcPoints(scope, Points { txn, gc })])
    }

    fn import_barrier(&mut self, scope: u32, point: SafePoint) -> Result<()> {
        let place = match point.service_id.as_str() {
            // This is how far the collector wanted to go, and holds nothing back.
            GC_WORKER => return Ok(()),
            NATIVE_BR if scope == NULL_KEYSPACE => Place::Global,
            _ => Place::Scope(scope),
        };

        let barrier = Barrier {
            ts: point.safe_point,
            expires_at: self.pause.extend(point.expired_at.unwrap_or(0)),
        };
        self.apply([Change::BarrierPut(place, point.service_id, barrier)])
    }

    /// Returns the keyspace of a safe point, which must not fall under the cluster's GC.
    fn check_scope(&mut self, point: &SafePoint) -> u32 {
        let keyspace_id = point.keyspace_id.unwrap_or(0);

        if let Ok(keyspace) = self.state.keyspaces().by_id(keyspace_id)
            && !has_own_gc(keyspace)
        {
            let name = keyspace.get_name();
            let operand = logger::shell_operand(name);
            let reason = format!(
                "keyspace {name} has safe points of its own, which need a mark here: run pd-ctl \
                 keyspace update-config --update gc_management_type=keyspace_level {operand}; the \
                 cluster's GC then leaves it to a collector of its own"
            );

            if !self.findings.blockers.contains(&reason) {
                self.findings.block(reason);
            }
        }
        keyspace_id
    }
}
