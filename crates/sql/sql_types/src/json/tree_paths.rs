//! Paths on trees. The tests hold `select` and `edit`, which work in place, against this code.

use std::collections::HashSet;

use super::path::{Edit, Leg, Path};
use super::{DEPTH_MAX, Json, too_deep};
use crate::Result;

/// Adds a value and all that it contains, unless they have been `seen`.
fn descend<'a>(value: &'a Json, seen: &mut HashSet<*const Json>, found: &mut Vec<&'a Json>) {
    if !seen.insert(value) {
        return;
    }
    found.push(value);

    let children: Vec<&Json> = match value {
        Json::Array(elements) => elements.iter().collect(),
        Json::Object(members) => members.values().collect(),
        _ => return,
    };
    for child in children {
        descend(child, seen, found);
    }
}

fn find_mut<'a>(legs: &[Leg], document: &'a mut Json) -> Option<&'a mut Json> {
    let mut value = document;

    for leg in legs {
        value = match (leg, value) {
            (Leg::Member(name), Json::Object(members)) => members.get_mut(name)?,
            (Leg::Element(index), Json::Array(elements)) => {
                let offset = index.within(elements.len())?;
                &mut elements[offset]
            }
            (_, same) if leg.selects_non_array() => same,
            _ => return None,
        };
    }
    Some(value)
}

fn append(target: &mut Json, values: Vec<Json>) {
    let mut elements = std::mem::take(target).into_elements();
    elements.extend(values);

    *target = Json::Array(elements);
}

/// Adds a value at a path that does not exist, if its parent does.
fn add(legs: &[Leg], document: &mut Json, value: Json) {
    let (last_leg, parent_legs) = legs.split_last().expect("the root always exists");

    match (last_leg, find_mut(parent_legs, document)) {
        (Leg::Member(name), Some(Json::Object(members))) => {
            members.insert(name.clone(), value);
        }
        (Leg::Element(_), Some(parent)) => append(parent, vec![value]),
        _ => {}
    }
}

impl Path {
    /// Returns the values that it selects, each once.
    pub(super) fn select<'a>(&self, document: &'a Json) -> Vec<&'a Json> {
        let mut found = vec![document];

        for leg in &self.legs {
            let mut seen = HashSet::new();
            for value in std::mem::take(&mut found) {
                match (leg, value) {
                    (Leg::Member(name), Json::Object(members)) => found.extend(members.get(name)),
                    (Leg::AllMembers, Json::Object(members)) => found.extend(members.values()),
                    (Leg::AllElements, Json::Array(elements)) => found.extend(elements),
                    (Leg::Element(index), Json::Array(elements)) => {
                        let offset = index.within(elements.len());
                        found.extend(offset.map(|offset| &elements[offset]));
                    }
                    (Leg::Range(first, last), Json::Array(elements)) => {
                        let offsets = first.range_to(*last, elements.len());
                        found.extend(offsets.map(|offset| &elements[offset]));
                    }
                    (Leg::Descendants, _) => descend(value, &mut seen, &mut found),
                    _ if leg.selects_non_array() => found.push(value),
                    _ => {}
                }
            }
        }

        if self.legs.contains(&Leg::Descendants) {
            let mut seen = HashSet::<*const Json>::new();
            found.retain(|value| seen.insert(*value));
        }
        found
    }

    /// Changes a document. Nothing happens if the parent of the path does not exist.
    pub(super) fn edit(&self, document: &mut Json, edit: Edit, value: Json) -> Result<()> {
        // Repeated edits must not build a tree that overflows the stack before it is encoded.
        if self.legs.len() > 2 * DEPTH_MAX {
            return Err(too_deep());
        }

        match (find_mut(&self.single()?.legs, document), edit) {
            (Some(target), Edit::Set | Edit::Replace) => *target = value,
            (Some(target), Edit::Append) => append(target, value.into_elements()),
            (None, Edit::Set | Edit::Insert) => add(&self.legs, document, value),
            (Some(_), Edit::Insert) | (None, Edit::Replace | Edit::Append) => {}
        }
        Ok(())
    }

    /// Removes a value from a document, if it exists.
    pub(super) fn remove(&self, document: &mut Json) -> Result<()> {
        let (last_leg, parent_legs) = self.split_for_removal()?;

        match (last_leg, find_mut(parent_legs, document)) {
            (Leg::Member(name), Some(Json::Object(members))) => {
                members.remove(name);
            }
            (Leg::Element(index), Some(Json::Array(elements))) => {
                if let Some(offset) = index.within(elements.len()) {
                    elements.remove(offset);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
