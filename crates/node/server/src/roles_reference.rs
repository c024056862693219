//! Generates `docs/reference/roles.md` from the tables that the servers check.

use std::fmt::Write as _;

use access::{HttpRule, Rule, rpc_rules};

const HEAD: &str = "# Roles of all calls

Generated from the tables of the servers by `cargo xtask codegen`; do not edit.
[access.md](../operate/access.md) describes the roles, and what is checked beyond them: keys, etcd
keys and GC barriers.

Each call needs one of the listed roles. `write`, `feed` and `backup` include `read`, `admin` includes
all but `node`, and `node` includes all. `any` is every certificate that the port accepts.
";

/// Returns the text of the page.
#[must_use]
pub fn roles_reference() -> String {
    let mut text = format!("{HEAD}\n## RPCs\n\n| RPC | role | rejected |\n|---|---|---|\n");
    for (path, rule) in rpc_rules() {
        let form = match rule {
            Rule::Call(_) => "by status",
            Rule::Request(_) => "in the response",
        };

        // Writing to a String cannot fail.
        let _ = writeln!(text, "| `{path}` | {} | {form} |", rule.need());
    }

    let of_pd = pd::http_rules().map(|(path, rule)| (path, Some(rule)));
    text += &http_table("PD", of_pd);
    text += &http_table("the status server", crate::status::rules());
    text + &api_table()
}

fn api_table() -> String {
    let mut text =
        "\n## Routes of the HTTP API\n\n| route | role on its keys |\n|---|---|\n".to_owned();

    for (method, path, role) in http_api::roles() {
        let role = role.map_or("any".to_owned(), |role| role.to_string());
        text += &format!("| `{method} {path}` | {role} |\n");
    }
    text + "\nA transaction without a put or a delete in either list needs only `read`.\n"
}

fn http_table(
    server: &str,
    rules: impl Iterator<Item = (&'static str, Option<HttpRule>)>,
) -> String {
    let mut text = format!("\n## HTTP paths of {server}\n\n");
    text += "| path | `GET` | other methods |\n|---|---|---|\n";

    for (path, rule) in rules {
        text += &match rule {
            Some(HttpRule { read, change }) => format!("| `{path}` | {read} | {change} |\n"),
            None => format!("| `{path}` | no certificate | no certificate |\n"),
        };
    }
    text
}
