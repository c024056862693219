//! `cargo xtask codegen`: writes the documents that are generated from the code they describe.
//!
//! Most are the concatenated standard output of cargo examples. To add such a document, add a line
//! to `DOCUMENTS`. The page of limits is a template that is filled with constants.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};

use crate::setup::Machine;
use crate::{compile, process, template};

/// Examples and the document they print.
pub(crate) const DOCUMENTS: &[(&[&str], &str)] = &[
    (
        &["rpc_coverage", "pd_rpc_coverage"],
        "docs/reference/rpc-coverage.md",
    ),
    (&["config_reference"], "docs/reference/config.md"),
    (
        &["config_sample"],
        "crates/bin/tikv-server/package/tikv.toml",
    ),
    (&["roles_reference"], "docs/reference/roles.md"),
    (&["openapi_document"], "docs/reference/openapi.json"),
    (&["metrics_reference"], "docs/reference/metrics.md"),
    (&["alert_rules"], "docs/operate/monitoring/alerts.yml"),
    (
        &["grafana_dashboard"],
        "docs/operate/monitoring/grafana.json",
    ),
    (&["ctl_reference"], "docs/reference/tikv-ctl.md"),
];

const LIMITS_TEMPLATE: &str = "xtask/templates/limits.md.in";
const LIMITS_DOCUMENT: &str = "docs/reference/limits.md";

/// Whether the documents are written or compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Write,
    Check,
}

/// Writes every document, or in check mode fails and names the stale ones.
pub(crate) fn codegen(machine: &Machine, mode: Mode) -> anyhow::Result<()> {
    let mut build = compile::workspace(machine, "build");
    for example in DOCUMENTS.iter().flat_map(|(examples, _)| *examples) {
        build.args(["--example", example]);
    }
    process::run(&mut build)?;

    let root = machine.repo().root();
    let mut generated = vec![(LIMITS_DOCUMENT, limits_page(root)?.into_bytes())];
    for (examples, document) in DOCUMENTS {
        let directory = machine.target_directory().join("debug/examples");
        let mut printed = Vec::new();
        for example in *examples {
            let program = directory.join(example);
            printed.extend(process::read(&mut std::process::Command::new(program))?);
        }
        generated.push((*document, printed));
    }

    let mut stale = Vec::new();
    for (document, printed) in generated {
        let path = root.join(document);
        if fs::read(&path).is_ok_and(|now| now == printed) {
            println!("codegen: {document} is up to date");
            continue;
        }
        match mode {
            Mode::Write => {
                println!("codegen: writing {document}");
                fs::write(&path, printed)
                    .with_context(|| format!("failed to write {}", path.display()))?;
            }
            Mode::Check => stale.push(document),
        }
    }
    if !stale.is_empty() {
        bail!(
            "stale documents {}: run `cargo xtask codegen`",
            stale.join(", ")
        );
    }
    Ok(())
}

fn limits_page(root: &Path) -> anyhow::Result<String> {
    let read = |path: &Path| {
        fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))
    };

    let text = read(&root.join(LIMITS_TEMPLATE))?;
    template::fill(&text, |source| read(&root.join("crates").join(source)))
        .with_context(|| format!("failed to fill in {LIMITS_TEMPLATE}"))
}
