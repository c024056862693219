//! The TiDB server of a playground.

use std::path::Path;

use anyhow::ensure;

use super::secure::Secrets;
use super::{Plan, Role, addr};
use crate::flags::PlaygroundArgs;

impl PlaygroundArgs {
    /// Returns the SQL port and the status port of TiDB.
    pub(super) fn tidb_ports(&self) -> [u16; 2] {
        // After the ports of 9 servers and 3 PD members.
        self.first_port
            .map_or([4000, 10_080], |first| [first + 24, first + 25])
    }

    /// Returns the line that says how to connect, if there is a TiDB.
    pub(super) fn tidb_welcome(&self) -> String {
        let [port, _] = self.tidb_ports();
        let line =
            |_| format!("SQL:              mysql --host 127.0.0.1 --port {port} --user root\n");
        self.tidb.as_ref().map(line).unwrap_or_default()
    }

    pub(super) fn tidb_plan(
        &self,
        pd: &[String],
        dir: &Path,
        secrets: Option<&Secrets>,
    ) -> anyhow::Result<Option<Plan>> {
        let Some(program) = &self.tidb else {
            return Ok(None);
        };
        ensure!(
            program.is_file(),
            "{} not found; --tidb takes the path of tidb-server",
            program.display()
        );
        let [port, status] = self.tidb_ports();
        [port, status]
            .into_iter()
            .try_for_each(|it| super::ensure_free(&addr(it)))?;
        // TiDB listens on all interfaces by default, and its root has no password.
        let addresses =
            format!("-host 127.0.0.1 -P {port} -status-host 127.0.0.1 -status {status}");
        let flags = format!("-store tikv -path {} {addresses} -socket=", pd.join(","));
        let paths = [
            ("temp-dir", "tidb-temp"),
            ("log-slow-query", "tidb-slow.log"),
        ];
        let paths = paths.map(|(flag, name)| format!("-{flag}={}", dir.join(name).display()));
        let config = secrets.map(|secrets| format!("-config={}", secrets.tidb_config().display()));
        let flags = flags.split(' ').map(str::to_owned);

        Ok(Some(Plan {
            name: "tidb".to_owned(),
            program: std::path::absolute(program)?,
            arguments: flags.chain(paths).chain(config).collect(),
            log: dir.join("tidb.log"),
            ready: (addr(status), "/status"),
            role: Role::Tidb,
        }))
    }
}
