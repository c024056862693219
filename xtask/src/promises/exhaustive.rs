//! The lines that state all members of a type or trait that cannot grow.
//!
//! A program can build a struct with a literal, match an enum without `_`, and implement a trait.
//! A new field, variant or required member breaks that program, although every old member is still
//! there. So one line names all members, and stops holding when there is another one:
//!
//! ```text
//! kv::Range is exhaustive { end, start }
//! kv::Engine requires { snapshot, write }
//! ```
//!
//! A type without such a line may grow. An exhaustive enum variant needs no extra line, because its
//! own line has all its fields.

use std::collections::BTreeSet;

use syn::{Attribute, Field, Item, ItemEnum, ItemStruct, ItemTrait, TraitItem, Visibility};

/// What a line states about the members that it names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// They are all fields of a struct, or all variants of an enum.
    Type,
    /// They are all members that an implementation of a trait must define.
    Trait,
}

impl Kind {
    /// The text between the item's path and the first member.
    fn marker(self) -> &'static str {
        match self {
            Kind::Type => " is exhaustive {",
            Kind::Trait => " requires {",
        }
    }

    /// Formats a line without the item's path.
    fn fact(self, names: BTreeSet<String>) -> String {
        let marker = self.marker();
        if names.is_empty() {
            return format!("{marker}}}");
        }

        let names = Vec::from_iter(names).join(", ");
        format!("{marker} {names} }}")
    }
}

/// A parsed line.
struct Members<'l> {
    kind: Kind,
    /// The public path of the type or trait.
    path: &'l str,
    names: BTreeSet<&'l str>,
}

impl<'l> Members<'l> {
    fn parse(line: &'l str) -> Option<Members<'l>> {
        [Kind::Type, Kind::Trait].into_iter().find_map(|kind| {
            let (path, list) = line.split_once(kind.marker())?;
            let names = list.split([',', ' ', '}']).filter(|name| !name.is_empty());

            Some(Members {
                kind,
                path,
                names: names.collect(),
            })
        })
    }

    fn is_of_same_item(&self, other: &Members<'_>) -> bool {
        self.kind == other.kind && self.path == other.path
    }
}

/// Returns the line of `item` without its path, or `None` if the item may grow. Hidden members
/// count, because the compiler demands them like any other.
pub(super) fn fact(item: &Item) -> Option<String> {
    let (kind, names) = match item {
        Item::Struct(item) => (Kind::Type, struct_fields(item)?),
        Item::Enum(item) => (Kind::Type, enum_variants(item)?),
        Item::Trait(item) => (Kind::Trait, required_members(item)),
        _ => return None,
    };

    Some(kind.fact(names))
}

/// Like [`fact`], for the enum `name` if a `macro_rules!` among `items` declares it. Each of
/// `calls` is a macro's name and one argument that starts with a variant, such as `kinds! Get = 1`.
pub(super) fn generated_fact(items: &[Item], name: &str, calls: &[String]) -> Option<String> {
    let mut macro_bodies = items.iter().filter_map(|item| match item {
        Item::Macro(definition) => Some(definition.mac.tokens.to_string()),
        _ => None,
    });

    let body = macro_bodies.find(|body| body.contains(&format!("pub enum {name} ")))?;
    if body.contains("non_exhaustive") {
        return None;
    }

    let variants = calls.iter().filter_map(|call| call.split(' ').nth(1));
    Some(Kind::Type.fact(variants.map(str::to_owned).collect()))
}

fn struct_fields(item: &ItemStruct) -> Option<BTreeSet<String>> {
    let is_public = |field: &Field| matches!(field.vis, Visibility::Public(_));
    if is_non_exhaustive(&item.attrs) || !item.fields.iter().all(is_public) {
        return None;
    }

    let fields = item.fields.iter().enumerate();
    let names = fields.map(|(position, field)| field_name(position, field));
    Some(names.collect())
}

fn enum_variants(item: &ItemEnum) -> Option<BTreeSet<String>> {
    if is_non_exhaustive(&item.attrs) {
        return None;
    }

    let variants = item.variants.iter();
    Some(variants.map(|variant| variant.ident.to_string()).collect())
}

fn required_members(item: &ItemTrait) -> BTreeSet<String> {
    let required = item.items.iter().filter_map(|member| match member {
        TraitItem::Fn(method) if method.default.is_none() => Some(&method.sig.ident),
        TraitItem::Const(constant) if constant.default.is_none() => Some(&constant.ident),
        TraitItem::Type(associated) => Some(&associated.ident),
        _ => None,
    });

    required.map(ToString::to_string).collect()
}

/// Returns the name of a field, which in a tuple is its position.
pub(super) fn field_name(position: usize, field: &Field) -> String {
    match &field.ident {
        Some(name) => name.to_string(),
        None => position.to_string(),
    }
}

pub(super) fn is_non_exhaustive(attributes: &[Attribute]) -> bool {
    attributes
        .iter()
        .any(|attribute| attribute.path().is_ident("non_exhaustive"))
}

/// Returns whether `line` states that a struct or enum never grows.
pub(super) fn freezes_type(line: &str) -> bool {
    Members::parse(line).is_some_and(|members| members.kind == Kind::Type)
}

/// Returns whether both lines describe one trait, and `provided` requires no member beyond those of
/// `listed`. A member that gains a default breaks no implementation.
pub(super) fn requires_no_more(listed: &str, provided: &str) -> bool {
    let Some(listed) = Members::parse(listed).filter(|members| members.kind == Kind::Trait) else {
        return false;
    };

    Members::parse(provided).is_some_and(|provided| {
        provided.is_of_same_item(&listed) && provided.names.is_subset(&listed.names)
    })
}

/// Explains why the line `listed` no longer holds, given the current lines of its list. Returns
/// `None` if it is not a line of this module.
pub(super) fn explain_break<'l>(
    listed: &str,
    provided: impl Iterator<Item = &'l str>,
) -> Option<String> {
    let listed = Members::parse(listed)?;
    let current = provided
        .filter_map(Members::parse)
        .find(|members| members.is_of_same_item(&listed));

    let Some(current) = current else {
        let explanation = match listed.kind {
            Kind::Type => "is gone, or has gained a private field or `#[non_exhaustive]`",
            Kind::Trait => "is gone, or is sealed",
        };
        return Some(explanation.to_owned());
    };

    let gained = Vec::from_iter(current.names.difference(&listed.names).copied()).join(", ");
    if gained.is_empty() {
        return Some("has lost a member".to_owned());
    }

    let advice = match listed.kind {
        Kind::Type => "put it into a new type, because literals and matches break",
        Kind::Trait => "give it a default, because implementations break",
    };
    Some(format!("has gained {gained}: {advice}"))
}

#[cfg(test)]
mod tests;
