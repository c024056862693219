//! Runs BR with storages in one directory.

use std::path::PathBuf;
use std::process::Command;

pub(crate) struct Br {
    pub(crate) program: PathBuf,
    pub(crate) home: PathBuf,
}

impl Br {
    pub(crate) fn storage(&self, name: &str) -> String {
        format!("local://{}", self.home.join(name).display())
    }

    /// Returns BR's output. Fails unless it succeeds.
    #[track_caller]
    pub(crate) fn run(&self, pd_endpoints: &[String], words: &str) -> String {
        let mut command = Command::new(&self.program);
        command.args(words.split(' '));
        command.args(["--pd", &pd_endpoints.join(",")]);
        command.arg("--log-file").arg(self.home.join("br.log"));

        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();

        assert!(output.status.success(), "{command:?}: {text}");
        text
    }

    /// Returns the last timestamp that the log can restore.
    pub(crate) fn log_end(&self, pd_endpoints: &[String]) -> u64 {
        let report = self.run(
            pd_endpoints,
            &format!("log metadata -s {}", self.storage("log")),
        );

        let (_, rest) = report.split_once("log-max-ts=").expect(&report);
        rest.split(']').next().unwrap().parse().unwrap()
    }
}
