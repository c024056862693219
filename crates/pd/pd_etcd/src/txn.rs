//! Plans transactions: atomic puts, deletes and reads that see each other's effects.
//!
//! 1. The whole request is validated: keys, number of operations, no key written twice.
//! 2. All comparisons, including those of nested transactions, are evaluated on the initial state.
//! 3. The operations of the chosen branches run in order on an overlay of the state. A read at the
//!    current revision sees the overlay; a read at a given revision does not.
//! 4. The writes in the overlay become the changes, all at the next revision.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use kvproto_messages::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, RequestOp_oneof_request, ResponseOp, TxnRequest, TxnResponse,
};
use kvproto_messages::mvccpb::KeyValue;

use super::change::{EtcdChange, KeyWrite, Position};
use super::key_range::KeyRange;
use super::range::{ScannedKeys, check_size, range_response};
use super::store::{EtcdState, Found, write_bytes};
use super::{EtcdError, EtcdResult};

/// How many times the operations of one level all levels together may have.
const NESTED_FACTOR: usize = 8;

impl EtcdState {
    /// Plans a put.
    pub fn plan_put(&self, request: &PutRequest) -> EtcdResult<(Vec<EtcdChange>, PutResponse)> {
        check_put(request)?;
        let mut plan = Plan::new(self);
        let response = plan.put(request)?;
        Ok((plan.changes(), response))
    }

    /// Plans deleting a range.
    pub fn plan_delete_range(
        &self,
        request: &DeleteRangeRequest,
    ) -> EtcdResult<(Vec<EtcdChange>, DeleteRangeResponse)> {
        check_key(request.get_key())?;
        let mut plan = Plan::new(self);
        let response = plan.delete_range(request)?;
        Ok((plan.changes(), response))
    }

    /// Plans a transaction. A read-only transaction has no changes.
    pub fn plan_txn(&self, request: &TxnRequest) -> EtcdResult<(Vec<EtcdChange>, TxnResponse)> {
        self.plan_txn_within(request, usize::MAX)
    }

    /// Like [`EtcdState::plan_txn`], but a response above `bytes_max` is too large as well.
    pub fn plan_txn_within(
        &self,
        request: &TxnRequest,
        bytes_max: usize,
    ) -> EtcdResult<(Vec<EtcdChange>, TxnResponse)> {
        let mut plan = Plan::new(self);
        plan.response_bytes = plan.response_bytes.min(bytes_max);

        self.complete_txn_plan(plan, request)
    }

    /// Plans a transaction of PD itself. It may use a reserve beyond the limits of live data, so it
    /// succeeds in a store that clients have filled.
    pub fn plan_txn_with_reserve(&self, request: &TxnRequest) -> EtcdResult<Vec<EtcdChange>> {
        let mut plan = Plan::new(self);
        plan.free_bytes = self.free_bytes_with_reserve();

        let (changes, _) = self.complete_txn_plan(plan, request)?;
        Ok(changes)
    }

    /// Validates a transaction, and runs it within the budgets of the empty `plan`.
    fn complete_txn_plan(
        &self,
        mut plan: Plan<'_>,
        request: &TxnRequest,
    ) -> EtcdResult<(Vec<EtcdChange>, TxnResponse)> {
        let mut left = self.limits.txn_operations_max.saturating_mul(NESTED_FACTOR);
        check_txn(request, self.limits.txn_operations_max, &mut left)?;
        footprint(request.get_success())?;
        footprint(request.get_failure())?;

        let path = self.choose_branches(request, &plan.scanned)?;
        let response = plan.txn(request, &path)?;
        Ok((plan.changes(), response))
    }

    /// Which branch is taken, here and in every nested transaction of that branch.
    fn choose_branches(&self, request: &TxnRequest, scanned: &ScannedKeys) -> EtcdResult<Path> {
        let mut succeeded = true;
        for compare in request.get_compare() {
            succeeded = succeeded && self.holds(compare, scanned);
            self.check_scanned(scanned)?;
        }

        let mut nested = Vec::new();
        for op in branch(request, succeeded) {
            if let Some(RequestOp_oneof_request::request_txn(txn)) = &op.request {
                nested.push(self.choose_branches(txn, scanned)?);
            }
        }

        Ok(Path { succeeded, nested })
    }
}

/// Returns whether a transaction can write. A read-only one does not need the writer task.
pub fn txn_writes(request: &TxnRequest) -> bool {
    let ops = request.get_success().iter().chain(request.get_failure());
    ops.into_iter().any(|op| match &op.request {
        Some(RequestOp_oneof_request::request_put(_))
        | Some(RequestOp_oneof_request::request_delete_range(_)) => true,
        Some(RequestOp_oneof_request::request_txn(txn)) => txn_writes(txn),
        Some(RequestOp_oneof_request::request_range(_)) | None => false,
    })
}

struct Path {
    succeeded: bool,
    nested: Vec<Path>,
}

fn branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded {
        request.get_success()
    } else {
        request.get_failure()
    }
}

fn check_key(key: &[u8]) -> EtcdResult<()> {
    if key.is_empty() {
        return Err(EtcdError::EmptyKey);
    }
    Ok(())
}

fn check_put(request: &PutRequest) -> EtcdResult<()> {
    check_key(request.get_key())?;
    if request.get_ignore_value() && !request.get_value().is_empty() {
        return Err(EtcdError::ValueProvided);
    }
    if request.get_ignore_lease() && request.get_lease() != 0 {
        return Err(EtcdError::LeaseProvided);
    }
    Ok(())
}

/// `left` is how many operations all levels together may still have.
fn check_txn(request: &TxnRequest, operations_max: usize, left: &mut usize) -> EtcdResult<()> {
    let (compare, success, failure) = (
        request.get_compare(),
        request.get_success(),
        request.get_failure(),
    );
    if compare.len().max(success.len()).max(failure.len()) > operations_max {
        return Err(EtcdError::TooManyOperations);
    }
    let here = compare.len() + success.len() + failure.len();
    *left = left.checked_sub(here).ok_or(EtcdError::TooManyOperations)?;
    for compare in compare {
        check_key(compare.get_key())?;
    }
    for op in success.iter().chain(failure) {
        match &op.request {
            Some(RequestOp_oneof_request::request_range(range)) => check_key(range.get_key())?,
            Some(RequestOp_oneof_request::request_put(put)) => check_put(put)?,
            Some(RequestOp_oneof_request::request_delete_range(delete)) => {
                check_key(delete.get_key())?;
            }
            Some(RequestOp_oneof_request::request_txn(txn)) => {
                check_txn(txn, operations_max, left)?;
            }
            // An operation without a kind asks for nothing that could be named.
            None => return Err(EtcdError::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that operations may write, whichever branches are taken.
#[derive(Default)]
struct Footprint {
    puts: BTreeSet<Vec<u8>>,
    deletes: Vec<KeyRange>,
}

impl Footprint {
    /// Merges both, unless one puts a key that the other writes. Both may delete the same key.
    fn join(&mut self, other: Footprint) -> EtcdResult<()> {
        let put_twice = other.puts.iter().any(|key| self.puts.contains(key));
        if put_twice || self.deletes_any(&other.puts) || other.deletes_any(&self.puts) {
            return Err(EtcdError::DuplicateKey);
        }
        self.merge(other);
        Ok(())
    }

    fn merge(&mut self, other: Footprint) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }

    fn deletes_any(&self, puts: &BTreeSet<Vec<u8>>) -> bool {
        let hits = |range: &KeyRange| {
            let bounds = range.bounds();
            bounds.is_some_and(|bounds| puts.range::<[u8], _>(bounds).next().is_some())
        };
        self.deletes.iter().any(hits)
    }
}

/// Returns the keys that these operations may write, and rejects writing a key twice. The branches
/// of a nested transaction exclude each other, so they may share keys.
fn footprint(ops: &[RequestOp]) -> EtcdResult<Footprint> {
    let mut all = Footprint::default();
    for op in ops {
        let mut one = Footprint::default();
        match &op.request {
            Some(RequestOp_oneof_request::request_put(put)) => {
                one.puts.insert(put.get_key().to_vec());
            }
            Some(RequestOp_oneof_request::request_delete_range(delete)) => {
                let range = KeyRange::new(delete.get_key(), delete.get_range_end());
                one.deletes.push(range);
            }
            Some(RequestOp_oneof_request::request_txn(txn)) => {
                one = footprint(txn.get_success())?;
                one.merge(footprint(txn.get_failure())?);
            }
            Some(RequestOp_oneof_request::request_range(_)) | None => {}
        }
        all.join(one)?;
    }
    Ok(all)
}

/// A transaction being planned.
struct Plan<'a> {
    state: &'a EtcdState,
    /// The revision that its writes will have.
    revision: i64,
    /// Keys that it wrote, as they are now.
    overlay: BTreeMap<Vec<u8>, Option<KeyValue>>,
    writes: Vec<KeyWrite>,
    /// How much more may be stored.
    free_bytes: usize,
    /// The remaining size budget of the response.
    response_bytes: usize,
    scanned: ScannedKeys,
}

impl<'a> Plan<'a> {
    fn new(state: &'a EtcdState) -> Plan<'a> {
        let limits = &state.limits;
        Plan {
            state,
            revision: state.revision + 1,
            overlay: BTreeMap::new(),
            writes: Vec::new(),
            free_bytes: state.free_bytes(),
            response_bytes: limits.response_bytes_max,
            scanned: ScannedKeys::default(),
        }
    }

    fn changes(self) -> Vec<EtcdChange> {
        let revision = self.revision;
        let writes = (0..).zip(self.writes);
        writes
            .map(|(sub, write)| EtcdChange::Write(Position { revision, sub }, write))
            .collect()
    }

    /// Returns the revision that a response reports at this point.
    fn current_revision(&self) -> i64 {
        self.revision - i64::from(self.writes.is_empty())
    }

    fn found(&self, key: &[u8]) -> Option<Found<'_>> {
        match self.overlay.get(key) {
            Some(written) => written.as_ref().map(Found::of_message),
            None => self.state.found(key),
        }
    }

    /// Returns the keys of the range that this transaction has written, as they are now.
    fn written_in(&self, range: &KeyRange) -> btree_map::Range<'_, Vec<u8>, Option<KeyValue>> {
        range
            .bounds()
            .map(|bounds| self.overlay.range::<[u8], _>(bounds))
            .unwrap_or_default()
    }

    /// Returns the keys that exist in the range after the writes so far, in key order.
    fn find(&self, range: &KeyRange) -> Vec<Found<'_>> {
        let stored = self.state.find(range, self.state.revision, &self.scanned);
        let mut found: Vec<Found<'_>> = stored
            .filter(|found| !self.overlay.contains_key(found.key))
            .collect();

        for (_, written) in self.written_in(range) {
            found.extend(written.as_ref().map(Found::of_message));
        }

        // The list consists of two sorted runs, which a stable sort merges in linear time.
        found.sort_by_key(|found| found.key);
        found
    }

    fn put(&mut self, request: &PutRequest) -> EtcdResult<PutResponse> {
        let key = request.get_key();
        let lease = request.get_lease();
        if lease != 0 && self.state.leases.get(lease).is_none() {
            return Err(EtcdError::LeaseNotFound);
        }
        let previous = self.found(key);
        if previous.is_none() && (request.get_ignore_value() || request.get_ignore_lease()) {
            return Err(EtcdError::KeyNotFound);
        }
        let mut kv = KeyValue::default();
        kv.set_key(key.to_vec());
        kv.set_mod_revision(self.revision);
        kv.set_create_revision(previous.map_or(self.revision, |old| old.create_revision));
        kv.set_version(previous.map_or(1, |old| old.count + 1));
        kv.set_lease(match previous {
            Some(old) if request.get_ignore_lease() => old.lease,
            _ => request.get_lease(),
        });
        kv.set_value(match previous {
            Some(old) if request.get_ignore_value() => old.value.to_vec(),
            _ => request.get_value().to_vec(),
        });
        let freed = previous.map_or(0, |old| write_bytes(old.key.len(), old.value.len()));
        let needed = write_bytes(key.len(), kv.get_value().len());
        let mut response = PutResponse::default();
        if let Some(old) = previous.filter(|_| request.get_prev_kv()) {
            response.set_prev_kv(old.to_message());
        }
        let previous_bytes = if response.has_prev_kv() { freed } else { 0 };
        self.spend_response(previous_bytes)?;
        let free = self.free_bytes + freed;
        // A store that is already over its limit may still shrink.
        if needed > free && needed > freed {
            return Err(EtcdError::NoSpace);
        }
        self.free_bytes = free.saturating_sub(needed);
        self.overlay.insert(key.to_vec(), Some(kv.clone()));
        self.writes.push(KeyWrite::Put(kv));
        response.mut_header().set_revision(self.revision);
        Ok(response)
    }

    fn delete_range(&mut self, request: &DeleteRangeRequest) -> EtcdResult<DeleteRangeResponse> {
        let range = KeyRange::new(request.get_key(), request.get_range_end());
        let found = self.find(&range);
        let mut response = DeleteRangeResponse::default();
        response.set_deleted(i64::try_from(found.len()).unwrap_or(i64::MAX));
        let mut response_bytes = 0;
        if request.get_prev_kv() {
            response_bytes = check_size(found.iter(), self.response_bytes)?;
            response.set_prev_kvs(found.iter().map(|found| found.to_message()).collect());
        }
        let freed: usize = found
            .iter()
            .map(|found| write_bytes(found.key.len(), found.value.len()))
            .sum();
        let keys: Vec<Vec<u8>> = found.iter().map(|found| found.key.to_vec()).collect();
        self.spend_response(response_bytes)?;
        self.free_bytes += freed;
        for key in keys {
            self.overlay.insert(key.clone(), None);
            self.writes.push(KeyWrite::Delete(key));
        }
        response.mut_header().set_revision(self.current_revision());
        Ok(response)
    }

    fn range(&mut self, request: &RangeRequest) -> EtcdResult<RangeResponse> {
        let range = KeyRange::new(request.get_key(), request.get_range_end());
        let bytes_max = self.response_bytes;
        let sees_writes = request.get_revision() <= 0 && self.written_in(&range).next().is_some();

        let mut response = if sees_writes {
            let found = self.find(&range);
            let count = found.len();
            range_response(request, found.into_iter(), count, bytes_max)?
        } else {
            self.state.read_range(request, bytes_max, &self.scanned)?
        };
        response.mut_header().set_revision(self.current_revision());

        let kvs = response.get_kvs().iter();
        let bytes = kvs.map(|kv| write_bytes(kv.get_key().len(), kv.get_value().len()));
        self.spend_response(bytes.sum())?;
        Ok(response)
    }

    fn spend_response(&mut self, bytes: usize) -> EtcdResult<()> {
        let left = self.response_bytes.checked_sub(bytes);
        self.response_bytes = left.ok_or(EtcdError::ResponseTooLarge)?;
        Ok(())
    }

    fn txn(&mut self, request: &TxnRequest, path: &Path) -> EtcdResult<TxnResponse> {
        let mut response = TxnResponse::default();
        response.set_succeeded(path.succeeded);
        let mut nested = path.nested.iter();
        for op in branch(request, path.succeeded) {
            let mut op_response = ResponseOp::default();
            match &op.request {
                Some(RequestOp_oneof_request::request_range(range)) => {
                    op_response.set_response_range(self.range(range)?);
                }
                Some(RequestOp_oneof_request::request_put(put)) => {
                    op_response.set_response_put(self.put(put)?);
                }
                Some(RequestOp_oneof_request::request_delete_range(delete)) => {
                    op_response.set_response_delete_range(self.delete_range(delete)?);
                }
                Some(RequestOp_oneof_request::request_txn(txn)) => {
                    let path = nested.next().ok_or(EtcdError::KeyNotFound)?;
                    op_response.set_response_txn(self.txn(txn, path)?);
                }
                None => return Err(EtcdError::KeyNotFound),
            }
            response.mut_responses().push(op_response);
            self.state.check_scanned(&self.scanned)?;
        }
        response.mut_header().set_revision(self.current_revision());
        Ok(response)
    }
}
