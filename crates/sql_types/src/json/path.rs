//! JSON paths: their syntax, the values that they select, and edits at them.

use std::collections::HashSet;

use super::Json;
use crate::collation::to_utf8;
use crate::{Error, Result, code};

/// A position in an array. -1 is the last.
type Index = i64;

#[derive(Clone, Debug, PartialEq)]
enum Leg {
    Member(Vec<u8>),
    Element(Index),
    AllMembers,
    AllElements,
    Range(Index, Index),
    Descendants,
}

/// A parsed path.
#[derive(Clone, Debug)]
pub struct Path(Vec<Leg>);

/// What [`Path::edit`] may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Adds or replaces a value.
    Set,
    /// Only adds a value.
    Insert,
    /// Only replaces a value.
    Replace,
    /// Appends to the value, which becomes an array.
    Append,
}

/// Takes `token` with the white space before it, if it is next.
fn accept(text: &mut &str, token: &str) -> bool {
    *text = text.trim_start();
    text.strip_prefix(token).map(|rest| *text = rest).is_some()
}

fn split_until<'a>(text: &mut &'a str, ends: impl Fn(char) -> bool) -> &'a str {
    let (taken, rest) = text.split_at(text.find(ends).unwrap_or(text.len()));
    *text = rest;
    taken
}

fn parse_index(text: &mut &str) -> Option<Index> {
    let is_from_end = accept(text, "last");
    if is_from_end && !accept(text, "-") {
        return Some(-1);
    }
    *text = text.trim_start();
    let index: u32 = split_until(text, |it| !it.is_ascii_digit()).parse().ok()?;
    Some(if is_from_end {
        -1 - Index::from(index)
    } else {
        index.into()
    })
}

fn parse_leg(text: &mut &str) -> Option<Leg> {
    if accept(text, "**") {
        return (!text.trim().is_empty() && !text.starts_with('*')).then_some(Leg::Descendants);
    }
    if accept(text, "[") {
        let leg = if accept(text, "*") {
            Leg::AllElements
        } else {
            match (parse_index(text)?, accept(text, "to ")) {
                (index, false) => Leg::Element(index),
                (first, true) => {
                    let is_ordered = |last: &Index| (first < 0) != (*last < 0) || first <= *last;
                    Leg::Range(first, parse_index(text).filter(is_ordered)?)
                }
            }
        };
        return accept(text, "]").then_some(leg);
    }
    accept(text, ".").then_some(())?;
    if accept(text, "*") {
        return Some(Leg::AllMembers);
    }
    if text.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        let name = strings.next()?.ok()?;
        *text = &text[strings.byte_offset()..];
        return Some(Leg::Member(name.into()));
    }
    let name = split_until(text, |it| it.is_whitespace() || ".[*".contains(it));
    let is_name = name
        .chars()
        .all(|it| it.is_alphanumeric() || "$_".contains(it));
    (is_name && name.starts_with(|it: char| !it.is_numeric())).then(|| Leg::Member(name.into()))
}

fn resolve(index: Index, length: usize) -> Index {
    if index < 0 {
        index + length as Index
    } else {
        index
    }
}

fn position(index: Index, length: usize) -> Option<usize> {
    usize::try_from(resolve(index, length))
        .ok()
        .filter(|it| *it < length)
}

/// Adds a value and all that it contains, unless they have been `seen`.
fn descend<'a>(value: &'a Json, seen: &mut HashSet<*const Json>, found: &mut Vec<&'a Json>) {
    if seen.insert(value) {
        found.push(value);
        match value {
            Json::Array(elements) => elements.iter().for_each(|it| descend(it, seen, found)),
            Json::Object(members) => members.values().for_each(|it| descend(it, seen, found)),
            _ => {}
        }
    }
}

fn find_mut<'a>(legs: &[Leg], document: &'a mut Json) -> Option<&'a mut Json> {
    legs.iter()
        .try_fold(document, |value, leg| match (leg, value) {
            (Leg::Member(name), Json::Object(members)) => members.get_mut(name),
            (Leg::Element(index), Json::Array(all)) => {
                position(*index, all.len()).map(|at| &mut all[at])
            }
            (Leg::Element(0), value) => Some(value),
            _ => None,
        })
}

fn append(target: &mut Json, values: Vec<Json>) {
    let mut elements = std::mem::take(target).into_elements();
    elements.extend(values);
    *target = Json::Array(elements);
}

impl Path {
    /// Parses a path.
    pub fn parse(text: &[u8]) -> Result<Path> {
        let text = to_utf8(text);
        let (mut rest, mut legs) = (&*text, Vec::new());
        let mut is_valid = accept(&mut rest, "$");
        while is_valid && !rest.trim_start().is_empty() {
            is_valid = parse_leg(&mut rest).map(|leg| legs.push(leg)).is_some();
        }
        is_valid.then_some(Path(legs)).ok_or_else(|| {
            let at = text[..text.len() - rest.len()].chars().count().max(1);
            Error::sql(
                code::JSON_PATH,
                format!(
                    "Invalid JSON path expression. The error is around character position {at}."
                ),
            )
        })
    }

    /// Returns whether it has a wildcard or a range.
    pub fn is_multi_valued(&self) -> bool {
        !self
            .0
            .iter()
            .all(|it| matches!(it, Leg::Member(_) | Leg::Element(_)))
    }

    /// Fails if it has a wildcard or a range.
    pub fn single(&self) -> Result<&Path> {
        let text = "In this situation, path expressions may not contain the * and ** tokens or an array range.";
        match self.is_multi_valued() {
            true => Err(Error::sql(code::JSON_PATH_WILDCARD, text)),
            false => Ok(self),
        }
    }

    /// Returns the values that it selects, each once.
    pub fn select<'a>(&self, document: &'a Json) -> Vec<&'a Json> {
        let mut found = vec![document];
        for leg in &self.0 {
            let mut seen = HashSet::new();
            for value in std::mem::take(&mut found) {
                match (leg, value) {
                    (Leg::Member(name), Json::Object(members)) => found.extend(members.get(name)),
                    (Leg::AllMembers, Json::Object(members)) => found.extend(members.values()),
                    (Leg::AllElements, Json::Array(all)) => found.extend(all),
                    (Leg::Element(index), Json::Array(all)) => {
                        found.extend(position(*index, all.len()).map(|at| &all[at]))
                    }
                    (Leg::Range(first, last), Json::Array(all)) => {
                        let end = (resolve(*last, all.len()) + 1).max(0) as usize;
                        found.extend(
                            all.iter()
                                .take(end)
                                .skip(position(*first, all.len()).unwrap_or(end)),
                        );
                    }
                    (Leg::Element(0) | Leg::Range(0, -1..), _) => found.push(value),
                    (Leg::Descendants, _) => descend(value, &mut seen, &mut found),
                    _ => {}
                }
            }
        }
        if self.0.contains(&Leg::Descendants) {
            let mut seen = HashSet::<*const Json>::new();
            found.retain(|it| seen.insert(*it));
        }
        found
    }

    /// Changes a document. Nothing happens if the parent of the path does not exist.
    pub fn edit(&self, document: &mut Json, edit: Edit, value: Json) -> Result<()> {
        // Repeated edits must not build a tree that overflows the stack before it is encoded.
        if self.0.len() > 2 * super::DEPTH_MAX {
            return Err(super::too_deep());
        }
        match (
            find_mut(&self.single()?.0, document),
            edit,
            self.0.split_last(),
        ) {
            (Some(target), Edit::Set | Edit::Replace, _) => *target = value,
            (Some(target), Edit::Append, _) => append(target, value.into_elements()),
            (None, Edit::Set | Edit::Insert, Some((last, legs))) => {
                match (last, find_mut(legs, document)) {
                    (Leg::Member(name), Some(Json::Object(members))) => {
                        drop(members.insert(name.clone(), value))
                    }
                    (Leg::Element(_), Some(parent)) => append(parent, vec![value]),
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Removes a value from a document, if it exists.
    pub fn remove(&self, document: &mut Json) -> Result<()> {
        let root = || {
            Error::sql(
                code::JSON_PATH_ROOT,
                "The path expression '$' is not allowed in this context.",
            )
        };
        let (last, legs) = self.single()?.0.split_last().ok_or_else(root)?;
        match (last, find_mut(legs, document)) {
            (Leg::Member(name), Some(Json::Object(members))) => members.remove(name),
            (Leg::Element(index), Some(Json::Array(all))) => {
                position(*index, all.len()).map(|at| all.remove(at))
            }
            _ => None,
        };
        Ok(())
    }
}
