//! `cargo xtask codegen`: writes the documents that are generated from the code they describe.
//!
//! Each is the concatenated standard output of cargo examples. To add a document, add a line to
//! `DOCUMENTS`.

use std::fs;

use anyhow::{Context, bail};

use crate::setup::Machine;
use crate::{compile, process};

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

    let mut stale = Vec::new();
    for (examples, document) in DOCUMENTS {
        let directory = machine.target_directory().join("debug/examples");
        let mut printed = Vec::new();
        for example in *examples {
            let program = directory.join(example);
            printed.extend(process::read(&mut std::process::Command::new(program))?);
        }
        let path = machine.repo().root().join(document);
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
            Mode::Check => stale.push(*document),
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
