//! The interfaces of a running server: configuration keys, metrics and RPCs, read from the
//! generated documents, and HTTP routes, read from the sources.
//!
//! `codegen --check` keeps those documents in sync with the code.

use std::collections::BTreeSet;

use anyhow::Context;
use quote::ToTokens;
use syn::Item;

use crate::tree::Tree;

/// Returns the configuration keys of `tikv-server`, and which of them can change online.
pub(super) fn settings(document: &str) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let mut prefixes = vec![String::new()];

    for line in document.lines() {
        if let Some(title) = line.strip_prefix("## ") {
            // Sections that have the same keys share a title, as in "`[a]`, `[b]`".
            let sections = marked(title, '`').map(|section| section.trim_matches(['[', ']']));
            prefixes = sections.map(|section| format!("{section}.")).collect();

            // The title of the top level names no section.
            if prefixes.is_empty() {
                prefixes.push(String::new());
            }
        } else if let Some((key, rest)) = line
            .strip_prefix("**`")
            .and_then(|line| line.split_once("`**"))
        {
            for prefix in &prefixes {
                lines.insert(format!("tikv-server {prefix}{key}"));
                if rest.contains("changes online") {
                    lines.insert(format!("tikv-server {prefix}{key} changes online"));
                }
            }
        }
    }

    lines
}

/// Returns the configuration keys that a binary lists in a constant named `KEYS`.
pub(super) fn listed_settings(tree: &Tree, program: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for (path, text) in tree.sources_of(program) {
        let file = syn::parse_file(text).with_context(|| format!("failed to parse {path}"))?;
        for item in &file.items {
            if let Item::Const(list) = item
                && list.ident == "KEYS"
            {
                let keys = list.expr.to_token_stream().to_string();
                lines.extend(marked(&keys, '"').map(|key| format!("{program} {key}")));
            }
        }
    }
    Ok(lines)
}

/// Returns the metrics with their types and labels.
pub(super) fn metrics(document: &str) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for line in document.lines() {
        if let [name, kind, labels, ..] = &cells(line)[..]
            && let Some(name) = marked(name, '`').next()
        {
            lines.insert(format!("{name}: {kind}"));
            lines.extend(marked(labels, '`').map(|label| format!("{name} has {label}")));
        }
    }
    lines
}

/// Returns the implemented RPCs, and which of them BatchCommands carries.
pub(super) fn rpcs(document: &str) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let mut service = "";
    let mut batched = false;
    for line in document.lines() {
        let title = line.trim_start_matches("## ").strip_prefix('`');
        if let Some((name, _)) = title.and_then(|title| title.split_once("`: ")) {
            service = name;
        }
        if line.starts_with("| RPC |") {
            batched = line.contains("| batched |");
        }
        if let [name, shape, "live", rest @ ..] = &cells(line)[..] {
            lines.insert(format!("{service}/{name}: {shape}"));
            if batched && rest.first().is_some_and(|command| !command.is_empty()) {
                lines.insert(format!("{service}/{name} in BatchCommands"));
            }
        }
    }
    lines
}

/// Returns the HTTP methods and paths that a crate serves, from its `route("/path", …)` calls.
pub(super) fn routes(tree: &Tree, package: &str) -> BTreeSet<String> {
    const METHODS: [&str; 5] = ["get", "post", "put", "delete", "patch"];
    let mut lines = BTreeSet::new();
    for (_, text) in tree.sources_of(package) {
        for call in text.split("route(").skip(1) {
            let Some((path, rest)) = call
                .trim_start()
                .strip_prefix("\"/")
                .and_then(|call| call.split_once('"'))
            else {
                continue;
            };
            let call = until_closed(rest);
            for method in METHODS {
                let upper = method.to_uppercase();
                let listed = call.trim_start_matches([',', ' ', '\n']);
                let listed = listed
                    .strip_prefix('"')
                    .and_then(|listed| listed.split_once('"'));
                let serves = match listed {
                    Some((methods, _)) => methods.split(", ").any(|method| method == upper),
                    None => calls(call, method),
                };
                if serves {
                    lines.insert(format!("{package} {upper} /{path}"));
                }
            }
        }
    }
    lines
}

/// Splits a table row into cells.
fn cells(line: &str) -> Vec<&str> {
    line.trim_matches('|').split('|').map(str::trim).collect()
}

/// Returns the spans of `text` that are enclosed in pairs of `mark`.
fn marked(text: &str, mark: char) -> impl Iterator<Item = &str> {
    text.split(mark).skip(1).step_by(2)
}

/// Returns `code` up to the first unmatched closing parenthesis.
fn until_closed(code: &str) -> &str {
    let mut open = 1;
    for (at, letter) in code.char_indices() {
        match letter {
            '(' => open += 1,
            ')' => open -= 1,
            _ => {}
        }
        if open == 0 {
            return &code[..at];
        }
    }
    code
}

/// Returns whether `code` calls the unqualified function or the method `name`.
fn calls(code: &str, name: &str) -> bool {
    let name = format!("{name}(");
    code.match_indices(&name).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        !before.is_some_and(|before| before.is_alphanumeric() || "_:".contains(before))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_vec(lines: BTreeSet<String>) -> Vec<String> {
        lines.into_iter().collect()
    }

    #[test]
    fn shared_title_gives_each_section_the_keys() {
        let document = "## `[a]`, `[b.c]`\n**`d`** = `1`, `2` in `[b.c]`\n";

        assert_eq!(
            to_vec(settings(document)),
            ["tikv-server a.d", "tikv-server b.c.d"]
        );
    }

    #[test]
    fn settings_have_their_sections() {
        let document = "# C\n## Top level\n**`a`** = `1`\nWords.\n## `[b.c]`\n**`d`** = `{}` · changes online\n";
        assert_eq!(
            to_vec(settings(document)),
            [
                "tikv-server a",
                "tikv-server b.c.d",
                "tikv-server b.c.d changes online"
            ]
        );
        let list = "//! x\nconst KEYS: &[&str] = &[\"name\", \"log.level\"];\n";
        let tree = Tree::of(&[("crates/bin/pd-server/src/settings.rs", list)]);
        let listed = listed_settings(&tree, "pd-server").expect("a list");
        assert_eq!(to_vec(listed), ["pd-server log.level", "pd-server name"]);
    }

    #[test]
    fn metrics_have_types_and_labels() {
        let document = "| name | type | labels | unit |\n|---|---|---|---|\n| `m` | counter | `a`, `b` | x |\n";
        assert_eq!(
            to_vec(metrics(document)),
            ["m has a", "m has b", "m: counter"]
        );
    }

    #[test]
    fn only_live_rpcs_are_listed() {
        let document = "`p.Kv`: 2 of 3\n| RPC | shape | state | batched | remark |\n| Get | unary | live | Get | |\n\
                        | Put | unary | live |  | x |\n| Old | unary | `UNIMPLEMENTED` |  | |\n\
                        ## `q.Pd`: 1 of 1\n| RPC | shape | state | remark |\n| Tso | duplex | live | one |\n";
        assert_eq!(
            to_vec(rpcs(document)),
            [
                "p.Kv/Get in BatchCommands",
                "p.Kv/Get: unary",
                "p.Kv/Put: unary",
                "q.Pd/Tso: duplex"
            ]
        );
    }

    #[test]
    fn routes_are_found_in_both_forms() {
        let text = "fn r() {\n    Router::new()\n        .route(\"/config\", get(config::get).post(config::post))\n\
                    \x20       .route(\n            \"/x\", put(x))\n        .route_layer(get(y));\n}\nfn z() { delete(1) }\n\
                    const ROUTES: &[R] = &[route(\"/t\", \"GET, DELETE\", \"words\", || { post(q) })];\n";
        let tree = Tree::of(&[("crates/node/server/src/status.rs", text)]);
        assert_eq!(
            to_vec(routes(&tree, "server")),
            [
                "server DELETE /t",
                "server GET /config",
                "server GET /t",
                "server POST /config",
                "server PUT /x"
            ]
        );
    }
}
