//! A tree of memory quotas. It counts bytes and allocates nothing: the code that holds memory
//! holds a [`Reservation`] of the same size.
//!
//! A process has one root. Each component has a child of the root, and each connection may have a
//! *share* of its component's quota. A reservation counts against its quota and all the ancestors,
//! and must fit into each of them. The capacities of the children may therefore add up to more
//! than the capacity of their parent.
//!
//! Reserving and releasing cost one atomic update for each level of the tree, and take no lock
//! unless a task waits for room.
//!
//! A task must not wait for room while it holds a reservation of the same tree. Two such tasks
//! could wait for each other forever, so [`Reservation::grow`] fails instead of waiting.

mod alarm;
mod reservation;
mod usage;
mod waiters;

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;

use parking_lot::Mutex;

use self::alarm::Alarm;
pub use self::reservation::Reservation;
pub use self::usage::Usage;
use self::waiters::Waiters;

/// A reservation did not fit. Nothing has been reserved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("memory quota `{name}` exceeded, capacity: {capacity} bytes")]
#[non_exhaustive]
pub struct QuotaExceeded {
    /// The name of the quota that is full, which may be an ancestor of the one that was asked.
    pub name: Arc<str>,
    /// The capacity of that quota in bytes.
    pub capacity: usize,
}

/// The role of a quota in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The quota of the process or of one of its components. There are few, with fixed names.
    Component,
    /// The quota of one connection or client.
    Share,
}

struct Node {
    name: Arc<str>,
    kind: Kind,
    parent: Option<Quota>,
    capacity: AtomicUsize,
    /// The bytes of all reservations of this quota and its descendants.
    used: AtomicUsize,
    /// A child removes its entry when it is dropped, so no child may be dropped under this lock.
    children: Mutex<BTreeMap<Arc<str>, Weak<Node>>>,
    waiters: Waiters,
    alarm: Alarm,
}

impl Drop for Node {
    fn drop(&mut self) {
        let Some(parent) = &self.parent else {
            return;
        };

        // Another thread may already have created a new child of the same name.
        let mut siblings = parent.node.children.lock();
        let entry = siblings.get(&self.name);
        if entry.is_some_and(|node| node.strong_count() == 0) {
            siblings.remove(&self.name);
        }
    }
}

/// A named budget of bytes. Clones share the budget.
#[derive(Clone)]
pub struct Quota {
    node: Arc<Node>,
}

impl Quota {
    /// Creates the root of a new tree.
    pub fn root(name: &str, capacity: usize) -> Quota {
        Quota::new(name, Kind::Component, None, capacity)
    }

    /// Returns the child with this name, and creates it with `capacity` if it does not exist. A
    /// child exists as long as a clone, a reservation or a descendant of it does.
    pub fn child(&self, name: &str, capacity: usize) -> Quota {
        self.find_or_create(name, Kind::Component, capacity)
    }

    /// Returns the share of the connection or client `holder`, like [`Quota::child`].
    ///
    /// A share differs from a child in one rule: its only reservation may exceed its capacity. So
    /// a small share limits how much a client holds at once, but not the size of one request.
    pub fn share(&self, holder: &str, capacity: usize) -> Quota {
        self.find_or_create(holder, Kind::Share, capacity)
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.node.name
    }

    /// Returns the capacity in bytes.
    pub fn capacity(&self) -> usize {
        self.node.capacity.load(Ordering::SeqCst)
    }

    /// Changes the capacity. Existing reservations keep their bytes.
    pub fn set_capacity(&self, capacity: usize) {
        self.node.capacity.store(capacity, Ordering::SeqCst);
        self.node.waiters.wake_all();
    }

    /// Returns the bytes reserved in this quota and its descendants. Forced charges can raise them
    /// above the capacity.
    pub fn used(&self) -> usize {
        self.node.used.load(Ordering::SeqCst)
    }

    /// Returns the bytes that are free both in this quota and in all its ancestors.
    pub fn available(&self) -> usize {
        self.path_to_root().map(Quota::room).min().unwrap_or(0)
    }

    /// Reserves `bytes` until the reservation is dropped.
    ///
    /// # Errors
    /// Fails at once if the bytes do not fit into this quota or into an ancestor.
    pub fn reserve(&self, bytes: usize) -> Result<Reservation, QuotaExceeded> {
        let mut reservation = Reservation::empty(self);
        reservation.grow(bytes)?;
        Ok(reservation)
    }

    /// Charges `bytes` even beyond the capacity. This is for memory that already exists and cannot
    /// be dropped, such as the response to an executed request. Later reservations find less room.
    pub fn charge(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation::empty(self);
        reservation.force_grow(bytes);
        reservation
    }

    /// Waits until `bytes` fit, and reserves them. The future holds nothing while it waits, and may
    /// be dropped at any time. Small reservations can overtake a large one, so the caller needs a
    /// timeout.
    ///
    /// # Errors
    /// Fails at once if the bytes would not fit even into an empty tree.
    pub async fn reserve_when_free(&self, bytes: usize) -> Result<Reservation, QuotaExceeded> {
        loop {
            let too_small = self.path_to_root().find(|quota| !quota.admits(0, 0, bytes));
            if let Some(quota) = too_small {
                return Err(quota.exceeded());
            }

            let full = match self.try_add(0, bytes) {
                Ok(()) => return Ok(Reservation::of_added(self, bytes)),
                Err(full) => full,
            };

            let woken = full.node.waiters.register(bytes);

            // A release between the attempt and the registration has woken nobody.
            if !full.admits(full.used(), 0, bytes) {
                // The sender is never dropped without a reason to try again.
                let _ = woken.await;
            }
        }
    }

    /// Waits until more than `bytes` are in use. Only one task at a time may do so for a quota.
    pub async fn until_used_above(&self, bytes: usize) {
        let alarm = &self.node.alarm;

        poll_fn(|cx| {
            alarm.arm(bytes, cx.waker());
            if self.used() <= bytes {
                return Poll::Pending;
            }

            alarm.disarm();
            Poll::Ready(())
        })
        .await;
    }

    fn new(name: &str, kind: Kind, parent: Option<Quota>, capacity: usize) -> Quota {
        let node = Node {
            name: name.into(),
            kind,
            parent,
            capacity: AtomicUsize::new(capacity),
            used: AtomicUsize::new(0),
            children: Mutex::default(),
            waiters: Waiters::default(),
            alarm: Alarm::new(),
        };
        Quota {
            node: Arc::new(node),
        }
    }

    fn find_or_create(&self, name: &str, kind: Kind, capacity: usize) -> Quota {
        let mut children = self.node.children.lock();
        if let Some(node) = children.get(name).and_then(Weak::upgrade) {
            return Quota { node };
        }

        let child = Quota::new(name, kind, Some(self.clone()), capacity);
        children.insert(child.node.name.clone(), Arc::downgrade(&child.node));
        child
    }

    /// Returns this quota, then its parent, and so on.
    fn path_to_root(&self) -> impl Iterator<Item = &Quota> {
        std::iter::successors(Some(self), |quota| quota.node.parent.as_ref())
    }

    /// Returns the free bytes of this quota alone.
    fn room(&self) -> usize {
        self.capacity().saturating_sub(self.used())
    }

    /// Returns whether a reservation of `held` bytes may grow by `bytes` while `used` are in use.
    fn admits(&self, used: usize, held: usize, bytes: usize) -> bool {
        let Some(total) = used.checked_add(bytes) else {
            return false;
        };

        let is_alone_in_share = self.node.kind == Kind::Share && used == held;
        total <= self.capacity() || is_alone_in_share
    }

    /// Adds `bytes` at every level, for a reservation that already has `held`. If a level is full,
    /// adds nothing and returns that level.
    fn try_add(&self, held: usize, bytes: usize) -> Result<(), &Quota> {
        for (level, quota) in self.path_to_root().enumerate() {
            let add = |used: usize| quota.admits(used, held, bytes).then(|| used + bytes);
            let counter = &quota.node.used;
            let added = counter.try_update(Ordering::SeqCst, Ordering::SeqCst, add);

            let Ok(used_before) = added else {
                for lower in self.path_to_root().take(level) {
                    lower.subtract_here(bytes);
                }
                return Err(quota);
            };

            quota.node.alarm.on_growth(used_before + bytes);
        }
        Ok(())
    }

    fn force_add(&self, bytes: usize) {
        for quota in self.path_to_root() {
            let used_before = quota.node.used.fetch_add(bytes, Ordering::SeqCst);
            quota
                .node
                .alarm
                .on_growth(used_before.saturating_add(bytes));
        }
    }

    fn subtract(&self, bytes: usize) {
        for quota in self.path_to_root() {
            quota.subtract_here(bytes);
        }
    }

    /// Subtracts `bytes` at this level only, and wakes the waiters that now fit.
    fn subtract_here(&self, bytes: usize) {
        self.node.used.fetch_sub(bytes, Ordering::SeqCst);

        let fits = |wanted: usize| self.admits(self.used(), 0, wanted);
        self.node.waiters.wake_if(fits);
    }

    fn exceeded(&self) -> QuotaExceeded {
        QuotaExceeded {
            name: self.node.name.clone(),
            capacity: self.capacity(),
        }
    }
}

impl fmt::Debug for Quota {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Quota")
            .field("name", &self.name())
            .field("used", &self.used())
            .field("capacity", &self.capacity())
            .finish()
    }
}

#[cfg(test)]
mod tests;
