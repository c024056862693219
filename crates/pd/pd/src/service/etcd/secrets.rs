//! Removes the credentials and the key of a log backup from the responses of the etcd API, so that
//! `etcdctl` does not print them. The stored task keeps them.
//!
//! The stores and `tikv-ctl` need these secrets, and read the task through `MetaStorage`. TiDB and
//! `br log` read it through the etcd API, but use only its name, its timestamps and its location.
//!
//! This is no access control: without enforced roles, any program may call `MetaStorage` too.

use cluster_control::log_task;
use kvproto::brpb::{StorageBackend, StreamBackupTaskInfo, StreamBackupTaskSecurityConfig};
use kvproto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp_oneof_response as Operation,
    TxnResponse,
};
use kvproto::mvccpb::{Event, KeyValue};
use protobuf::Message as _;

/// No cipher has a key of this length. An empty key would turn a copy of the task into one that
/// writes plain text.
const REDACTED_KEY: &[u8] = b"redacted";

/// A message that may contain the task of a log backup.
pub(super) trait Redact {
    /// Removes the secrets of the task.
    fn redact(&mut self);
}

impl Redact for KeyValue {
    fn redact(&mut self) {
        if !log_task::all_tasks().contains(self.get_key()) {
            return;
        }
        let Ok(mut task) = StreamBackupTaskInfo::parse_from_bytes(self.get_value()) else {
            return;
        };

        if task.has_storage() {
            remove_credentials(task.mut_storage());
        }
        if task.has_security_config() {
            remove_keys(task.mut_security_config());
        }

        self.set_value(task.write_to_bytes().unwrap_or_default());
    }
}

/// Leaves the fields empty, so that BR falls back to the credentials of its own machine.
fn remove_credentials(storage: &mut StorageBackend) {
    if storage.has_s3() {
        let s3 = storage.mut_s3();
        s3.clear_access_key();
        s3.clear_secret_access_key();
        s3.clear_session_token();
    }

    if storage.has_gcs() {
        storage.mut_gcs().clear_credentials_blob();
    }

    if storage.has_azure_blob_storage() {
        let azure = storage.mut_azure_blob_storage();
        azure.clear_shared_key();
        azure.clear_access_sig();
        azure.clear_encryption_key();
    }

    if storage.has_cloud_dynamic() {
        storage.mut_cloud_dynamic().clear_attrs();
    }
}

/// Keeps the kind of encryption, by which BR tells that the log is encrypted.
fn remove_keys(config: &mut StreamBackupTaskSecurityConfig) {
    if config.has_plaintext_data_key() {
        let cipher = config.mut_plaintext_data_key();
        cipher.set_cipher_key(REDACTED_KEY.to_vec());
    }

    // A master key in a KMS comes with the credentials for that service.
    if config.has_master_key_config() {
        config.mut_master_key_config().clear_master_keys();
    }
}

impl Redact for RangeResponse {
    fn redact(&mut self) {
        self.mut_kvs().iter_mut().for_each(Redact::redact);
    }
}

impl Redact for PutResponse {
    fn redact(&mut self) {
        if self.has_prev_kv() {
            self.mut_prev_kv().redact();
        }
    }
}

impl Redact for DeleteRangeResponse {
    fn redact(&mut self) {
        self.mut_prev_kvs().iter_mut().for_each(Redact::redact);
    }
}

impl Redact for TxnResponse {
    fn redact(&mut self) {
        for operation in self.mut_responses().iter_mut() {
            match &mut operation.response {
                Some(Operation::response_range(range)) => range.redact(),
                Some(Operation::response_put(put)) => put.redact(),
                Some(Operation::response_delete_range(delete)) => delete.redact(),
                Some(Operation::response_txn(nested)) => nested.redact(),
                None => {}
            }
        }
    }
}

impl Redact for Event {
    fn redact(&mut self) {
        if self.has_kv() {
            self.mut_kv().redact();
        }
        if self.has_prev_kv() {
            self.mut_prev_kv().redact();
        }
    }
}
