//! The ordered waiters of one key. Most keys have one, and some have very many.
//! Must never: interpret a request.

use std::collections::BTreeMap;

use txn_types::TimeStamp;

use super::Wait;

/// The position of a waiter: older transactions first, and within a transaction the earlier
/// request.
pub(super) type Place = (TimeStamp, u64);

/// An ordered map that stores its first entry outside the tree, because a B-tree node allocates
/// space for 11 entries.
#[derive(Debug)]
pub(super) struct Waiters<T> {
    first: Option<(Place, Box<Wait<T>>)>,
    /// The waiters after the first.
    rest: BTreeMap<Place, Box<Wait<T>>>,
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Waiters {
            first: None,
            rest: BTreeMap::new(),
        }
    }
}

impl<T> Waiters<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    pub(super) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    pub(super) fn get_mut(&mut self, place: Place) -> Option<&mut Wait<T>> {
        match &mut self.first {
            Some((first, wait)) if *first == place => Some(wait),
            _ => self.rest.get_mut(&place).map(Box::as_mut),
        }
    }

    pub(super) fn first(&self) -> Option<(Place, &Wait<T>)> {
        self.first.as_ref().map(|(place, wait)| (*place, &**wait))
    }

    pub(super) fn insert(&mut self, place: Place, wait: Wait<T>) {
        let wait = Box::new(wait);
        let behind = match &mut self.first {
            Some((first, _)) if *first < place => Some((place, wait)),
            first => first.replace((place, wait)),
        };
        if let Some((place, wait)) = behind {
            self.rest.insert(place, wait);
        }
    }

    pub(super) fn remove(&mut self, place: Place) -> Option<Wait<T>> {
        let removed = match &self.first {
            Some((first, _)) if *first == place => {
                let next = self.rest.pop_first();
                std::mem::replace(&mut self.first, next).map(|(_, wait)| wait)
            }
            _ => self.rest.remove(&place),
        };
        removed.map(|wait| *wait)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Place, &Wait<T>)> + '_ {
        let rest = self.rest.iter().map(|(place, wait)| (*place, &**wait));
        self.first().into_iter().chain(rest)
    }

    /// The requests of one transaction.
    pub(super) fn of_txn(&self, start_ts: TimeStamp) -> impl Iterator<Item = (Place, &Wait<T>)> {
        let of_txn = (start_ts, 0)..=(start_ts, u64::MAX);
        let first = self.first().filter(|(place, _)| of_txn.contains(place));
        let rest = self.rest.range(of_txn);
        let rest = rest.map(|(place, wait)| (*place, &**wait));
        first.into_iter().chain(rest)
    }
}
