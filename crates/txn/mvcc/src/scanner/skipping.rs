//! An iterator over the write column family that leaves out the spans which earlier scans have
//! found empty. A span has whole user keys, so the scanner sees them as never written.

use engine_traits::{EngineIterator, Result};
use kv::KeyBounds;

pub(super) type Span = KeyBounds<Vec<u8>>;

pub(super) struct SkippingIterator<I> {
    iter: I,
    /// In ascending order. Usually there are none.
    spans: Vec<Span>,
    /// The last movement has ended in a span that reaches the bound of the scan.
    is_exhausted: bool,
}

/// Returns the span that contains `key`.
fn span_of<'a>(spans: &'a [Span], key: &[u8]) -> Option<&'a Span> {
    let is_below = |span: &Span| span.upper.as_deref().is_some_and(|upper| upper <= key);
    let span = spans.get(spans.partition_point(is_below))?;

    let has_begun = span.lower.as_deref().is_none_or(|lower| lower <= key);
    has_begun.then_some(span)
}

/// Moves to the first entry above `span`. Returns `None` if the scan has no keys there.
fn seek_above(iter: &mut impl EngineIterator, span: &Span) -> Result<Option<bool>> {
    span.upper
        .as_ref()
        .map(|upper| iter.seek(upper))
        .transpose()
}

/// Moves to the last entry below `span`. Returns `None` if the scan has no keys there.
fn seek_below(iter: &mut impl EngineIterator, span: &Span) -> Result<Option<bool>> {
    let Some(lower) = &span.lower else {
        return Ok(None);
    };

    match iter.seek_for_prev(lower)? && iter.key() == lower {
        true => iter.prev().map(Some),
        false => Ok(Some(iter.valid())),
    }
}

impl<I: EngineIterator> SkippingIterator<I> {
    pub(super) fn new(iter: I, spans: Vec<Span>) -> Self {
        SkippingIterator {
            iter,
            spans,
            is_exhausted: false,
        }
    }

    /// Completes a movement with this outcome: leaves each span that it has ended in.
    #[inline(never)]
    fn leave_spans(
        &mut self,
        mut outcome: Option<bool>,
        leave: fn(&mut I, &Span) -> Result<Option<bool>>,
    ) -> Result<bool> {
        while outcome == Some(true)
            && let Some(span) = span_of(&self.spans, self.iter.key())
        {
            outcome = leave(&mut self.iter, span)?;
        }

        self.is_exhausted = outcome.is_none();
        Ok(outcome == Some(true))
    }
}

/// A seek that begins in a span goes straight to its other end. The engine would otherwise pass the
/// tombstones that GC has left there.
impl<I: EngineIterator> EngineIterator for SkippingIterator<I> {
    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        let outcome = match span_of(&self.spans, key) {
            Some(span) => seek_above(&mut self.iter, span)?,
            None => Some(self.iter.seek(key)?),
        };
        self.leave_spans(outcome, seek_above)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        let outcome = match span_of(&self.spans, key) {
            Some(span) => seek_below(&mut self.iter, span)?,
            None => Some(self.iter.seek_for_prev(key)?),
        };
        self.leave_spans(outcome, seek_below)
    }

    fn seek_to_first(&mut self) -> Result<bool> {
        let outcome = match self.spans.first().filter(|span| span.lower.is_none()) {
            Some(span) => seek_above(&mut self.iter, span)?,
            None => Some(self.iter.seek_to_first()?),
        };
        self.leave_spans(outcome, seek_above)
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        let outcome = match self.spans.last().filter(|span| span.upper.is_none()) {
            Some(span) => seek_below(&mut self.iter, span)?,
            None => Some(self.iter.seek_to_last()?),
        };
        self.leave_spans(outcome, seek_below)
    }

    #[inline]
    fn next(&mut self) -> Result<bool> {
        if self.spans.is_empty() {
            return self.iter.next();
        }

        let outcome = (!self.is_exhausted).then(|| self.iter.next()).transpose()?;
        self.leave_spans(outcome, seek_above)
    }

    #[inline]
    fn prev(&mut self) -> Result<bool> {
        if self.spans.is_empty() {
            return self.iter.prev();
        }

        let outcome = (!self.is_exhausted).then(|| self.iter.prev()).transpose()?;
        self.leave_spans(outcome, seek_below)
    }

    #[inline]
    fn valid(&self) -> bool {
        !self.is_exhausted && self.iter.valid()
    }

    #[inline]
    fn key(&self) -> &[u8] {
        if self.is_exhausted {
            &[]
        } else {
            self.iter.key()
        }
    }

    #[inline]
    fn value(&self) -> &[u8] {
        if self.is_exhausted {
            &[]
        } else {
            self.iter.value()
        }
    }
}
