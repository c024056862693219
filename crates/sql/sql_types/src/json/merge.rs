//! JSON_MERGE_PRESERVE and JSON_MERGE_PATCH.

use super::build::{Document, collect_elements, collect_members, write_array, write_object};
use super::view::{Container, JsonRef, Member};
use crate::Result;
use crate::meter::Meter;

/// The memory of a changed member beside its value.
const CHANGE_BYTES: usize = 128;

/// Merges adjacent objects, and concatenates all else as arrays: `{"a": 1}`, `{"a": 2}` and `3`
/// give `[{"a": [1, 2]}, 3]`.
pub fn merge_preserve(values: &[JsonRef<'_>], meter: &mut Meter) -> Result<Document> {
    let bytes_left = meter.bytes_left;
    let mut parts: Vec<Document> = Vec::new();

    for value in values {
        let previous_object = match parts.last() {
            Some(previous) => previous.root().object()?,
            None => None,
        };

        match previous_object.zip(value.object()?) {
            Some((previous, next)) => {
                let merged = merge_objects(previous, next, meter)?;
                let replaced = parts.pop().unwrap_or_default();
                meter.bytes_left += replaced.root().size();
                parts.push(merged);
            }
            None => parts.push(Document::copy(*value, meter)?),
        }
    }

    let merged = match <[Document; 1]>::try_from(parts) {
        Ok([only]) => only,
        Err(parts) => concatenate(&parts, meter)?,
    };
    merged.keep_only(bytes_left, meter)?;
    Ok(merged)
}

fn concatenate(parts: &[Document], meter: &mut Meter) -> Result<Document> {
    let mut elements = Vec::new();
    for part in parts {
        collect_elements(part.root(), meter, &mut elements)?;
    }

    Document::written(|out| write_array(&elements, meter, out))
}

fn merge_objects(old: Container<'_>, new: Container<'_>, meter: &mut Meter) -> Result<Document> {
    let bytes_left = meter.bytes_left;
    meter.reserve(new.count() * CHANGE_BYTES)?;

    let mut changes = Vec::with_capacity(new.count());
    for member in new.members() {
        let Member { key, value } = member?;
        let merged = match old.get(key)? {
            Some(old_value) => merge_preserve(&[old_value, value], meter)?,
            None => Document::copy(value, meter)?,
        };
        changes.push((key, merged));
    }

    let object = with_changes(collect_members(old, meter)?, &changes, meter)?;
    object.keep_only(bytes_left, meter)?;
    Ok(object)
}

/// Returns the object of `members` in which each change adds or replaces one.
fn with_changes<'a>(
    mut members: Vec<Member<'a>>,
    changes: &'a [(&'a [u8], Document)],
    meter: &mut Meter,
) -> Result<Document> {
    members.extend(changes.iter().map(|(key, document)| Member {
        key,
        value: document.root(),
    }));

    Document::written(|out| write_object(members, meter, out))
}

/// Applies a patch by RFC 7396: an object changes the members that it names, null removes a member,
/// and any other value replaces the target.
pub fn merge_patch(target: JsonRef<'_>, patch: JsonRef<'_>, meter: &mut Meter) -> Result<Document> {
    let Some(patch) = patch.object()? else {
        return Document::copy(patch, meter);
    };
    let bytes_left = meter.bytes_left;
    meter.reserve(patch.count() * CHANGE_BYTES)?;

    // A target that is not an object counts as an empty one.
    let target = target.object()?.unwrap_or_default();

    let mut changes = Vec::new();
    for member in patch.members() {
        let Member { key, value } = member?;
        if !value.is_null() {
            let old_value = target.get(key)?.unwrap_or(JsonRef::NULL);
            changes.push((key, merge_patch(old_value, value, meter)?));
        }
    }

    let mut untouched = Vec::new();
    for member in collect_members(target, meter)? {
        if patch.position(member.key)?.is_none() {
            untouched.push(member);
        }
    }

    let object = with_changes(untouched, &changes, meter)?;
    object.keep_only(bytes_left, meter)?;
    Ok(object)
}
