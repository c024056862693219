//! The settings of the SQL statement behind a request, and the warnings that it collects.
//!
//! TiDB does not send its SQL mode, so its default mode is assumed.

use std::cell::Cell;

use runtime::{Clock, Rng};

use crate::meter::memory_limit_exceeded;
use crate::time::Zone;
use crate::{Error, Result, Time, code};

// The bits of `DAGRequest.flags`.
const IGNORE_TRUNCATION: u64 = 1;
const TRUNCATION_WARNS: u64 = 2;
const IN_INSERT: u64 = 8;
const ZERO_IN_DATE_ALLOWED: u64 = 128;
const DIVISION_BY_ZERO_WARNS: u64 = 256;
const IN_LOAD_DATA: u64 = 1024;

/// The state of the evaluation of one request.
pub struct Context {
    /// `DAGRequest.flags`.
    pub flags: u64,
    /// The time zone of the session.
    pub zone: Zone,
    /// The fraction digits that a division adds.
    pub div_precision_increment: u8,
    /// The first `warnings_max` warnings.
    pub warnings: Vec<Error>,
    /// The number of warnings to keep.
    pub warnings_max: usize,
    /// The number of all warnings.
    pub warning_count: u64,
    /// The bytes that the plan may still take while it is built. A `Meter` limits its evaluation.
    pub plan_bytes_left: usize,
    /// The clock of the store.
    pub clock: Clock,
    /// The source of samples and UUIDs.
    pub rng: Rng,
    /// Whether an expression has read the clock or drawn a random number.
    pub is_volatile: Cell<bool>,
}

impl Context {
    /// Returns the context of a strict statement in UTC.
    pub fn new(clock: Clock, rng: Rng) -> Context {
        Context {
            flags: 0,
            zone: Zone::UTC,
            div_precision_increment: 4,
            warnings: Vec::new(),
            warnings_max: 64,
            warning_count: 0,
            plan_bytes_left: usize::MAX,
            clock,
            rng,
            is_volatile: Cell::new(false),
        }
    }

    /// Adds a warning.
    pub fn warn(&mut self, warning: Error) {
        self.warning_count += 1;

        if self.warnings.len() < self.warnings_max {
            self.warnings.push(warning);
        }
    }

    /// Reports a truncated or invalid value: a strict statement fails, and any other continues with
    /// `substitute`.
    pub fn tolerate<T>(&mut self, error: Error, substitute: T) -> Result<T> {
        match self.flags & (IGNORE_TRUNCATION | TRUNCATION_WARNS) {
            0 => return Err(error),
            TRUNCATION_WARNS => self.warn(error),
            _ => {}
        }
        Ok(substitute)
    }

    /// Turns an error into NULL, unless the statement is strict.
    pub fn or_null<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        result.map(Some).or_else(|error| self.tolerate(error, None))
    }

    /// Returns the result of a division by zero.
    pub fn divide_by_zero<T>(&mut self) -> Result<Option<T>> {
        let error = Error::sql(code::DIVISION_BY_ZERO, "Division by 0");
        if self.flags & DIVISION_BY_ZERO_WARNS == 0 {
            return Err(error);
        }

        self.warn(error);
        Ok(None)
    }

    /// Returns whether a date may have a month or a day of zero.
    pub(crate) fn allows_zero_in_date(&self) -> bool {
        self.flags & ZERO_IN_DATE_ALLOWED != 0
    }

    /// Returns whether a negative real number becomes 0 in a cast to an unsigned integer.
    pub fn clips_to_zero(&self) -> bool {
        self.flags & (IN_INSERT | IN_LOAD_DATA) != 0
    }

    /// Charges a part of the plan to `plan_bytes_left`, or fails.
    pub fn charge_plan(&mut self, bytes: usize) -> Result<()> {
        let bytes_left = self.plan_bytes_left.checked_sub(bytes);

        self.plan_bytes_left = bytes_left.ok_or_else(memory_limit_exceeded)?;
        Ok(())
    }

    /// Returns the time in the session's zone.
    pub fn now(&self) -> Time {
        self.is_volatile.set(true);
        self.zone.wall_clock(self.clock.unix_millis() as i64 * 1000)
    }
}

#[cfg(test)]
impl Context {
    pub(crate) fn of_select() -> Context {
        let mut cx = Context::new(runtime::Stepper::new(0).runtime().clock, Rng::from_seed(0));
        cx.flags = TRUNCATION_WARNS | ZERO_IN_DATE_ALLOWED | DIVISION_BY_ZERO_WARNS;
        cx
    }
}
