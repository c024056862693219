//! Commands for certificates, roles and encryption at rest.

pub(crate) mod access;
pub(crate) mod cert;
pub(crate) mod encryption;
