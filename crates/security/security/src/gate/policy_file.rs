//! `access-policy.json`: the last policy that a server has seen.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use access::Policy;

const NAME: &str = "access-policy.json";
/// The next policy is written here, and then renamed.
const NEXT_NAME: &str = "access-policy.json.next";
/// The prefixes of grants are users' keys, and the data directory itself may be open to all.
const PRIVATE_MODE: u32 = 0o600;

/// Returns the saved policy, or the default one if there is none.
pub(super) fn load(directory: &Path) -> Result<Policy, String> {
    let unreadable = |reason: String| {
        format!("{NAME} is unreadable: {reason}; replace it with that of another server")
    };

    let bytes = match fs::read(directory.join(NAME)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Policy::default()),
        Err(error) => return Err(unreadable(error.to_string())),
    };

    let policy = serde_json::from_slice::<Policy>(&bytes);
    let policy = policy.map_err(|error| unreadable(error.to_string()))?;
    policy
        .validate()
        .map_err(|error| unreadable(error.to_string()))?;
    Ok(policy)
}

/// Replaces the saved policy atomically and durably.
pub(super) fn save(directory: &Path, policy: &Policy) -> Result<(), String> {
    let write = || {
        let next = directory.join(NEXT_NAME);
        let mut file = File::create(&next)?;
        file.set_permissions(Permissions::from_mode(PRIVATE_MODE))?;
        file.write_all(&serde_json::to_vec_pretty(policy)?)?;
        file.sync_all()?;

        fs::rename(next, directory.join(NAME))?;
        File::open(directory)?.sync_all()
    };

    write().map_err(|error: io::Error| format!("failed to write {NAME}: {error}"))
}

/// Returns why a server without certificates does not start on this directory.
pub(super) fn needs_tls() -> String {
    format!(
        "{NAME} says that the cluster enforces roles, which needs TLS: configure the certificates; \
         to give up TLS, first run: tikv-ctl access mode off"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_user_reads_the_policy() {
        let directory = tempfile::tempdir().unwrap();
        save(directory.path(), &Policy::default()).unwrap();

        let metadata = fs::metadata(directory.path().join(NAME)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    }
}
