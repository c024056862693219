//! Matches a listed line with a line that uses other names for the same items.
//!
//! An item has several names after it is renamed (the old name stays as a deprecated alias) or
//! moved to another crate (the old crate re-exports it). Two lines match if they describe the same
//! public path and differ only in names that resolve to the same definition.

use std::collections::{BTreeMap, BTreeSet};

use syn::{GenericParam, Item, Type};

use super::Line;
use super::hidden::Marking;
use super::modules::Definition;
use super::signature::{Scope, paths};

/// The definitions that each name can refer to, by name and then by crate. Signatures omit
/// modules, so one name of one crate can have several definitions.
#[derive(Default)]
pub(super) struct Aliases {
    names: BTreeMap<String, BTreeMap<String, BTreeSet<Definition>>>,
}

impl Aliases {
    /// Records that `definition` is exported at `path`.
    pub(super) fn insert(&mut self, path: &[String], definition: &Definition) {
        for (library, name) in [
            (&path[0], &path[path.len() - 1]),
            (&definition.module[0], &definition.name),
        ] {
            let libraries = self.names.entry(name.clone()).or_default();
            let definitions = libraries.entry(library.clone()).or_default();
            definitions.insert(definition.clone());
        }
    }

    /// Returns whether `provided` satisfies the line `listed` of the crate `library`.
    pub(super) fn holds(&self, library: &str, listed: &str, provided: &Line) -> bool {
        let (mut listed, mut current) = (listed, provided.text.as_str());
        // Callers write the public path, so it must match exactly.
        let (subject, rest) = split_token(listed);
        if subject
            .split_once("::")
            .is_some_and(|(first, _)| first == library)
        {
            let (current_subject, current_rest) = split_token(current);
            if subject != current_subject {
                return false;
            }
            (listed, current) = (rest, current_rest);
        }
        let scope = [library, provided.origin.as_deref().unwrap_or(library)];
        let mut is_trait = false;
        while !listed.is_empty() && !current.is_empty() {
            let (old, old_rest) = split_token(listed);
            let (new, new_rest) = split_token(current);
            // An implemented trait is written without its crate.
            let scope = (!is_trait).then_some(&scope[..]);
            if old != new && !self.same_item(old, new, scope) {
                return false;
            }
            is_trait = old == "is" || (is_trait && old == " ");
            (listed, current) = (old_rest, new_rest);
        }
        listed == current
    }

    fn same_item(&self, old: &str, new: &str, scope: Option<&[&str]>) -> bool {
        // `futures` re-exports the trait of the standard library.
        if [old, new]
            .iter()
            .all(|name| matches!(*name, "Future" | "futures::Future"))
        {
            return true;
        }
        let (old, old_suffix) = self.resolve(old, scope);
        let (new, new_suffix) = self.resolve(new, scope);
        old_suffix == new_suffix && !old.is_disjoint(&new)
    }

    /// Returns the definitions that `path` can refer to, and the rest of the path (an associated
    /// item). A name without a crate is looked up in the crates of `scope`, or in all crates if
    /// `scope` is `None`.
    fn resolve<'p>(
        &self,
        path: &'p str,
        scope: Option<&[&str]>,
    ) -> (BTreeSet<&Definition>, &'p str) {
        let (library, path) = match path.split_once("::") {
            _ if path.starts_with(char::is_uppercase) => (None, path),
            Some((library, rest)) => (Some(library), rest),
            // A keyword, a primitive type or the name of a field.
            None => return (BTreeSet::new(), ""),
        };
        let (name, suffix) = path.split_once("::").unwrap_or((path, ""));
        let libraries = self.names.get(name).into_iter().flatten();
        let definitions = libraries
            .filter(|(candidate, _)| match library {
                Some(library) => library == *candidate,
                None => scope.is_none_or(|scope| scope.contains(&candidate.as_str())),
            })
            .flat_map(|(_, definitions)| definitions);
        (definitions.collect(), suffix)
    }
}

/// Splits off the first token of `text`: a whole path, or one other character.
fn split_token(text: &str) -> (&str, &str) {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut rest = text.trim_start_matches(is_word);
    if rest.len() == text.len() {
        return text.split_at(text.chars().next().map_or(0, char::len_utf8));
    }
    while let Some(segment) = rest.strip_prefix("::") {
        rest = segment.trim_start_matches(is_word);
    }
    text.split_at(text.len() - rest.len())
}

/// Returns the target of `item` if it is a deprecated type alias that passes on all its generic
/// parameters unchanged.
pub(super) fn alias_target(item: &Item, scope: &Scope) -> Option<Vec<String>> {
    let Item::Type(alias) = item else {
        return None;
    };
    let Type::Path(target) = &*alias.ty else {
        return None;
    };
    let parameters = alias
        .generics
        .params
        .iter()
        .map(|parameter| match parameter {
            GenericParam::Lifetime(parameter) => parameter.lifetime.to_string(),
            GenericParam::Type(parameter) => parameter.ident.to_string(),
            GenericParam::Const(parameter) => parameter.ident.to_string(),
        });
    let parameters = parameters.collect::<Vec<_>>().join(", ");
    let arguments = scope.text(&target.path.segments.last()?.arguments);
    let is_rename = Marking::of(&alias.attrs) == Marking::Deprecated
        && arguments.trim_matches(['<', '>']) == parameters;
    paths(&target.path).into_iter().next().filter(|_| is_rename)
}

#[cfg(test)]
mod tests;
