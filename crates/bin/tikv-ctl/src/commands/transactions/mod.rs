//! Commands that show locks and MVCC records, and end transactions.

pub(crate) mod abort;
pub(crate) mod explain;
pub(crate) mod inspect;
pub(crate) mod lock_view;
pub(crate) mod locks;
pub(crate) mod versions;
