//! Finds the values that a path selects in a document.

use std::collections::HashSet;

use super::build::ENTRY_WORK;
use super::path::{Leg, Path};
use super::view::{Container, JsonRef};
use crate::Result;
use crate::meter::Meter;

/// The memory of a selected value: its place in a growing vector, and in a set of addresses.
const SELECTED_BYTES: usize = 64;

/// Where a leg without wildcards leads from a value.
pub(super) enum Step<'a> {
    /// To the value at this index of the container.
    Child(Container<'a>, usize),
    /// To the value itself.
    Same,
    Nowhere,
}

/// Follows a leg that names one member or element.
#[inline]
pub(super) fn step<'a>(value: JsonRef<'a>, leg: &Leg) -> Result<Step<'a>> {
    let container = value.container()?;
    let is_array = container.is_some_and(|container| !container.is_object);

    let index = match (leg, container) {
        (Leg::Member(name), Some(object)) if !is_array => object.position(name)?,
        (Leg::Element(index), Some(array)) if is_array => index.within(array.count()),
        _ if leg.selects_non_array() => return Ok(Step::Same),
        _ => None,
    };

    Ok(match container.zip(index) {
        Some((container, index)) => Step::Child(container, index),
        None => Step::Nowhere,
    })
}

/// Returns the value at a path. Fails if the path has a wildcard or a range.
#[inline]
pub fn find<'a>(document: JsonRef<'a>, path: &Path) -> Result<Option<JsonRef<'a>>> {
    let mut value = document;

    for leg in &path.single()?.legs {
        match step(value, leg)? {
            Step::Child(container, index) => value = container.value(index)?,
            Step::Same => {}
            Step::Nowhere => return Ok(None),
        }
    }
    Ok(Some(value))
}

/// The values that one leg selects.
struct Selection<'a, 'm> {
    values: Vec<JsonRef<'a>>,
    /// The addresses of the values that `**` has visited. Each value has its own.
    visited: HashSet<*const u8>,
    meter: &'m mut Meter,
}

impl<'a> Selection<'a, '_> {
    fn add(&mut self, value: JsonRef<'a>) -> Result<()> {
        self.meter.reserve(SELECTED_BYTES)?;
        self.meter.work(ENTRY_WORK)?;

        self.values.push(value);
        Ok(())
    }

    fn add_all(&mut self, mut values: impl Iterator<Item = Result<JsonRef<'a>>>) -> Result<()> {
        values.try_for_each(|value| self.add(value?))
    }

    /// Adds a value and all that it contains, parents first, unless they are added already.
    fn add_descendants(&mut self, value: JsonRef<'a>) -> Result<()> {
        if !self.visited.insert(value.body.as_ptr()) {
            return Ok(());
        }
        self.add(value)?;

        for inner in value.container()?.unwrap_or_default().values() {
            self.add_descendants(inner?)?;
        }
        Ok(())
    }

    fn follow(&mut self, value: JsonRef<'a>, leg: &Leg) -> Result<()> {
        self.meter.work(ENTRY_WORK)?;

        match (leg, value.array()?) {
            (Leg::Descendants, _) => self.add_descendants(value),
            (Leg::AllMembers, _) => self.add_all(value.object()?.unwrap_or_default().values()),
            (Leg::AllElements, Some(array)) => self.add_all(array.values()),
            (Leg::Range(first, last), Some(array)) => {
                let indexes = first.range_to(*last, array.count());
                self.add_all(indexes.map(|index| array.value(index)))
            }
            _ => match step(value, leg)? {
                Step::Child(container, index) => self.add(container.value(index)?),
                Step::Same => self.add(value),
                Step::Nowhere => Ok(()),
            },
        }
    }
}

/// Returns the values that a path selects, each once. Their memory stays reserved.
pub fn select<'a>(
    document: JsonRef<'a>,
    path: &Path,
    meter: &mut Meter,
) -> Result<Vec<JsonRef<'a>>> {
    let bytes_left = meter.bytes_left;
    let mut values = vec![document];

    for leg in &path.legs {
        let mut selection = Selection {
            values: Vec::new(),
            visited: HashSet::new(),
            meter,
        };
        for value in values {
            selection.follow(value, leg)?;
        }

        values = selection.values;
        meter.bytes_left = bytes_left;
        meter.reserve(values.len() * SELECTED_BYTES)?;
    }

    // `$**[0]` reaches the first element of an array from the array, and from the element itself.
    if path.legs.contains(&Leg::Descendants) {
        let mut seen = HashSet::new();
        values.retain(|value| seen.insert(value.body.as_ptr()));
    }
    Ok(values)
}
