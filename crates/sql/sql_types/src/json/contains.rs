//! JSON_CONTAINS. Its cost can be the product of the sizes of both documents.

use std::collections::HashSet;

use super::build::ENTRY_WORK;
use super::view::{Container, JsonRef, View};
use crate::Result;
use crate::meter::Meter;

/// With this many wanted elements, an index of the outer array pays off.
const INDEXED_ELEMENTS_MIN: usize = 16;
/// The memory of an entry of that index.
const INDEX_ENTRY_BYTES: usize = 64;

/// Returns whether `outer` contains `wanted`.
pub fn contains(outer: JsonRef<'_>, wanted: JsonRef<'_>, meter: &mut Meter) -> Result<bool> {
    meter.work(ENTRY_WORK)?;

    match (outer.view()?, wanted.view()?) {
        (View::Object(outer), View::Object(wanted)) => has_all_members(outer, wanted, meter),
        (View::Array(array), View::Array(wanted)) => has_all_elements(outer, array, wanted, meter),
        (View::Array(array), _) => {
            for element in array.values() {
                if contains(element?, wanted, meter)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        (outer_view, wanted_view) => {
            meter.work(outer.size().min(wanted.size()) / 8)?;
            Ok(outer_view.compare_shallow(wanted_view).is_eq())
        }
    }
}

fn has_all_members(outer: Container<'_>, wanted: Container<'_>, meter: &mut Meter) -> Result<bool> {
    for member in wanted.members() {
        let member = member?;
        meter.work(member.key.len())?;

        match outer.get(member.key)? {
            Some(value) if contains(value, member.value, meter)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// `array` is the view of `outer`.
fn has_all_elements(
    outer: JsonRef<'_>,
    array: Container<'_>,
    wanted: Container<'_>,
    meter: &mut Meter,
) -> Result<bool> {
    let bytes_left = meter.bytes_left;

    // An element with the same bytes contains a wanted one. Only the others need a search.
    let mut identical = HashSet::new();
    if wanted.count() >= INDEXED_ELEMENTS_MIN {
        meter.reserve(array.count() * INDEX_ENTRY_BYTES)?;
        for element in array.values() {
            let element = element?;
            meter.work(ENTRY_WORK + element.size())?;
            identical.insert((element.tag, element.body));
        }
    }

    let mut has_all = true;
    for element in wanted.values() {
        let element = element?;
        meter.work(ENTRY_WORK + element.size())?;

        if !identical.contains(&(element.tag, element.body)) && !contains(outer, element, meter)? {
            has_all = false;
            break;
        }
    }

    meter.bytes_left = bytes_left;
    Ok(has_all)
}
