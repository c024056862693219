//! Gets a master key from its file or its program.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use openssl::sha::Sha256;

use crate::config::MasterKeyConfig;
use crate::error::{Error, Result};

const KEY_BYTES: usize = 32;
/// A mistaken path may name an endless file, such as `/dev/urandom`.
const LINE_BYTES_MAX: u64 = 1024;

/// A program is killed after this time, so that an unreachable KMS does not hang the start.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const FINGERPRINT_BYTES: usize = 8;
/// Keeps a fingerprint apart from any other hash of the key, which may serve as a secret elsewhere.
const FINGERPRINT_CONTEXT: &[u8] = b"tikv master key fingerprint\n";

/// A key of AES-256-GCM. It must not implement `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct MasterKey(pub(crate) [u8; KEY_BYTES]);

impl MasterKey {
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let mut hash = Sha256::new();
        hash.update(FINGERPRINT_CONTEXT);
        hash.update(&self.0);

        let digest = hash.finish();
        Fingerprint(*digest.first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// Identifies a master key without revealing it: the first bytes of a SHA-256 hash. It is displayed
/// in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; FINGERPRINT_BYTES]);

impl fmt::Display for Fingerprint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&hex::encode(self.0))
    }
}

/// Returns the key that `config` names, or `None` if it names none.
pub(crate) fn load(config: &MasterKeyConfig) -> Result<Option<MasterKey>> {
    let (origin, key) = match config {
        MasterKeyConfig::Plaintext => return Ok(None),
        MasterKeyConfig::File { path } => {
            let key = File::open(path).and_then(parse);
            (format!("the file {}", path.display()), key)
        }
        MasterKeyConfig::Program { command } => {
            let program = command.first().map_or("", String::as_str);
            let key = run(command, PROGRAM_TIMEOUT);
            (format!("the program {program:?}"), key)
        }
        MasterKeyConfig::Kms => {
            let advice = "run its client with type = \"program\"";
            ("a KMS".to_owned(), Err(io::Error::other(advice)))
        }
    };

    key.map(Some).map_err(|error| Error::MasterKeyUnavailable {
        origin,
        reason: error.to_string(),
    })
}

/// Like [`load`], where a key is needed.
pub(crate) fn load_for_cipher(config: &MasterKeyConfig) -> Result<MasterKey> {
    load(config)?.ok_or_else(Error::cipher_without_master_key)
}

/// Parses the first line of `source`. The error never quotes it: it may be most of a key.
fn parse(source: impl Read) -> io::Result<MasterKey> {
    let mut line = Vec::new();
    BufReader::new(source.take(LINE_BYTES_MAX)).read_until(b'\n', &mut line)?;

    let byte_order_mark = "\u{feff}".as_bytes();
    let digits = line.strip_prefix(byte_order_mark).unwrap_or(&line);

    let mut key = [0; KEY_BYTES];
    match hex::decode_to_slice(digits.trim_ascii(), &mut key) {
        Ok(()) => Ok(MasterKey(key)),
        Err(_) => Err(io::Error::other(
            "expected a line of 64 hexadecimal digits, as `openssl rand -hex 32` prints",
        )),
    }
}

/// Runs the program. Its standard error stays that of the server, where an operator sees it.
fn run(command: &[String], timeout: Duration) -> io::Result<MasterKey> {
    let Some((program, arguments)) = command.split_first() else {
        return Err(io::Error::other("the command is empty"));
    };

    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;

    // A key fits into the pipe, so the program can end before its output is read.
    let status = wait_or_kill(&mut child, timeout)?;
    if !status.success() {
        return Err(io::Error::other(format!("it has ended with {status}")));
    }

    // One read returns all of it. A second could wait for an agent that has inherited the pipe.
    let mut output = BufReader::new(child.stdout.take().expect("the output is piped"));
    parse(output.fill_buf()?)
}

#[expect(
    clippy::disallowed_methods,
    reason = "a child process runs in real time"
)]
fn wait_or_kill(child: &mut Child, timeout: Duration) -> io::Result<ExitStatus> {
    let mut waited = Duration::ZERO;

    while waited < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }

        std::thread::sleep(POLL_INTERVAL);
        waited += POLL_INTERVAL;
    }

    child.kill()?;
    child.wait()?;
    Err(io::Error::other(format!(
        "it has not ended within {timeout:?}"
    )))
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const DIGITS: &str = "abababababababababababababababababababababababababababababababab";

    fn shell(script: &str) -> Vec<String> {
        ["sh", "-c", script].map(String::from).into()
    }

    fn failure_of(config: &MasterKeyConfig) -> String {
        load(config).err().unwrap().to_string()
    }

    #[test_case("", ""; "without a line end")]
    #[test_case("", "\n"; "with a line end")]
    #[test_case("\u{feff}", "\r\n"; "from an editor on Windows")]
    fn key_is_read_as_editors_save_it(before: &str, after: &str) {
        let text = format!("{before}{DIGITS}{after}");

        assert_eq!(parse(text.as_bytes()).unwrap().0, [0xab; KEY_BYTES]);
    }

    #[test]
    fn endless_file_is_no_key() {
        assert!(parse(io::repeat(b'a')).is_err());
    }

    #[test]
    fn program_prints_the_key() {
        let command = shell(&format!("echo {DIGITS}"));
        let key = load(&MasterKeyConfig::Program { command }).unwrap();

        assert_eq!(key.unwrap().0, [0xab; KEY_BYTES]);
    }

    #[test_case("; exit 3", "exit status: 3"; "program fails")]
    #[test_case("c", "64 hexadecimal digits"; "line is too long")]
    fn failure_quotes_neither_the_output_nor_the_arguments(suffix: &str, expected: &str) {
        let command = shell(&format!("echo {DIGITS}{suffix}"));
        let failure = failure_of(&MasterKeyConfig::Program { command });

        assert!(failure.contains(expected), "{failure}");
        assert!(!failure.contains("abab"), "{failure}");
    }

    #[test]
    fn program_that_hangs_is_killed() {
        let error = run(&shell("exec sleep 600"), POLL_INTERVAL).err().unwrap();

        assert_eq!(error.to_string(), "it has not ended within 10ms");
    }

    #[test]
    fn empty_command_and_kms_are_errors() {
        let command = Vec::new();

        assert!(failure_of(&MasterKeyConfig::Program { command }).contains("is empty"));
        assert!(failure_of(&MasterKeyConfig::Kms).contains("type = \"program\""));
    }
}
