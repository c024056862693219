//! The scanner of `KvScan`, which leaves out the reserved keys unless the request asks for them.
//!
//! They may be millions. So at the first one it opens a new scanner beyond them.

use std::ops::ControlFlow;

use kv::Snapshot;
use kvproto_core::kvrpcpb::Context;
use mvcc::{Direction, Error, ReadView, Result, Row, Scanner, Statistics, Stop};
use txn_types::{Key, reserved};

/// What a scan does with reserved keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReservedKeys {
    Skipped,
    Returned,
}

impl ReservedKeys {
    pub(crate) fn of(ctx: &Context) -> ReservedKeys {
        match ctx.get_request_source() == reserved::SCAN_SOURCE {
            true => ReservedKeys::Returned,
            false => ReservedKeys::Skipped,
        }
    }
}

/// Why the inner scanner was stopped at a row.
enum Interruption<B> {
    ByVisitor(B),
    AtReservedKey(Vec<u8>),
}

pub(crate) struct ClientScanner<S: Snapshot> {
    scanner: Scanner<S>,
    reserved_keys: ReservedKeys,
    snapshot: S,
    view: ReadView,
    direction: Direction,
    /// The range of `scanner`.
    lower: Option<Key>,
    upper: Option<Key>,
    /// Those of the scanners before it.
    statistics: Statistics,
}

impl<S: Snapshot> ClientScanner<S> {
    pub(crate) fn new(
        snapshot: S,
        view: ReadView,
        direction: Direction,
        lower: Option<Key>,
        upper: Option<Key>,
        reserved_keys: ReservedKeys,
    ) -> Result<Self> {
        let range = (lower.clone(), upper.clone());

        Ok(ClientScanner {
            scanner: Scanner::new(snapshot.clone(), view.clone(), direction, range)?,
            reserved_keys,
            snapshot,
            view,
            direction,
            lower,
            upper,
            statistics: Statistics::default(),
        })
    }

    /// See [`Scanner::lend`].
    pub(crate) fn lend<B>(
        &mut self,
        keys: &mut usize,
        mut visit: impl FnMut(Row<'_>) -> ControlFlow<B>,
    ) -> Result<Stop<B>> {
        let skips_reserved = self.reserved_keys == ReservedKeys::Skipped;
        let is_skipped = |key: &[u8]| skips_reserved && reserved::is_reserved(key);

        loop {
            let stop = self.scanner.lend(keys, |row| match is_skipped(row.key) {
                true => ControlFlow::Break(Interruption::AtReservedKey(row.key.to_vec())),
                false => visit(row).map_break(Interruption::ByVisitor),
            });

            let reserved_key = match stop {
                Ok(Stop::Break(Interruption::AtReservedKey(key))) => key,
                Err(Error::KeyIsLocked(lock)) if is_skipped(&lock.key) => lock.key,
                Ok(Stop::Break(Interruption::ByVisitor(value))) => return Ok(Stop::Break(value)),
                Ok(Stop::End) => return Ok(Stop::End),
                Ok(Stop::Pause) => return Ok(Stop::Pause),
                Err(error) => return Err(error),
            };

            self.narrow_beyond(&reserved_key);
            if self.is_range_empty() {
                return Ok(Stop::End);
            }
            self.reopen()?;
        }
    }

    fn narrow_beyond(&mut self, reserved_key: &[u8]) {
        let skipped = reserved::range_near(reserved_key);

        match self.direction {
            Direction::Forward => self.lower = Some(Key::from_raw(&skipped.end)),
            Direction::Backward => self.upper = Some(Key::from_raw(&skipped.start)),
        }
    }

    fn is_range_empty(&self) -> bool {
        let bounds = self.lower.as_ref().zip(self.upper.as_ref());
        bounds.is_some_and(|(lower, upper)| lower >= upper)
    }

    fn reopen(&mut self) -> Result<()> {
        self.statistics.add(&self.scanner.take_statistics());

        let snapshot = self.snapshot.clone();
        let range = (self.lower.clone(), self.upper.clone());
        self.scanner = Scanner::new(snapshot, self.view.clone(), self.direction, range)?;
        Ok(())
    }

    pub(crate) fn take_statistics(&mut self) -> Statistics {
        self.statistics.add(&self.scanner.take_statistics());
        std::mem::take(&mut self.statistics)
    }
}
