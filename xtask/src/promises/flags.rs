//! The command lines that a binary accepts, read from the types that derive its `clap` parser.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use proc_macro2::TokenTree;
use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::{Attribute, Expr, Field, Fields, Item, Lit, Meta, Token, Type};

use crate::tree::Tree;

/// Returns the commands, arguments and flags of the binary in the package `program`.
pub(super) fn accepted(tree: &Tree, program: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut types = BTreeMap::new();
    for (path, text) in tree.sources_of(program) {
        let file = syn::parse_file(text).with_context(|| format!("failed to parse {path}"))?;
        for item in file.items {
            match &item {
                Item::Struct(found) => types.insert(found.ident.to_string(), item),
                Item::Enum(found) => types.insert(found.ident.to_string(), item),
                _ => None,
            };
        }
    }
    let mut lines = BTreeSet::new();
    let mut collector = Collector {
        types: &types,
        lines: &mut lines,
    };
    for item in types.values() {
        if let Item::Struct(root) = item
            && derives(&root.attrs, "Parser")
        {
            // A parser without a name is that of the binary's interactive shell.
            let line = match Options::of(&root.attrs, "command").texts(&["name"]).pop() {
                Some(name) => name,
                None => format!("{program} shell >"),
            };
            collector.fields(&line, &root.fields);
        }
    }
    Ok(lines)
}

struct Collector<'t> {
    types: &'t BTreeMap<String, Item>,
    lines: &'t mut BTreeSet<String>,
}

impl Collector<'_> {
    fn fields(&mut self, line: &str, fields: &Fields) {
        let mut position = 0;
        for field in fields {
            let command = Options::of(&field.attrs, "command");
            if command.has("flatten") || command.has("subcommand") {
                self.inner(line, &field.ty);
            } else {
                self.argument(line, field, &mut position);
            }
        }
    }

    /// Adds the flags or subcommands that the type of a field or variant contributes to `line`.
    fn inner(&mut self, line: &str, of: &Type) {
        let types = self.types;
        for name in identifiers(of) {
            match types.get(&name) {
                Some(Item::Struct(found)) => self.fields(line, &found.fields),
                Some(Item::Enum(found)) => self.commands(line, found),
                _ => {}
            }
        }
    }

    fn commands(&mut self, line: &str, found: &syn::ItemEnum) {
        for variant in &found.variants {
            let options = Options::of(&variant.attrs, "command");
            if options.has("flatten") {
                for field in &variant.fields {
                    self.inner(line, &field.ty);
                }
                continue;
            }
            let mut names = options.texts(&["name"]);
            if names.is_empty() {
                names.push(kebab(&variant.ident.to_string()));
            }
            names.extend(options.texts(&["alias", "aliases", "visible_alias", "visible_aliases"]));
            for name in names {
                let line = format!("{line} {name}");
                self.lines.insert(line.clone());
                match &variant.fields {
                    Fields::Unnamed(fields) => {
                        for field in &fields.unnamed {
                            self.inner(&line, &field.ty);
                        }
                    }
                    fields => self.fields(&line, fields),
                }
            }
        }
    }

    fn argument(&mut self, line: &str, field: &Field, position: &mut usize) {
        let Some(name) = field.ident.as_ref().map(ToString::to_string) else {
            return;
        };
        let options = Options::of(&field.attrs, "arg");
        let mut names = Vec::new();
        if options.has("long") {
            let own = options.texts(&["long"]).pop();
            names.push(own.unwrap_or_else(|| kebab(&name)));
            names.extend(options.texts(&["alias", "aliases", "visible_alias", "visible_aliases"]));
        }
        let mut names: Vec<String> = names.iter().map(|name| format!("--{name}")).collect();
        if options.has("short") {
            let own = options.texts(&["short"]).pop();
            let first = || name.chars().take(1).collect();
            let more = [
                "short_alias",
                "short_aliases",
                "visible_short_alias",
                "visible_short_aliases",
            ];
            let letters = [vec![own.unwrap_or_else(first)], options.texts(&more)].concat();
            names.extend(letters.iter().map(|letter| format!("-{letter}")));
        }
        let of = identifiers(&field.ty);
        if names.is_empty() {
            *position += 1;
            let argument = format!("{line} <{position}>");
            let optional = options.has("default_value")
                || options.has("default_value_t")
                || (matches!(of[0].as_str(), "Option" | "Vec") && !options.has("required"));
            if optional {
                self.lines.insert(format!("{argument} may be left out"));
            }
            self.lines.insert(argument);
        }
        for name in names {
            let what = if of == ["bool"] { "switch" } else { "value" };
            self.lines.insert(format!("{line} {name}: {what}"));
            if options.has("global") {
                self.lines
                    .insert(format!("{line} {name} stands behind commands, too"));
            }
        }
    }
}

/// The options of attributes such as `#[arg(long, short = 'C')]`.
struct Options(Vec<Meta>);

impl Options {
    fn of(attributes: &[Attribute], name: &str) -> Options {
        let lists = attributes
            .iter()
            .filter(|attribute| attribute.path().is_ident(name))
            .filter_map(|attribute| {
                let list = Punctuated::<Meta, Token![,]>::parse_terminated;
                attribute.parse_args_with(list).ok()
            });
        Options(lists.flatten().collect())
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|option| option.path().is_ident(name))
    }

    /// Returns the string and character values of the options with these names.
    fn texts(&self, names: &[&str]) -> Vec<String> {
        let mut found = Vec::new();
        for option in &self.0 {
            if let Meta::NameValue(option) = option
                && names.iter().any(|name| option.path.is_ident(name))
            {
                texts(&option.value, &mut found);
            }
        }
        found
    }
}

fn texts(value: &Expr, found: &mut Vec<String>) {
    match value {
        Expr::Lit(literal) => match &literal.lit {
            Lit::Str(text) => found.push(text.value()),
            Lit::Char(letter) => found.push(letter.value().to_string()),
            _ => {}
        },
        Expr::Array(list) => list.elems.iter().for_each(|value| texts(value, found)),
        _ => {}
    }
}

fn derives(attributes: &[Attribute], name: &str) -> bool {
    attributes
        .iter()
        .filter(|attribute| attribute.path().is_ident("derive"))
        .flat_map(|attribute| identifiers(&attribute.meta))
        .any(|derived| derived == name)
}

/// Returns the identifiers in `tokens`, in order: `Option` and `u64` for `Option<u64>`.
fn identifiers(tokens: impl ToTokens) -> Vec<String> {
    let mut names = Vec::new();

    for token in tokens.to_token_stream() {
        match token {
            TokenTree::Ident(name) => names.push(name.to_string()),
            TokenTree::Group(group) => names.extend(identifiers(group.stream())),
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
    names
}

/// Converts a snake_case or CamelCase name to kebab-case, as `clap` does.
fn kebab(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        match letter {
            '_' => text.push('-'),
            letter if letter.is_uppercase() => {
                if !text.is_empty() {
                    text.push('-');
                }
                text.extend(letter.to_lowercase());
            }
            letter => text.push(letter),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROGRAM: &str = r#"//! x
#[derive(Debug, clap::Parser)]
#[command(name = "tool", version)]
struct Flags {
    /// The file
    #[arg(short = 'C', long, visible_alias = "file", value_name = "FILE")]
    config_file: Option<PathBuf>,
    #[command(flatten)]
    style: Style,
    #[command(subcommand)]
    command: Option<Command>,
}
#[derive(Args)]
struct Style {
    #[arg(long, global = true)]
    json: bool,
}
#[derive(Subcommand)]
enum Command {
    #[command(visible_alias = "quit")]
    ExitNow,
    Put { key: String, value: Option<String> },
    #[command(subcommand)]
    Raw(Raw),
}
#[derive(Subcommand)]
enum Raw { #[command(flatten)] Read(Read) }
#[derive(Subcommand)]
enum Read { Get { #[arg(default_value_t = 1)] id: u64 } }
"#;

    #[test]
    fn commands_arguments_and_flags_are_listed() {
        let tree = Tree::of(&[("crates/base/tool/src/main.rs", PROGRAM)]);
        let lines = accepted(&tree, "tool").expect("a program");
        let expected = [
            "tool --config-file: value",
            "tool --file: value",
            "tool --json stands behind commands, too",
            "tool --json: switch",
            "tool -C: value",
            "tool exit-now",
            "tool put",
            "tool put <1>",
            "tool put <2>",
            "tool put <2> may be left out",
            "tool quit",
            "tool raw",
            "tool raw get",
            "tool raw get <1>",
            "tool raw get <1> may be left out",
        ];
        assert_eq!(
            lines.iter().map(String::as_str).collect::<Vec<_>>(),
            expected
        );
    }
}
