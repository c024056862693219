//! Decides what to do about each variant of the errors.

/// The reaction of the program to an error.
pub enum Action {
    /// Back off and repeat the call.
    Retry,
    /// Resolve the lock of another transaction, then repeat the call.
    ResolveLock,
    /// Report the error to the caller.
    Fail,
}

/// Classifies an error of the startup.
pub fn on_startup_error(error: &server::Error) -> Action {
    use server::Error;

    match error {
        Error::Config(_) => Action::Fail,
        Error::ReadConfig { .. } => Action::Fail,
        Error::WriteConfig { .. } => Action::Fail,
        Error::Security(_) => Action::Fail,
        Error::DataDir { .. } => Action::Fail,
        Error::Bind { .. } => Action::Retry,
        Error::Thread(_) => Action::Fail,
        Error::Grpc(_) => Action::Fail,
        Error::Engine(error) => on_engine_error(error),
        Error::RaftLog(_) => Action::Fail,
        Error::Kv(_) => Action::Fail,
        Error::Pd(_) => Action::Retry,
        Error::EmbeddedPd(_) => Action::Fail,
        Error::Rejected(_) => Action::Fail,
        Error::ClusterIdMismatch { .. } => Action::Fail,
        Error::FormatMismatch { .. } => Action::Fail,
        Error::NotEmpty { .. } => Action::Fail,
        Error::NoRegion { .. } => Action::Fail,
        Error::LocalState { .. } => Action::Fail,
    }
}

/// Classifies an error of a read or a command.
pub fn on_storage_error(error: &storage::Error) -> Action {
    use storage::Error;

    match error {
        Error::Mvcc(error) => on_mvcc_error(error),
        Error::Kv(error) => on_kv_error(error),
        Error::SchedTooBusy => Action::Retry,
        Error::ReadPoolBusy { .. } => Action::Retry,
        Error::FlowControl { .. } => Action::Retry,
        Error::MemoryQuotaExceeded { .. } => Action::Retry,
        Error::Closed => Action::Fail,
        Error::DeadlineExceeded => Action::Fail,
        Error::InvalidMaxTsUpdate(_) => Action::Fail,
        Error::BelowSafePoint(_) => Action::Fail,
        Error::ApiVersion(_) => Action::Fail,
        Error::EmptyKey => Action::Fail,
        Error::KeyTooLarge { .. } => Action::Fail,
        Error::ValueTooLarge { .. } => Action::Fail,
        Error::WriteTooLarge { .. } => Action::Fail,
        Error::ReadTooLarge { .. } => Action::Fail,
        Error::InvalidTimestamp { .. } => Action::Fail,
        Error::InvalidRange { .. } => Action::Fail,
        Error::InvalidCf(_) => Action::Fail,
        Error::CfDeprecated(_) => Action::Fail,
        Error::MaxTimestampNotSynced { .. } => Action::Retry,
        Error::TtlNotEnabled => Action::Fail,
        Error::TtlCountMismatch => Action::Fail,
        Error::InvalidRequest(_) => Action::Fail,
        Error::Unsupported(_) => Action::Fail,
    }
}

/// Classifies an error of the transaction protocol.
pub fn on_mvcc_error(error: &mvcc::Error) -> Action {
    use mvcc::Error;

    match error {
        Error::KeyIsLocked(_) => Action::ResolveLock,
        Error::WriteConflict { .. } => Action::Fail,
        Error::AlreadyExist { .. } => Action::Fail,
        Error::TxnLockNotFound { .. } => Action::Fail,
        Error::TxnNotFound { .. } => Action::Fail,
        Error::CommitTsExpired { .. } => Action::Retry,
        Error::CommitTsTooLarge { .. } => Action::Fail,
        Error::AssertionFailed { .. } => Action::Fail,
        Error::PrimaryMismatch(_) => Action::Fail,
        Error::LockTypeNotMatch { .. } => Action::Fail,
        Error::PessimisticLockNotFound { .. } => Action::Fail,
        Error::PessimisticLockRolledBack { .. } => Action::Fail,
        Error::LockIfExistsFailed { .. } => Action::Fail,
        Error::Deadlock { .. } => Action::Fail,
        Error::Committed { .. } => Action::Fail,
        Error::InvalidTxnTso { .. } => Action::Fail,
        Error::InvalidRequest(_) => Action::Fail,
        Error::DefaultNotFound { .. } => Action::Fail,
        Error::Corruption { .. } => Action::Fail,
        Error::InvalidKey(_) => Action::Fail,
        Error::Inconsistent { .. } => Action::Fail,
        Error::Kv(_) => Action::Fail,
    }
}

/// Classifies an error of a snapshot or a write.
pub fn on_kv_error(error: &kv::Error) -> Action {
    use kv::Error;

    match error {
        Error::Region(_) => Action::Retry,
        Error::NotInEffect(_) => Action::Retry,
        Error::Engine(_) => Action::Fail,
        Error::Closed => Action::Fail,
        Error::DeadlineExceeded => Action::Fail,
        Error::KeyIsLocked(_) => Action::ResolveLock,
    }
}

/// Classifies an error of the storage engine.
pub fn on_engine_error(error: &engine_traits::Error) -> Action {
    use engine_traits::Error;

    match error {
        Error::Locked { .. } => Action::Retry,
        Error::ForeignDirectory { .. } => Action::Fail,
        Error::Corruption(_) => Action::Fail,
        Error::Io(_) => Action::Fail,
        Error::NoSpace(_) => Action::Retry,
        Error::InvalidArgument(_) => Action::Fail,
        Error::TooManySkipped => Action::Fail,
        Error::NotCached => Action::Fail,
        Error::Engine(_) => Action::Fail,
    }
}
