//! Selects the name resolver of gRPC.

/// Makes gRPC resolve host names with `getaddrinfo`, unless `GRPC_DNS_RESOLVER` is set. Its own
/// resolver ignores `nsswitch.conf`, and waits for the name server even if `/etc/hosts` has the
/// name. It must be called before the first use of gRPC.
///
/// # Safety
///
/// It sets an environment variable, so no other thread may access the environment meanwhile.
#[allow(unsafe_code, reason = "gRPC has no other way to select its resolver")]
pub unsafe fn use_system_resolver() {
    const VARIABLE: &str = "GRPC_DNS_RESOLVER";
    if std::env::var_os(VARIABLE).is_none() {
        // SAFETY: the caller guarantees that no other thread accesses the environment.
        unsafe { std::env::set_var(VARIABLE, "native") };
    }
}
