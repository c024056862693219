//! Decides from its attributes whether an item is promised.
//!
//! An item that only the workspace needs belongs into its crate's `#[doc(hidden)] pub mod
//! internal`, where the import shows that nothing is promised. `#[doc(hidden)]` anywhere else needs
//! an entry in the list `hidden`, unless it hides a deprecated alias.

use syn::Attribute;

/// The name of the list of hidden items outside `internal`.
pub(super) const LIST: &str = "hidden";

/// What the attributes of an item say about its listing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Marking {
    /// The item is promised, if the path to it is.
    None,
    /// `#[doc(hidden)]` without `#[deprecated]`.
    Hidden,
    /// `#[deprecated]`: the lines that exist stay, and none is added.
    Deprecated,
}

impl Marking {
    pub(super) fn of(attributes: &[Attribute]) -> Marking {
        if attributes.iter().any(is_deprecated) {
            Marking::Deprecated
        } else if attributes.iter().any(is_doc_hidden) {
            Marking::Hidden
        } else {
            Marking::None
        }
    }

    /// Returns this marking, or `other` if there is none.
    pub(super) fn or(self, other: Marking) -> Marking {
        match self {
            Marking::None => other,
            marking => marking,
        }
    }
}

/// Returns whether `path` is the module `internal` at the root of a crate.
pub(super) fn is_internal_module(path: &[String]) -> bool {
    matches!(path, [_library, module] if module == "internal")
}

fn is_doc_hidden(attribute: &Attribute) -> bool {
    attribute.path().is_ident("doc")
        && attribute
            .parse_args::<syn::Path>()
            .is_ok_and(|argument| argument.is_ident("hidden"))
}

fn is_deprecated(attribute: &Attribute) -> bool {
    attribute.path().is_ident("deprecated")
}

#[cfg(test)]
mod tests;
