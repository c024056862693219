//! The API versions.

use kvproto_core::kvrpcpb::APIVersion;

/// A format of keys and values. The names appear in errors that clients see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ApiVersion {
    /// Keys and raw values are stored verbatim.
    #[default]
    V1,
    /// Raw values end with their expiry time in seconds.
    V1ttl,
    /// Keys start with their mode and keyspace; raw data has versions.
    V2,
    /// Defined in the protocol only; no store supports it.
    V3,
}

impl From<APIVersion> for ApiVersion {
    fn from(version: APIVersion) -> Self {
        match version {
            APIVersion::V1 => Self::V1,
            APIVersion::V1TTL => Self::V1ttl,
            APIVersion::V2 => Self::V2,
            APIVersion::V3 => Self::V3,
        }
    }
}

impl From<ApiVersion> for APIVersion {
    fn from(version: ApiVersion) -> Self {
        match version {
            ApiVersion::V1 => Self::V1,
            ApiVersion::V1ttl => Self::V1TTL,
            ApiVersion::V2 => Self::V2,
            ApiVersion::V3 => Self::V3,
        }
    }
}
