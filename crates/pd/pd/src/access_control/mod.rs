//! PD's part in access control: it stores the policy, sends it to all servers, and checks what the
//! requests to its own port name.

mod changes;
mod distribution;
mod etcd_claims;
mod gc_claims;
mod region_claims;

pub(crate) use self::changes::{Change, ChangeError, apply};
pub(crate) use self::distribution::{Distribution, Pending, Servers, reconcile, run, spread};
pub(crate) use self::etcd_claims::{EtcdClaim, EtcdClaims, etcd_range};
pub(crate) use self::gc_claims::GcClaim;
pub(crate) use self::region_claims::may_see_gap;
