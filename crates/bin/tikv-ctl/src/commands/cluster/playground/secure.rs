//! `playground --secure`: the certificates, the master key and the roles of a local cluster.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde_json::json;

use crate::commands::security::{access, cert, encryption};
use crate::connect::pd_http::PdEndpoints;
use crate::flags::Target;
use crate::text::output::Lines as _;

const HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

const NODE: &str = "node";
/// TiDB accepts connections too, so it has a certificate with hosts.
const TIDB: &str = "tidb";
const ADMIN: &str = "admin";
const APP: &str = "app";

const GRANTS: [(&str, &str); 3] = [(ADMIN, "admin"), (TIDB, "admin"), (APP, "write")];

/// The files of a secure playground.
pub(super) struct Secrets {
    dir: PathBuf,
}

impl Secrets {
    /// Creates the files that `dir` lacks. Returns `None` for a plain playground.
    pub(super) fn prepare(dir: &Path, is_secure: bool) -> anyhow::Result<Option<Secrets>> {
        let secrets = Secrets {
            dir: dir.to_owned(),
        };

        // The PD members know each other by URLs with a scheme.
        let has_data = dir.join("tikv-1").exists();
        match (is_secure, secrets.master_key().exists()) {
            (false, false) => return Ok(None),
            (false, true) => bail!("{} has a secure playground: pass --secure", dir.display()),
            (true, false) if has_data => {
                bail!(
                    "{} has a plain playground: choose another --data-dir",
                    dir.display()
                )
            }
            (true, false) => secrets.create()?,
            (true, true) => {}
        }

        // A new cluster has no policy, even if its certificates have served an earlier one.
        let marker = secrets.roles_marker();
        if !has_data && marker.exists() {
            fs::remove_file(&marker).with_context(|| marker.display().to_string())?;
        }

        secrets.write_configurations()?;
        Ok(Some(secrets))
    }

    /// The master key comes last, because it marks the directory as secure.
    fn create(&self) -> anyhow::Result<()> {
        cert::create_set(self.certs(), &HOSTS, &[NODE, TIDB], &[ADMIN, APP])?;
        encryption::create_key(&self.master_key())
    }

    fn write_configurations(&self) -> anyhow::Result<()> {
        // A JSON string is a TOML string too.
        let quoted = |path: PathBuf| json!(path.to_string_lossy());
        let ca = quoted(self.certificate("ca"));

        let server = format!(
            "[security]\n\
             ca-path = {ca}\n\
             cert-path = {}\n\
             key-path = {}\n\n\
             [security.encryption]\n\
             data-encryption-method = \"aes256-ctr\"\n\
             master-key = {{ type = \"file\", path = {} }}\n",
            quoted(self.certificate(NODE)),
            quoted(self.key(NODE)),
            quoted(self.master_key()),
        );
        let tidb = format!(
            "[security]\n\
             cluster-ssl-ca = {ca}\n\
             cluster-ssl-cert = {}\n\
             cluster-ssl-key = {}\n",
            quoted(self.certificate(TIDB)),
            quoted(self.key(TIDB)),
        );

        for (path, text) in [(self.server_config(), server), (self.tidb_config(), tidb)] {
            fs::write(&path, text).with_context(|| path.display().to_string())?;
        }
        Ok(())
    }

    fn certs(&self) -> PathBuf {
        self.dir.join("certs")
    }

    fn certificate(&self, name: &str) -> PathBuf {
        self.certs().join(format!("{name}.pem"))
    }

    fn key(&self, name: &str) -> PathBuf {
        self.certs().join(format!("{name}-key.pem"))
    }

    fn master_key(&self) -> PathBuf {
        self.dir.join("master.key")
    }

    /// This file exists once all servers have enforced the roles.
    fn roles_marker(&self) -> PathBuf {
        self.dir.join("roles-granted")
    }

    pub(super) fn server_config(&self) -> PathBuf {
        self.dir.join("server.toml")
    }

    pub(super) fn tidb_config(&self) -> PathBuf {
        self.dir.join("tidb.toml")
    }

    /// Returns `target` with the certificate of the admin.
    pub(super) fn as_admin(&self, target: Target) -> Target {
        Target {
            ca_path: Some(self.certificate("ca")),
            cert_path: Some(self.certificate(ADMIN)),
            key_path: Some(self.key(ADMIN)),
            ..target
        }
    }

    /// Grants the roles and enforces them, once: the user may change the policy afterwards. After a
    /// failure it can be repeated.
    pub(super) fn enforce_roles(&self, target: &Target) -> anyhow::Result<()> {
        let marker = self.roles_marker();
        if marker.exists() {
            return Ok(());
        }

        let pd = PdEndpoints::new(target)?;
        for (name, role) in GRANTS {
            access::change(&pd, "grant", &json!({ "name": name, "role": role }))?;
        }

        let status = access::change(&pd, "mode", &json!({ "mode": "enforce" }))?;
        ensure!(status.is_confirmed(), "{}", status.lines().join("\n"));

        fs::write(&marker, "").with_context(|| marker.display().to_string())
    }

    pub(super) fn welcome(&self) -> String {
        format!(
            "TLS, roles and encryption at rest are on. The certificates are in {}:\n\
             {ADMIN}.pem may do everything, and {APP}.pem may read and write.\n\n",
            self.certs().display()
        )
    }
}
