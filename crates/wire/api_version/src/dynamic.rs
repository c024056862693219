//! The functions of [`KvFormat`] for an API version that is known only at run time.

use txn_types::{Key, TimeStamp};

use crate::{ApiV1, ApiV1Ttl, ApiV2, ApiVersion, KvFormat, RawValue, Result};

impl ApiVersion {
    /// See [`KvFormat::encode_raw_key`].
    #[must_use]
    pub fn encode_raw_key(self, user_key: &[u8], ts: Option<TimeStamp>) -> Key {
        match self {
            ApiVersion::V1 | ApiVersion::V1ttl => ApiV1::encode_raw_key(user_key, ts),
            ApiVersion::V2 | ApiVersion::V3 => ApiV2::encode_raw_key(user_key, ts),
        }
    }

    /// See [`KvFormat::encode_raw_value`].
    #[must_use]
    pub fn encode_raw_value(self, value: RawValue<&[u8]>) -> Vec<u8> {
        match self {
            ApiVersion::V1 => ApiV1::encode_raw_value(value),
            ApiVersion::V1ttl => ApiV1Ttl::encode_raw_value(value),
            ApiVersion::V2 | ApiVersion::V3 => ApiV2::encode_raw_value(value),
        }
    }

    /// See [`KvFormat::decode_raw_value`].
    pub fn decode_raw_value(self, stored: &[u8]) -> Result<RawValue<&[u8]>> {
        match self {
            ApiVersion::V1 => ApiV1::decode_raw_value(stored),
            ApiVersion::V1ttl => ApiV1Ttl::decode_raw_value(stored),
            ApiVersion::V2 | ApiVersion::V3 => ApiV2::decode_raw_value(stored),
        }
    }
}
