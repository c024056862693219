//! The public API of the workspace's libraries, read from their sources.
//!
//! The API is everything that `pub` and `pub use` make reachable from a `lib.rs`: one line for each
//! item, field, variant, method and trait implementation, under each public path of the item. A
//! re-export, also from another crate of the workspace, and a deprecated type alias are
//! public paths of their target. Macros are not expanded: an exported name that no item defines is
//! described by the arguments of the macro calls in its module.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::TokenStream;
use syn::punctuated::Punctuated;
use syn::{
    Attribute, Fields, GenericParam, Generics, ImplItem, Item, ItemImpl, ItemTrait, Token,
    TraitItem, Type, Variant, Visibility,
};

use super::aliases::{Aliases, alias_target};
use super::hidden::{Marking, is_internal_module};
use super::modules::{Definition, Modules, Place, attributes, leaves};
use super::signature::{Scope, paths};
use super::{Line, exhaustive};
use crate::tree::Tree;

/// The public API of all libraries.
#[derive(Default)]
pub(super) struct Api {
    /// The lines of each crate, by the crate's name.
    pub(super) lines: BTreeMap<String, Vec<Line>>,
    /// The paths of each crate's hidden items outside `internal`, by the crate's name.
    pub(super) hidden: BTreeMap<String, Vec<Line>>,
    pub(super) aliases: Aliases,
}

/// Reads the public API of all libraries in `tree`.
pub(super) fn api(tree: &Tree) -> anyhow::Result<Api> {
    let modules = Modules::read(tree)?;
    let mut libraries = Libraries {
        modules: &modules,
        exports: BTreeMap::new(),
        api: Api::default(),
    };
    for (root, _) in modules.iter().filter(|(path, _)| path.len() == 1) {
        let export = Export {
            path: root.clone(),
            listable: true,
            marking: Marking::None,
        };
        libraries.export_module(root, &export);
    }
    libraries.describe();
    Ok(libraries.api)
}

/// One public path of an item or a module.
#[derive(Clone)]
struct Export {
    path: Vec<String>,
    /// False if the path leads through a hidden or deprecated module.
    listable: bool,
    /// The marking of the last segment: that of the `pub use`, or else that of the item.
    marking: Marking,
}

impl Export {
    /// Returns the path of `name` in this module, or for `None` that of a glob import.
    fn child(&self, name: Option<&str>, attributes: &[Attribute]) -> Export {
        let mut path = self.path.clone();
        path.extend(name.map(str::to_owned));

        Export {
            path,
            listable: self.listable,
            // A glob import passes its marking on to each name that it imports.
            marking: self.marking.or(Marking::of(attributes)),
        }
    }
}

struct Libraries<'m> {
    modules: &'m Modules,
    exports: BTreeMap<Definition, Vec<Export>>,
    api: Api,
}

impl Libraries<'_> {
    /// Records the public paths below the module `path`, which is exported as `public`.
    fn export_module(&mut self, path: &[String], public: &Export) {
        let modules = self.modules;
        let Some(module) = modules.get(path) else {
            return;
        };
        for item in module.items.iter().filter(|item| is_public(item)) {
            let attributes = attributes(item);
            if let Item::Use(import) = item {
                for leaf in leaves(import) {
                    let export = public.child(leaf.name.as_deref(), attributes);
                    match (modules.find(path, &leaf.path), leaf.name) {
                        (Place::Module(inner), None) => self.export_module(&inner, &export),
                        (place, None) => self.export(place, export.child(Some("*"), &[])),
                        (place, Some(_)) => self.export(place, export),
                    }
                }
            } else if let Some(name) = super::modules::name(item) {
                let export = public.child(Some(&name), attributes);
                if let Some(target) = alias_target(item, &module.scope) {
                    self.export(modules.find(path, &target), export.clone());
                }
                self.export(modules.find(path, &["self".to_owned(), name]), export);
            }
        }
    }

    fn export(&mut self, place: Place, mut export: Export) {
        if let Place::Item(definition) = &place
            && let Some(item) = self.modules.item(definition)
        {
            export.marking = export.marking.or(Marking::of(attributes(item)));
        }
        self.apply_marking(&mut export);

        match place {
            Place::Module(inner) => {
                self.add_path(&export, ": mod", export.listable);
                self.export_module(&inner, &export);
            }
            Place::Item(definition) => {
                let origin = &definition.module[0];
                if *origin != export.path[0] {
                    // Never added to a list: the item may move to another crate of the workspace.
                    self.add_path(
                        &export,
                        &format!(": use {origin}::{}", definition.name),
                        false,
                    );
                }
                self.api.aliases.insert(&export.path, &definition);
                self.exports.entry(definition).or_default().push(export);
            }
            Place::External(path) => {
                self.add_path(
                    &export,
                    &format!(": use {}", path.join("::")),
                    export.listable,
                );
            }
        }
    }

    /// Takes a marked path out of the lists, with everything below it. Records it if it is the
    /// outermost hidden path, and not `internal`.
    fn apply_marking(&mut self, export: &mut Export) {
        let marking = std::mem::replace(&mut export.marking, Marking::None);

        if export.listable && marking == Marking::Hidden && !is_internal_module(&export.path) {
            self.add_hidden(export, Line::new(export.path.join("::")));
        }

        export.listable &= marking == Marking::None;
    }

    fn add_hidden(&mut self, export: &Export, line: Line) {
        let library = export.path[0].clone();
        self.api.hidden.entry(library).or_default().push(line);
    }

    fn add_path(&mut self, export: &Export, rest: &str, listable: bool) {
        let line = Line {
            listable,
            ..Line::new(format!("{}{rest}", export.path.join("::")))
        };
        self.add(&export.path[0], line);
    }

    fn add(&mut self, library: &str, line: Line) {
        self.api
            .lines
            .entry(library.to_owned())
            .or_default()
            .push(line);
    }

    /// Adds `facts`, which the crate `origin` declares, under each public path of `definition`.
    fn add_facts(&mut self, definition: &Definition, origin: &str, facts: &[Fact]) {
        let owner = &definition.module[0];
        for export in self.exports.get(definition).cloned().unwrap_or_default() {
            // A crate's API does not include the implementations that its dependents add.
            if origin != owner && export.path[0] == *owner {
                continue;
            }
            for fact in facts {
                let is_member = !fact.text.starts_with(": ");
                let line = Line {
                    text: format!("{}{}", export.path.join("::"), fact.text),
                    listable: export.listable && fact.marking == Marking::None,
                    origin: Some(origin.to_owned()),
                    member: is_member.then(|| (definition.clone(), fact.text.clone())),
                };
                self.add(&export.path[0], line);

                if export.listable
                    && fact.marking == Marking::Hidden
                    && let Some(member) = fact.member_name()
                {
                    let line = Line {
                        member: Some((definition.clone(), member.to_owned())),
                        ..Line::new(format!("{}{member}", export.path.join("::")))
                    };
                    self.add_hidden(&export, line);
                }
            }
        }
    }

    /// Adds the lines of every item that has a public path.
    fn describe(&mut self) {
        let modules = self.modules;
        for (path, module) in modules.iter() {
            for item in &module.items {
                if let Item::Impl(block) = item {
                    self.implementation(path, &module.scope, block);
                } else if let Some(name) = super::modules::name(item) {
                    let definition = Definition {
                        module: path.clone(),
                        name,
                    };
                    if self.exports.contains_key(&definition) {
                        let mut facts = Facts {
                            scope: &module.scope,
                            all: Vec::new(),
                        };
                        facts.item(item);

                        if !self.is_sealed(path, item)
                            && let Some(members) = exhaustive::fact(item)
                        {
                            facts.add(members);
                        }

                        self.add_facts(&definition, &path[0], &facts.all);
                    }
                }
            }
        }
        let mut generated: BTreeSet<Definition> = self.exports.keys().cloned().collect();
        generated.retain(|definition| modules.item(definition).is_none());
        for definition in generated {
            let arguments = self.macro_calls(&definition.module);
            let mut facts = Vec::new();

            for argument in &arguments {
                facts.push(Fact::new(format!(" is made with {argument}"), &[]));
            }

            let items = modules.get(&definition.module).map(|module| &module.items);
            let items = items.map_or(&[][..], Vec::as_slice);
            if let Some(members) = exhaustive::generated_fact(items, &definition.name, &arguments) {
                facts.push(Fact::new(members, &[]));
            }

            self.add_facts(&definition, &definition.module[0], &facts);
        }
    }

    /// Returns the comma-separated arguments of the macro calls in a module.
    fn macro_calls(&self, path: &[String]) -> Vec<String> {
        let mut words = Vec::new();
        let Some(module) = self.modules.get(path) else {
            return words;
        };
        for item in &module.items {
            if let Item::Macro(call) = item
                && call.ident.is_none()
            {
                let name = module.scope.text(&call.mac.path);
                let arguments = without_attributes(call.mac.tokens.clone());
                let arguments = module.scope.text(arguments);
                let arguments = arguments.trim_end_matches(',').split(", ");
                words.extend(arguments.map(|word| format!("{name}! {word}")));
            }
        }
        words
    }

    fn implementation(&mut self, path: &[String], scope: &Scope, block: &ItemImpl) {
        let library = &path[0];
        let self_type = match &*block.self_ty {
            Type::Path(of) => paths(&of.path).into_iter().next(),
            _ => None,
        };
        let self_type = self_type.and_then(|name| self.exported(path, &name));
        let bounds = bounds(scope, &block.generics);
        let mut facts = Vec::new();
        if let Some((implemented, _)) = &block.trait_ {
            let names = paths(implemented);
            if names.iter().any(|name| self.is_private(path, name)) {
                return;
            }
            let text = format!(" is {}{bounds}", trait_name(scope, implemented));
            let mut fact = Fact::new(text, &block.attrs);
            if names.iter().any(|name| self.is_hidden(path, name)) {
                fact.marking = Marking::Hidden;
            }
            let is_local = |definition: &Definition| definition.module[0] == *library;
            // A trait of this crate, implemented for a foreign type or a type parameter.
            if self
                .exported(path, &names[0])
                .as_ref()
                .is_some_and(is_local)
                && !self_type.as_ref().is_some_and(is_local)
                && !paths(&block.self_ty)
                    .iter()
                    .any(|name| self.is_private(path, name))
            {
                let line = Line {
                    listable: fact.marking == Marking::None,
                    ..Line::new(format!("{}{}", scope.text(&block.self_ty), fact.text))
                };
                self.add(library, line);
            }
            facts.push(fact);
        }
        for item in &block.items {
            let mut fact = match item {
                ImplItem::Fn(item) if is_pub(&item.vis) => {
                    let function = scope.function(&item.sig);
                    Fact::new(
                        format!("::{}: {function}{bounds}", item.sig.ident),
                        &item.attrs,
                    )
                }
                ImplItem::Const(item) if is_pub(&item.vis) => {
                    let text = format!("::{}: const {}", item.ident, scope.text(&item.ty));
                    Fact::new(text, &item.attrs)
                }
                _ => continue,
            };
            fact.marking = fact.marking.or(Marking::of(&block.attrs));
            facts.push(fact);
        }
        if let Some(definition) = self_type {
            self.add_facts(&definition, library, &facts);
        }
    }

    /// Resolves `name` in the module `from` to an item that has a public path.
    fn exported(&self, from: &[String], name: &[String]) -> Option<Definition> {
        match self.modules.find(from, name) {
            Place::Item(definition) if self.exports.contains_key(&definition) => Some(definition),
            _ => None,
        }
    }

    /// Returns whether `name` is an item of the crate of `from` that has no public path.
    fn is_private(&self, from: &[String], name: &[String]) -> bool {
        matches!(self.modules.find(from, name), Place::Item(definition)
            if definition.module[0] == from[0] && !self.exports.contains_key(&definition))
    }

    /// Returns whether `item` is a trait that other programs cannot implement, because they cannot
    /// name one of its supertraits.
    fn is_sealed(&self, from: &[String], item: &Item) -> bool {
        let Item::Trait(item) = item else {
            return false;
        };

        let mut names = paths(&item.supertraits).into_iter();
        names.any(|name| self.is_private(from, &name))
    }

    /// Returns whether all public paths of `name` are hidden or deprecated.
    fn is_hidden(&self, from: &[String], name: &[String]) -> bool {
        self.exported(from, name)
            .is_some_and(|definition| !self.exports[&definition].iter().any(|path| path.listable))
    }
}

/// A line without the item's public path: `: struct`, `.field: u8`, `::method: fn()`, ` is Send`.
struct Fact {
    text: String,
    marking: Marking,
}

impl Fact {
    fn new(text: String, attributes: &[Attribute]) -> Fact {
        Fact {
            text,
            marking: Marking::of(attributes),
        }
    }

    /// Returns `.field` or `::member` if the fact declares one.
    fn member_name(&self) -> Option<&str> {
        let (name, _signature) = self.text.split_once(": ")?;
        let is_member = name.starts_with(['.', ':']);
        is_member.then_some(name)
    }
}

/// Collects the facts that the declaration of one item states.
struct Facts<'s> {
    scope: &'s Scope,
    all: Vec<Fact>,
}

impl Facts<'_> {
    fn add(&mut self, text: String) {
        self.add_member(text, &[]);
    }

    fn add_member(&mut self, text: String, attributes: &[Attribute]) {
        self.all.push(Fact::new(text, attributes));
    }

    fn item(&mut self, item: &Item) {
        let scope = self.scope;
        match item {
            Item::Fn(item) => self.add(format!(": {}", scope.function(&item.sig))),
            Item::Const(item) => self.add(format!(": const {}", scope.text(&item.ty))),
            Item::Static(item) => self.add(format!(": static {}", scope.text(&item.ty))),
            Item::Type(item) => {
                let (generics, of) = (scope.text(&item.generics), scope.text(&item.ty));
                self.add(format!(": type{generics} = {of}"));
            }
            Item::Struct(item) => {
                self.declared("struct", &item.generics);
                self.derived(&item.attrs);
                for (index, field) in item.fields.iter().enumerate() {
                    if is_pub(&field.vis) {
                        let name = exhaustive::field_name(index, field);
                        self.add_member(
                            format!(".{name}: {}", scope.text(&field.ty)),
                            &field.attrs,
                        );
                    }
                }
            }
            Item::Enum(item) => {
                self.declared("enum", &item.generics);
                self.derived(&item.attrs);
                for variant in &item.variants {
                    self.variant(variant);
                    for field in &variant.fields {
                        if field
                            .attrs
                            .iter()
                            .any(|attribute| attribute.path().is_ident("from"))
                        {
                            self.add(format!(" is From<{}>", scope.text(&field.ty)));
                        }
                    }
                }
            }
            Item::Trait(item) => self.interface(item),
            _ => {}
        }
    }

    /// An exhaustive variant has one line with all its fields, which a new field changes. A
    /// non-exhaustive variant has one line for each field.
    fn variant(&mut self, variant: &Variant) {
        let name = &variant.ident;

        if !exhaustive::is_non_exhaustive(&variant.attrs) {
            let fields = fields(self.scope, &variant.fields);
            self.add_member(format!("::{name}: variant{fields}"), &variant.attrs);
            return;
        }

        let shape = match variant.fields {
            Fields::Unit => "",
            Fields::Unnamed(_) => "()",
            Fields::Named(_) => " {}",
        };
        self.add_member(
            format!("::{name}: non-exhaustive variant{shape}"),
            &variant.attrs,
        );

        for (position, field) in variant.fields.iter().enumerate() {
            let field_name = exhaustive::field_name(position, field);
            let field_type = self.scope.text(&field.ty);
            self.add_member(
                format!("::{name}.{field_name}: {field_type}"),
                &variant.attrs,
            );
        }
    }

    fn declared(&mut self, what: &str, generics: &Generics) {
        let bounds = self.scope.bounds(generics);
        self.add(format!(": {what}{}{bounds}", self.scope.text(generics)));
    }

    fn derived(&mut self, attributes: &[Attribute]) {
        for attribute in attributes
            .iter()
            .filter(|attribute| attribute.path().is_ident("derive"))
        {
            let derived =
                attribute.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated);
            for path in derived.into_iter().flatten() {
                if let Some(last) = path.segments.last() {
                    self.add(format!(" is {}", last.ident));
                }
            }
        }
    }

    fn interface(&mut self, item: &ItemTrait) {
        let scope = self.scope;
        let supertraits = match item.supertraits.is_empty() {
            true => String::new(),
            false => format!(": {}", scope.text(&item.supertraits)),
        };
        let (generics, bounds) = (scope.text(&item.generics), scope.bounds(&item.generics));
        self.add(format!(": trait{generics}{supertraits}{bounds}"));
        for member in &item.items {
            let (name, attributes, what, arguments) = match member {
                TraitItem::Fn(member) => (
                    &member.sig.ident,
                    &member.attrs,
                    scope.function(&member.sig),
                    member.default.is_some(),
                ),
                TraitItem::Const(member) => (
                    &member.ident,
                    &member.attrs,
                    format!("const {}", scope.text(&member.ty)),
                    member.default.is_some(),
                ),
                TraitItem::Type(member) => {
                    let bounds = scope.text(&member.bounds);
                    (
                        &member.ident,
                        &member.attrs,
                        format!("type {bounds}"),
                        false,
                    )
                }
                _ => continue,
            };
            self.add_member(format!("::{name}: {}", what.trim_end()), attributes);
            if arguments {
                self.add_member(format!("::{name} need not be written"), attributes);
            }
        }
    }
}

fn fields(scope: &Scope, fields: &Fields) -> String {
    let list = fields.iter().map(|field| match &field.ident {
        Some(name) => format!("{name}: {}", scope.text(&field.ty)),
        None => scope.text(&field.ty),
    });
    let list = list.collect::<Vec<_>>().join(", ");
    match fields {
        Fields::Unit => String::new(),
        Fields::Unnamed(_) => format!("({list})"),
        Fields::Named(_) => format!(" {{ {list} }}"),
    }
}

/// Formats the bounds of an `impl` block as a `where` clause, which is empty if there are none.
fn bounds(scope: &Scope, generics: &Generics) -> String {
    let mut predicates = Vec::new();
    for parameter in &generics.params {
        if let GenericParam::Type(parameter) = parameter
            && !parameter.bounds.is_empty()
        {
            predicates.push(scope.text(parameter));
        }
    }
    if let Some(clause) = &generics.where_clause {
        predicates.extend(
            clause
                .predicates
                .iter()
                .map(|predicates| scope.text(predicates)),
        );
    }
    match predicates.is_empty() {
        true => String::new(),
        false => format!(" where {}", predicates.join(", ")),
    }
}

/// Formats a trait without its path and lifetime, so that a derived and a manual implementation
/// give the same line.
fn trait_name(scope: &Scope, of: &syn::Path) -> String {
    let Some(last) = of.segments.last() else {
        return String::new();
    };
    let arguments = scope.text(&last.arguments);
    if arguments.starts_with("<'") && !arguments.contains(',') {
        return last.ident.to_string();
    }
    format!("{}{arguments}", last.ident)
}

/// Returns `tokens` without attributes, including doc comments.
fn without_attributes(tokens: TokenStream) -> TokenStream {
    let mut kept = Vec::new();
    let mut tokens = tokens.into_iter().peekable();
    while let Some(token) = tokens.next() {
        let begins = matches!(&token, proc_macro2::TokenTree::Punct(mark) if mark.as_char() == '#');
        if begins && matches!(tokens.peek(), Some(proc_macro2::TokenTree::Group(_))) {
            tokens.next();
        } else {
            kept.push(token);
        }
    }
    kept.into_iter().collect()
}

fn is_pub(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

fn is_public(item: &Item) -> bool {
    match item {
        Item::Const(item) => is_pub(&item.vis),
        Item::Enum(item) => is_pub(&item.vis),
        Item::Fn(item) => is_pub(&item.vis),
        Item::Mod(item) => is_pub(&item.vis),
        Item::Static(item) => is_pub(&item.vis),
        Item::Struct(item) => is_pub(&item.vis),
        Item::Trait(item) => is_pub(&item.vis),
        Item::Type(item) => is_pub(&item.vis),
        Item::Use(item) => is_pub(&item.vis),
        _ => false,
    }
}
