//! Formats types and signatures so that the text changes when a caller would notice, but not when
//! an import moves.
//!
//! A path is written as its crate and its name: `crate::region_error::Kind` is `Kind`, and `Error`
//! imported from `kv` is `kv::Error`. Parameter names are omitted, because no call depends on them.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{FnArg, Generics, Receiver, ReceiverKind, ReturnType, Safety, Signature};

/// The names that are visible in one module.
#[derive(Default)]
pub(super) struct Scope {
    /// The imported names with their full paths.
    pub(super) imports: BTreeMap<String, Vec<String>>,
    /// The names of the items and modules that the module itself defines.
    pub(super) own: BTreeSet<String>,
}

impl Scope {
    /// Formats `tokens` on one line.
    pub(super) fn text(&self, tokens: impl ToTokens) -> String {
        let mut line = String::new();
        let mut last = String::new();
        for part in parts(tokens) {
            let part = match part {
                Part::Path(path) => self.short(&path),
                Part::Other(mark) => mark,
            };
            if !last.is_empty() && needs_space(&last, &part) {
                line.push(' ');
            }
            line.push_str(&part);
            last = part;
        }
        line
    }

    /// Shortens a path to its crate and name. The current crate and the standard library are
    /// omitted.
    fn short(&self, path: &[String]) -> String {
        let mut full = match self.imports.get(&path[0]) {
            Some(import) => [import, &path[1..]].concat(),
            None => path.to_vec(),
        };

        // `kvproto` re-exports the generated messages, which the lists know under that name.
        if matches!(full[0].as_str(), "kvproto_core" | "kvproto_messages") {
            full[0] = "kvproto".to_owned();
        }

        let root = full[0].clone();
        // Keep the path from the first type on, as in `E::Snapshot`. Modules do not affect a
        // caller.
        let named = full.iter().position(|name| is_type(name));
        full.drain(..named.unwrap_or(full.len() - 1));
        let near = ["crate", "self", "super", "std", "core", "alloc"];
        if full[0] != root && !near.contains(&root.as_str()) && !self.own.contains(&root) {
            full.insert(0, root);
        }
        full.join("::")
    }

    /// Formats a function signature without the function's name.
    pub(super) fn function(&self, signature: &Signature) -> String {
        let mut text = String::new();
        for (given, word) in [
            (signature.constness.is_some(), "const "),
            (signature.asyncness.is_some(), "async "),
            (matches!(signature.safety, Safety::Unsafe(_)), "unsafe "),
        ] {
            text.push_str(if given { word } else { "" });
        }
        let inputs = signature.inputs.iter().map(|input| match input {
            FnArg::Receiver(receiver) => self.receiver(receiver),
            FnArg::Typed(argument) => self.text(&argument.ty),
        });
        let inputs = inputs.collect::<Vec<_>>().join(", ");
        let output = match &signature.output {
            ReturnType::Default => String::new(),
            ReturnType::Type(_, output) => format!(" -> {}", self.text(output)),
        };
        let generics = self.text(&signature.generics);
        let bounds = self.bounds(&signature.generics);
        format!("{text}fn{generics}({inputs}){output}{bounds}")
    }

    fn receiver(&self, receiver: &Receiver) -> String {
        match &receiver.kind {
            ReceiverKind::Typed(_, of) => format!("self: {}", self.text(of)),
            ReceiverKind::Reference(..) => self.text(receiver),
            // `mut self` and `self` are the same to a caller.
            _ => "self".to_owned(),
        }
    }

    /// Formats the `where` clause with a leading space. Returns an empty string if there is none.
    pub(super) fn bounds(&self, generics: &Generics) -> String {
        match &generics.where_clause {
            Some(clause) => format!(" {}", self.text(clause).trim_end_matches(',')),
            None => String::new(),
        }
    }
}

/// A path, or any other token.
enum Part {
    Path(Vec<String>),
    Other(String),
}

/// Returns the segments of every path in `tokens`.
pub(super) fn paths(tokens: impl ToTokens) -> Vec<Vec<String>> {
    let paths = parts(tokens).into_iter().filter_map(|part| match part {
        Part::Path(path) => Some(path),
        Part::Other(_) => None,
    });
    paths.collect()
}

fn parts(tokens: impl ToTokens) -> Vec<Part> {
    let mut words = Vec::new();
    flatten(tokens.to_token_stream(), &mut words);
    let mut parts = Vec::new();
    let mut at = 0;
    while at < words.len() {
        let word = &words[at];
        let next = words.get(at + 1).map_or("", String::as_str);
        let continues = at > 0 && words[at - 1] == "::";
        at += 1;
        if is_name(word) && !continues {
            let mut path = vec![word.clone()];
            while let [colons, name, ..] = &words[at..]
                && colons == "::"
                && is_name(name)
            {
                path.push(name.clone());
                at += 2;
            }
            parts.push(Part::Path(path));
        } else if word != "," || !matches!(next, ">" | ")" | "]" | "}") {
            // A trailing comma depends only on the formatting, so it is dropped.
            parts.push(Part::Other(word.clone()));
        }
    }
    parts
}

/// Appends the tokens of `stream` to `words`. A multi-character operator is one word.
fn flatten(stream: TokenStream, words: &mut Vec<String>) {
    let mut joint = false;
    for token in stream {
        let joined = std::mem::take(&mut joint);
        match token {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::None => ("", ""),
                };
                words.extend((!open.is_empty()).then(|| open.to_owned()));
                flatten(group.stream(), words);
                words.extend((!close.is_empty()).then(|| close.to_owned()));
            }
            TokenTree::Punct(mark) => {
                let text = mark.as_char().to_string();
                match words.last_mut() {
                    Some(last) if joined => last.push_str(&text),
                    _ => words.push(text),
                }
                joint = mark.spacing() == Spacing::Joint;
            }
            TokenTree::Ident(name) => match words.last_mut() {
                // A lifetime.
                Some(last) if joined && last == "'" => last.push_str(&name.to_string()),
                _ => words.push(name.to_string()),
            },
            TokenTree::Literal(literal) => words.push(literal.to_string()),
        }
    }
}

fn is_name(word: &str) -> bool {
    word.starts_with(|first: char| first.is_alphabetic() || first == '_')
}

fn is_type(name: &str) -> bool {
    name.starts_with(char::is_uppercase)
}

/// Returns whether a space separates two words.
fn needs_space(left: &str, right: &str) -> bool {
    let spaced = ["->", "=>", "=", "+", "{", "}"];
    let is_word =
        |word: &str| word.starts_with(|c: char| c.is_alphanumeric() || "_'\"".contains(c));
    let closes = matches!(left, ">" | ")" | "]");
    let leads = left.starts_with('\'')
        || matches!(
            left,
            "mut" | "dyn" | "impl" | "as" | "where" | "const" | "for"
        );
    spaced.contains(&left)
        || spaced.contains(&right)
        || matches!(left, "," | ":" | ";")
        || ((is_word(left) || closes) && is_word(right))
        || (leads && matches!(right, "&" | "[" | "(" | "*"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope() -> Scope {
        let import = |name: &str, path: &str| {
            let path = path.split("::").map(str::to_owned).collect();
            (name.to_owned(), path)
        };
        Scope {
            imports: BTreeMap::from([
                import("Error", "kv::Error"),
                import("fmt", "std::fmt"),
                import("Key", "crate::words::Key"),
                import("engine", "crate::engine"),
            ]),
            own: BTreeSet::from(["region".to_owned()]),
        }
    }

    fn function(text: &str) -> String {
        scope().function(&syn::parse_str(text).expect("a signature"))
    }

    #[test]
    fn path_is_shortened_to_its_crate_and_name() {
        for (written, short) in [
            ("Error", "kv::Error"),
            ("kv::region_error::Error", "kv::Error"),
            ("Option<Key>", "Option<Key>"),
            ("engine::Key", "Key"),
            ("region::Key", "Key"),
            ("fmt::Formatter<'_>", "Formatter<'_>"),
            ("E::Snapshot", "E::Snapshot"),
            ("<E as kv::Engine>::Snapshot", "<E as kv::Engine>::Snapshot"),
            ("&'a mut [u8]", "&'a mut [u8]"),
            ("&'static [u8]", "&'static [u8]"),
            (
                "Box<dyn Fn(&Key, u64,) -> Vec<u8> + Send>",
                "Box<dyn Fn(&Key, u64) -> Vec<u8> + Send>",
            ),
        ] {
            let written: syn::Type = syn::parse_str(written).expect("a type");
            assert_eq!(scope().text(written), short);
        }
    }

    #[test]
    fn signature_ignores_parameter_names_and_formatting() {
        let same = "fn<K: Into<Key>>(&self, K, u64) -> Result<(), kv::Error> where K: Send";
        let one = "fn get<K: Into<Key>>(&self, key: K, ts: u64) -> Result<(), Error> where K: Send";
        let two = "fn get<K: Into<Key>,>(&self, mut k: K, _: u64,) -> Result<(), kv::Error> where K: Send,";
        assert_eq!(
            (function(one), function(two)),
            (same.to_owned(), same.to_owned())
        );
        assert_eq!(function("async fn stop(mut self)"), "async fn(self)");
    }
}
