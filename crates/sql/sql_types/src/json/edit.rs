//! Changes a document at a path: it writes the changed value, and then each container around it.

use super::build::{Document, collect_elements, collect_members, write_array, write_object};
use super::path::{Edit, Leg, Path};
use super::select::{Step, step};
use super::view::{Container, JsonRef, Member};
use crate::Result;
use crate::meter::Meter;

/// A value, and the way to it from the root of its document.
struct Place<'a> {
    value: JsonRef<'a>,
    /// Each container around it from the root down, with the index that leads on.
    ancestors: Vec<(Container<'a>, usize)>,
}

impl<'a> Place<'a> {
    fn find(document: JsonRef<'a>, legs: &[Leg]) -> Result<Option<Place<'a>>> {
        let mut value = document;
        let mut ancestors = Vec::new();

        for leg in legs {
            match step(value, leg)? {
                Step::Child(container, index) => {
                    value = container.value(index)?;
                    ancestors.push((container, index));
                }
                Step::Same => {}
                Step::Nowhere => return Ok(None),
            }
        }
        Ok(Some(Place { value, ancestors }))
    }

    /// Returns the document in which `replacement` has this place.
    fn replace(self, replacement: Document, meter: &mut Meter) -> Result<Document> {
        let bytes_left = meter.bytes_left;
        let mut changed = replacement;

        for (container, index) in self.ancestors.into_iter().rev() {
            let mut members = collect_members(container, meter)?;
            members[index].value = changed.root();

            changed = rewrite(container, members, meter)?;
            changed.keep_only(bytes_left, meter)?;
        }
        Ok(changed)
    }
}

/// Returns a container of the type of `original` with these members.
fn rewrite(
    original: Container<'_>,
    members: Vec<Member<'_>>,
    meter: &mut Meter,
) -> Result<Document> {
    if original.is_object {
        return Document::written(|out| write_object(members, meter, out));
    }

    let elements = Vec::from_iter(members.into_iter().map(|member| member.value));
    Document::written(|out| write_array(&elements, meter, out))
}

/// Returns the array of the elements of `target`, or of `target` itself, followed by `more`.
fn extended(target: JsonRef<'_>, more: &[JsonRef<'_>], meter: &mut Meter) -> Result<Document> {
    let mut elements = Vec::new();
    collect_elements(target, meter, &mut elements)?;
    elements.extend(more);

    Document::written(|out| write_array(&elements, meter, out))
}

/// Returns the changed document, or `None` if the edit changes nothing.
pub fn edit(
    document: JsonRef<'_>,
    path: &Path,
    edit: Edit,
    value: JsonRef<'_>,
    meter: &mut Meter,
) -> Result<Option<Document>> {
    let legs = &path.single()?.legs;

    let Some(place) = Place::find(document, legs)? else {
        return match edit {
            Edit::Set | Edit::Insert => add(document, legs, value, meter),
            Edit::Replace | Edit::Append => Ok(None),
        };
    };

    let replacement = match edit {
        Edit::Insert => return Ok(None),
        Edit::Set | Edit::Replace => Document::copy(value, meter)?,
        Edit::Append => {
            // Unlike MySQL, TiDB appends the elements of an array: `[1]` and `[2]` give `[1, 2]`.
            let mut more = Vec::new();
            collect_elements(value, meter, &mut more)?;
            extended(place.value, &more, meter)?
        }
    };
    place.replace(replacement, meter).map(Some)
}

/// Adds a value at a path that does not exist, if its parent does.
fn add(
    document: JsonRef<'_>,
    legs: &[Leg],
    value: JsonRef<'_>,
    meter: &mut Meter,
) -> Result<Option<Document>> {
    let (last_leg, parent_legs) = legs.split_last().expect("the root always exists");
    let Some(parent) = Place::find(document, parent_legs)? else {
        return Ok(None);
    };

    let replacement = match (last_leg, parent.value.object()?) {
        (Leg::Member(key), Some(object)) => {
            let mut members = collect_members(object, meter)?;
            members.push(Member { key, value });
            rewrite(object, members, meter)?
        }
        // The value goes to the end, whatever the index: `$[5]` of `1` and `2` give `[1, 2]`.
        (Leg::Element(_), _) => extended(parent.value, &[value], meter)?,
        _ => return Ok(None),
    };
    parent.replace(replacement, meter).map(Some)
}

/// Returns the document without the value at a path, or `None` if there is no such value.
pub fn remove(document: JsonRef<'_>, path: &Path, meter: &mut Meter) -> Result<Option<Document>> {
    let (last_leg, parent_legs) = path.split_for_removal()?;
    let Some(parent) = Place::find(document, parent_legs)? else {
        return Ok(None);
    };
    let Step::Child(container, index) = step(parent.value, last_leg)? else {
        return Ok(None);
    };

    let mut members = collect_members(container, meter)?;
    members.remove(index);

    let replacement = rewrite(container, members, meter)?;
    parent.replace(replacement, meter).map(Some)
}
