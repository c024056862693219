//! Converts a prewrite request into the command, and rejects inconsistent requests.
//! Must never: read data or configuration.

use kvproto_core::kvrpcpb::{
    self, Op, PrewriteRequest, PrewriteRequest_PessimisticAction as Action,
};
use txn_types::{Key, Mutation, MutationOp, TimeStamp};

use super::prewrite::Prewrite;
use super::take_context;
use crate::limits::check_ts;
use crate::txn::actions::commit_mode::CommitKind;
use crate::txn::actions::prewrite::{KeyPrewrite, PessimisticAction};
use crate::{Error, Result};

pub(super) fn invalid<T>(what: impl Into<String>) -> Result<T> {
    Err(Error::InvalidRequest(what.into()))
}

impl TryFrom<PrewriteRequest> for Prewrite {
    type Error = Error;

    fn try_from(mut req: PrewriteRequest) -> Result<Self> {
        if !req.get_txn_file_chunks().is_empty() {
            let what = "file-based transactions (txn_file_chunks)";
            return Err(Error::Unsupported(what.to_owned()));
        }

        let start_ts = TimeStamp::from(req.get_start_version());
        check_ts("start_version", start_ts)?;

        // In these fields, zero means none.
        let for_update_ts = TimeStamp::from(req.get_for_update_ts());
        let min_commit_ts = TimeStamp::from(req.get_min_commit_ts());
        for (field, ts) in [
            ("for_update_ts", for_update_ts),
            ("min_commit_ts", min_commit_ts),
        ] {
            if !ts.is_zero() {
                check_ts(field, ts)?;
            }
        }

        let keys = take_keys(&mut req)?;

        Ok(Self {
            ctx: take_context(req.context.take()),
            kind: commit_kind(&req),
            keys,
            primary: req.take_primary_lock(),
            start_ts,
            lock_ttl: req.get_lock_ttl(),
            txn_size: req.get_txn_size(),
            for_update_ts,
            min_commit_ts,
            max_commit_ts: req.get_max_commit_ts().into(),
            secondaries: req.take_secondaries().into_vec(),
            assertion_level: req.get_assertion_level().into(),
            skip_constraint_check: req.get_skip_constraint_check(),
        })
    }
}

/// Takes the mutations, each with the checks that a pessimistic transaction requests for it.
fn take_keys(req: &mut PrewriteRequest) -> Result<Vec<KeyPrewrite>> {
    let actions = pessimistic_actions(req)?;

    let mut keys = Vec::with_capacity(actions.len());
    for (wire, action) in req.take_mutations().into_iter().zip(actions) {
        keys.push(KeyPrewrite {
            mutation: mutation(wire)?,
            action,
            expected_for_update_ts: None,
        });
    }

    for constraint in req.get_for_update_ts_constraints() {
        let index = constraint.get_index() as usize;
        let Some(key) = keys.get_mut(index) else {
            return invalid(format!("for_update_ts_constraints: no mutation {index}"));
        };
        key.expected_for_update_ts = Some(constraint.get_expected_for_update_ts().into());
    }
    Ok(keys)
}

/// Returns the requested commit mode. 1PC falls back to 2PC, not to async commit, whose
/// `min_commit_ts` the client would treat as an error.
fn commit_kind(req: &PrewriteRequest) -> CommitKind {
    if req.get_try_one_pc() {
        CommitKind::OnePhase
    } else if req.get_use_async_commit() {
        CommitKind::Async
    } else {
        CommitKind::TwoPhase
    }
}

/// Returns the pessimistic action of each mutation. Missing entries mean `Skip`.
///
/// The Rust client splits the keys of a transaction by region, but sends each region the list for
/// all keys. That is unambiguous as long as all entries are equal.
fn pessimistic_actions(req: &PrewriteRequest) -> Result<Vec<PessimisticAction>> {
    let given = req.get_pessimistic_actions();
    let mutations = req.get_mutations().len();
    if given.len() > mutations && given.windows(2).any(|pair| pair[0] != pair[1]) {
        return invalid(format!(
            "{} pessimistic_actions for {mutations} mutations",
            given.len()
        ));
    }

    let mut actions: Vec<_> = given.iter().map(|action| from_wire(*action)).collect();
    actions.resize(mutations, PessimisticAction::Skip);
    if req.get_for_update_ts() == 0 {
        // An optimistic transaction locked nothing before.
        actions.fill(PessimisticAction::Skip);
    }
    Ok(actions)
}

fn from_wire(action: Action) -> PessimisticAction {
    match action {
        Action::SKIP_PESSIMISTIC_CHECK => PessimisticAction::Skip,
        Action::DO_PESSIMISTIC_CHECK => PessimisticAction::CheckLock,
        Action::DO_CONSTRAINT_CHECK => PessimisticAction::CheckConstraint,
    }
}

/// Converts a mutation of a prewrite or a flush.
pub(super) fn mutation(mut wire: kvrpcpb::Mutation) -> Result<Mutation> {
    let op = match wire.get_op() {
        Op::Put => MutationOp::Put,
        Op::Del => MutationOp::Delete,
        Op::Lock => MutationOp::Lock,
        Op::SharedLock => MutationOp::SharedLock,
        Op::Insert => MutationOp::Insert,
        Op::CheckNotExists => MutationOp::CheckNotExists,
        op @ (Op::SharedPessimisticLock | Op::PessimisticLock | Op::Rollback) => {
            return invalid(format!("prewrite with mutation type {op:?}"));
        }
    };

    let value = if op.has_value() {
        wire.take_value()
    } else {
        Vec::new()
    };
    let mut mutation = Mutation::new(op, Key::from_raw(wire.get_key()), value);
    mutation.assertion = wire.get_assertion().into();
    Ok(mutation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extra_pessimistic_actions_are_accepted_if_all_are_equal() {
        let expected = |given: &[Action], mutations: usize| {
            let mut request = PrewriteRequest::default();
            request.set_for_update_ts(1);
            request.set_pessimistic_actions(given.to_vec());
            let mutation = kvrpcpb::Mutation::default();
            request.set_mutations(vec![mutation; mutations].into());
            pessimistic_actions(&request).ok()
        };
        let (locked, checked) = (Action::DO_PESSIMISTIC_CHECK, Action::DO_CONSTRAINT_CHECK);
        let lock = PessimisticAction::CheckLock;
        assert_eq!(expected(&[locked; 3], 2), Some(vec![lock; 2]));
        assert_eq!(expected(&[locked, locked, checked], 2), None);
        let padded = vec![lock, PessimisticAction::Skip];
        assert_eq!(expected(&[locked], 2), Some(padded));
    }
}
