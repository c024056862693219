//! Generates `docs/reference/config.md` and a commented sample configuration from the doc comments
//! of the configuration fields.
//!
//! The comments come from the JSON schema that `schemars` derives, so each key has one description,
//! and a key without one fails a test.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use online_config::OnlineConfig as _;
use schemars::Schema;
use schemars::generate::SchemaSettings;
use toml::{Table, Value};

use super::{Config, load, memory};

/// The sections that have the same keys, and so share one chapter of the reference.
const COLUMN_FAMILIES: &[&str] = &[
    "rocksdb.defaultcf",
    "rocksdb.writecf",
    "rocksdb.lockcf",
    "rocksdb.raftcf",
];

/// The keys and values of a configuration, by section.
type Sections = BTreeMap<String, Vec<(String, Value)>>;

/// Returns the text of `docs/reference/config.md`.
pub fn text() -> String {
    let schema = schema();
    let sections = sections(&Config::default());
    let mut text = String::from(
        "# Configuration\n\n\
         Generated from the doc comments of the configuration by `cargo xtask codegen`; do not \
         edit.\n\n\
         `tikv-server --config FILE` reads TOML. Every key is optional, and is listed with its \
         default. Sizes are written as \
         `\"8MiB\"`, durations as `\"1m30s\"`. A key that is not listed here stops the server, \
         unless it is one of TiKV's. So does an invalid value, with the key, the value and what \
         is allowed. `--config-check` only checks.\n\n\
         Keys marked *changes online* can be changed while the server runs, with `POST /config` \
         on the [status server](status-server.md). All others are read at startup.\n",
    );

    for (section, keys) in &sections {
        let names = match COLUMN_FAMILIES.iter().position(|cf| cf == section) {
            None => vec![section.as_str()],
            Some(0) => COLUMN_FAMILIES.to_vec(),
            // The chapter of the first column family describes this one too.
            Some(_) => continue,
        };

        // Writing to a String cannot fail.
        let _ = write!(text, "\n## {}\n", heading(&names));

        for (name, value) in keys {
            let doc = description(&schema, section, name).unwrap_or("(undocumented)");
            let exceptions = other_defaults(&sections, &names, name, value);
            let online = if names.iter().all(|section| changes_online(section, name)) {
                " · changes online"
            } else {
                ""
            };

            let _ = write!(
                text,
                "\n**`{name}`** = `{value}`{exceptions}{online}\n{doc}\n"
            );
        }
    }

    text.push_str(&memory::table());
    text
}

/// Returns the title of the chapter that describes the sections `names`.
fn heading(names: &[&str]) -> String {
    if names == [""] {
        return "Top level".to_owned();
    }

    let titles = Vec::from_iter(names.iter().map(|name| format!("`[{name}]`")));
    titles.join(", ")
}

/// Lists those of the sections `names` in which `key` has another default than `default`.
fn other_defaults(sections: &Sections, names: &[&str], key: &str, default: &Value) -> String {
    let mut text = String::new();

    for section in names {
        for (name, value) in sections.get(*section).into_iter().flatten() {
            if name == key && value != default {
                // Writing to a String cannot fail.
                let _ = write!(text, ", `{value}` in `[{section}]`");
            }
        }
    }

    text
}

fn changes_online(section: &str, name: &str) -> bool {
    let key = match section {
        "" => name.to_owned(),
        section => format!("{section}.{name}"),
    };

    Config::ONLINE_KEYS.contains(&key.as_str())
}

/// Returns a sample configuration file with every key below its description. Keys whose value in
/// `config` differs from the default are set. The others are commented out, so that they follow the
/// defaults of later versions.
pub fn sample(config: &Config) -> String {
    let schema = schema();
    let defaults = sections(&Config::default());
    let mut text = String::from(
        "# Configuration of tikv-server. A commented-out key shows its default; uncomment it to change it.\n\
         # Validate a file with `tikv-server --config-check --config FILE`.\n",
    );
    for (section, keys) in sections(config) {
        if !section.is_empty() {
            // Writing to a String cannot fail.
            let _ = write!(text, "\n\n[{section}]\n");
        }
        for (name, value) in keys {
            text.push('\n');
            let doc = description(&schema, &section, &name).unwrap_or_default();
            for line in without_links(doc).lines() {
                let _ = writeln!(text, "# {line}");
            }
            let default = defaults.get(&section).into_iter().flatten();
            let is_default = default
                .into_iter()
                .any(|known| *known == (name.clone(), value.clone()));
            let mark = if is_default { "#" } else { "" };
            let _ = writeln!(text, "{mark}{name} = {value}");
        }
    }
    text
}

/// Rewrites each `[words](target)` for use outside `docs/reference/config.md`, as the words and the
/// page.
fn without_links(doc: &str) -> String {
    let mut text = String::new();
    let mut rest = doc;
    while let Some((before, link)) = rest.split_once('[') {
        text.push_str(before);
        let parts = link
            .split_once("](")
            .and_then(|(words, after)| Some((words, after.split_once(')')?)))
            .filter(|(words, _)| !words.contains(']'));
        rest = match parts {
            Some((words, (target, after))) => {
                let page = match target.split('#').next() {
                    None | Some("") => "config.md",
                    Some(page) => page,
                };

                // A link is relative to the directory of the configuration reference.
                let path = match page.strip_prefix("../") {
                    Some(page) => format!("docs/{page}"),
                    None => format!("docs/reference/{page}"),
                };

                // Writing to a String cannot fail.
                let _ = write!(text, "{words} ({path})");
                after
            }
            None => {
                text.push('[');
                link
            }
        };
    }
    text + rest
}

/// Returns the keys and values of each section, the top level first.
fn sections(config: &Config) -> Sections {
    let table = Table::try_from(config).unwrap_or_default();
    let mut sections = Sections::new();
    for (key, value) in load::leaves(&table) {
        let (section, name) = match key.rsplit_once('.') {
            Some((section, name)) => (section.to_owned(), name.to_owned()),
            None => (String::new(), key),
        };
        sections.entry(section).or_default().push((name, value));
    }
    sections
}

/// Returns the JSON schema of the configuration, with each section nested in its parent.
fn schema() -> Schema {
    let settings = SchemaSettings::default().with(|settings| settings.inline_subschemas = true);

    settings.into_generator().into_root_schema_for::<Config>()
}

/// Returns the doc comment of the key `name` in `section`.
fn description<'a>(schema: &'a Schema, section: &str, name: &str) -> Option<&'a str> {
    let mut field = schema.as_value();

    for part in section.split_terminator('.').chain([name]) {
        field = &field["properties"][part];
    }
    field["description"].as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_sets_changed_keys_and_comments_out_defaults() {
        let mut config = Config::default();
        config.storage.data_dir = "/data".into();
        let text = sample(&config);
        let loaded = Config::from_toml(&text).unwrap();
        assert_eq!((loaded.config, loaded.warnings), (config, Vec::new()));

        let shown: String = text
            .lines()
            .map(|line| match line.strip_prefix('#') {
                Some(key) if !key.starts_with(' ') => format!("{key}\n"),
                _ => format!("{line}\n"),
            })
            .collect();
        let shown = shown.replace("\"/data\"", "\"./tikv-data\"");
        let loaded = Config::from_toml(&shown).unwrap();
        assert_eq!(
            (loaded.config, loaded.warnings),
            (Config::default(), Vec::new())
        );
        let keys = shown
            .lines()
            .filter(|line| line.contains(" = ") && !line.starts_with('#'));
        let all: usize = sections(&Config::default()).values().map(Vec::len).sum();
        assert_eq!(keys.count(), all);
    }

    #[test]
    fn links_are_spelled_out() {
        for (doc, words) in [
            (
                "see [Memory](#memory).",
                "see Memory (docs/reference/config.md).",
            ),
            (
                "`[a]` and [b](c.md#d), [e",
                "`[a]` and b (docs/reference/c.md), [e",
            ),
            ("[b](../operate/c.md)", "b (docs/operate/c.md)"),
        ] {
            assert_eq!(without_links(doc), words);
        }
    }

    #[test]
    fn column_families_share_a_chapter_and_keep_their_defaults() {
        let text = super::text();
        let entries = Vec::from_iter(
            text.lines()
                .filter(|line| line.starts_with("**`write-buffer-size`**")),
        );

        assert_eq!(
            entries,
            [r#"**`write-buffer-size`** = `"0KiB"`, `"8MiB"` in `[rocksdb.raftcf]`"#]
        );
    }

    #[test]
    fn every_key_is_documented() {
        let text = super::text();
        assert!(!text.contains("(undocumented)"), "{text}");
        assert!(text.contains("**`scheduler-concurrency`**"), "{text}");

        let online_key = "**`status-max-body-size`** = `\"64KiB\"` · changes online\nMaximum size";
        assert!(text.contains(online_key), "{text}");
    }
}
