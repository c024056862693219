//! The body of a transaction, and the checks that need no data.

use std::cmp::Ordering;

use schemars::JsonSchema;
use serde::Deserialize;
use txn_types::{KeyRange, TimeStamp};

use crate::error::{Code, Result, invalid};
use crate::limits::{OPERATIONS_MAX, TXN_RANGE_KEYS_MAX};
use crate::query::range_of;
use crate::records::Ttl;
use crate::wire::{Data, Item, Timestamp};

/// The type that the schema needs.
const LIST_LENGTH_MAX: u32 = OPERATIONS_MAX as u32;

/// Comparisons, and the operations for each of their outcomes.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TxnRequest {
    #[schemars(length(max = LIST_LENGTH_MAX))]
    pub(super) compare: Vec<Comparison>,
    /// Runs in order if all comparisons hold.
    #[schemars(length(max = LIST_LENGTH_MAX))]
    pub(super) success: Vec<Operation>,
    /// Runs in order otherwise.
    #[schemars(length(max = LIST_LENGTH_MAX))]
    pub(super) failure: Vec<Operation>,
}

/// Compares either the version or the value of a key.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Comparison {
    pub(super) key: Data,
    /// How the stored version or value must relate to the given one. The default is `equal`.
    #[serde(default)]
    is: Relation,
    /// An absent key has the version 0.
    version: Option<Timestamp>,
    /// Values compare byte by byte. No relation holds for an absent key.
    value: Option<Data>,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Relation {
    #[default]
    Equal,
    NotEqual,
    Less,
    Greater,
}

/// An operation sees the writes before it in its list.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Operation {
    Get {
        key: Data,
    },
    Put {
        key: Data,
        value: Data,
        ttl: Option<Ttl>,
    },
    Delete {
        key: Data,
    },
    /// Adds to a value that is a decimal 64-bit integer. An absent key counts as 0.
    Add {
        key: Data,
        delta: i64,
    },
    GetRange(Range),
    DeleteRange(Range),
}

/// A prefix, or else a start, an end or both.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Range {
    prefix: Option<Data>,
    /// The lowest key.
    start: Option<Data>,
    /// The first key above the range.
    end: Option<Data>,
    /// Takes only the first so many keys.
    #[schemars(range(min = 1, max = TXN_RANGE_KEYS_MAX))]
    pub(super) limit: Option<usize>,
    /// Begins with the highest key.
    #[serde(default)]
    pub(super) reverse: bool,
}

impl Comparison {
    /// Returns how the stored version or value relates to the given one.
    fn ordering(&self, stored: Option<&Item>) -> Option<Ordering> {
        if let Some(version) = self.version {
            let stored_version = stored.map_or(TimeStamp::zero(), |item| item.version.0);
            return Some(stored_version.cmp(&version.0));
        }

        Some(stored?.value.0.cmp(&self.value.as_ref()?.0))
    }

    pub(super) fn holds(&self, stored: Option<&Item>) -> bool {
        let Some(ordering) = self.ordering(stored) else {
            return false;
        };

        match self.is {
            Relation::Equal => ordering == Ordering::Equal,
            Relation::NotEqual => ordering != Ordering::Equal,
            Relation::Less => ordering == Ordering::Less,
            Relation::Greater => ordering == Ordering::Greater,
        }
    }
}

fn bytes_of(data: Option<&Data>) -> Option<&[u8]> {
    data.map(|data| data.0.as_slice())
}

impl Range {
    pub(super) fn bounds(&self) -> Result<KeyRange> {
        let prefix = bytes_of(self.prefix.as_ref());
        let start = bytes_of(self.start.as_ref());
        let end = bytes_of(self.end.as_ref());

        // A program that leaves out an undefined field must not delete all keys.
        if prefix.or(start).or(end).is_none() {
            return Err(invalid("a range needs a prefix, a start or an end"));
        }
        range_of(prefix, start, end)
    }

    fn validate(&self) -> Result<()> {
        match self.limit {
            None | Some(1..=TXN_RANGE_KEYS_MAX) => self.bounds().map(drop),
            Some(_) => Err(invalid(format!(
                "the limit of a range must be from 1 to {TXN_RANGE_KEYS_MAX}"
            ))),
        }
    }
}

impl Operation {
    fn key(&self) -> Option<&[u8]> {
        match self {
            Operation::Get { key }
            | Operation::Put { key, .. }
            | Operation::Delete { key }
            | Operation::Add { key, .. } => Some(&key.0),
            Operation::GetRange(_) | Operation::DeleteRange(_) => None,
        }
    }

    fn range(&self) -> Option<&Range> {
        match self {
            Operation::GetRange(range) | Operation::DeleteRange(range) => Some(range),
            _ => None,
        }
    }

    fn validate(&self) -> Result<()> {
        match self {
            Operation::Put { ttl: Some(ttl), .. } => ttl.duration().map(drop),
            Operation::GetRange(range) | Operation::DeleteRange(range) => range.validate(),
            _ => Ok(()),
        }
    }

    /// Returns the single key whose value it needs.
    pub(super) fn read_key(&self) -> Option<&[u8]> {
        match self {
            Operation::Get { key } | Operation::Add { key, .. } => Some(&key.0),
            _ => None,
        }
    }

    /// Returns the key of a counter, or the start of a queue.
    fn contended_key(&self) -> Option<&[u8]> {
        match self {
            Operation::Add { key, .. } => Some(&key.0),
            Operation::DeleteRange(range) => {
                bytes_of(range.prefix.as_ref().or(range.start.as_ref()))
            }
            _ => None,
        }
    }

    pub(super) fn is_write(&self) -> bool {
        !matches!(self, Operation::Get { .. } | Operation::GetRange(_))
    }
}

impl TxnRequest {
    pub(super) fn compared_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.compare
            .iter()
            .map(|comparison| comparison.key.0.as_slice())
    }

    pub(super) fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.success.iter().chain(&self.failure)
    }

    /// Returns the key on which it takes turns with others. `failure` is the rare case: a counter
    /// of failed comparisons must not make all transactions wait for each other.
    pub(super) fn contended_key(&self) -> Option<&[u8]> {
        self.success.iter().find_map(Operation::contended_key)
    }

    pub(super) fn keys(&self) -> Vec<&[u8]> {
        let operated = self.operations().filter_map(Operation::key);
        self.compared_keys().chain(operated).collect()
    }

    pub(super) fn ranges(&self) -> Result<Vec<KeyRange>> {
        let ranges = self.operations().filter_map(Operation::range);
        ranges.map(Range::bounds).collect()
    }

    pub(super) fn validate(&self) -> Result<()> {
        let lengths = [
            ("compare", self.compare.len()),
            ("success", self.success.len()),
            ("failure", self.failure.len()),
        ];
        for (name, length) in lengths {
            if length > OPERATIONS_MAX {
                let reason = format!("{name} has {length} entries, but may have {OPERATIONS_MAX}");
                return Err(Code::TooLarge.because(reason));
            }
        }

        for (index, comparison) in self.compare.iter().enumerate() {
            if comparison.version.is_some() == comparison.value.is_some() {
                let reason = format!("compare[{index}] needs either a version or a value");
                return Err(invalid(reason));
            }
        }

        for operation in self.operations() {
            operation.validate()?;
        }

        match self.keys().iter().any(|key| key.is_empty()) {
            true => Err(invalid("a key is empty")),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::wire;

    const PRESENT: bool = true;
    const ABSENT: bool = false;

    #[test_case(r#""version":"7""#, PRESENT => true; "same version")]
    #[test_case(r#""version":"0""#, PRESENT => false; "present key is not version 0")]
    #[test_case(r#""version":"0""#, ABSENT => true; "absent key is version 0")]
    #[test_case(r#""is":"greater","version":"0""#, PRESENT => true; "exists")]
    #[test_case(r#""is":"less","version":"10""#, PRESENT => true; "versions are numbers")]
    #[test_case(r#""is":"less","value":"10""#, PRESENT => false; "values are bytes")]
    #[test_case(r#""is":"not_equal","value":"8""#, PRESENT => true; "other value")]
    #[test_case(r#""is":"not_equal","value":"8""#, ABSENT => false; "absent key has no value")]
    fn comparison(fields: &str, is_present: bool) -> bool {
        let text = format!(r#"{{"key":"k",{fields}}}"#);
        let comparison: Comparison = wire::parse_json(text.as_bytes()).unwrap();

        let item = Item {
            key: Data(b"k".to_vec()),
            value: Data(b"7".to_vec()),
            version: Timestamp(7.into()),
        };
        comparison.holds(is_present.then_some(&item))
    }

    #[test_case(r#"{"success":[{"add":{"key":"k","delta":1}}]}"# => true; "counter")]
    #[test_case(r#"{"success":[{"delete_range":{"prefix":"q"}}]}"# => true; "queue")]
    #[test_case(r#"{"failure":[{"add":{"key":"k","delta":1}}]}"# => false; "counter of failures")]
    fn takes_turns(body: &str) -> bool {
        let request: TxnRequest = wire::parse_json(body.as_bytes()).unwrap();

        request.contended_key().is_some()
    }

    #[test_case(r#"{"sucess":[]}"#, "unknown field `sucess`"; "unknown list")]
    #[test_case(r#"{"success":[{"put":{"key":"k","value":"v","lease":1}}]}"#, "success[0].put.lease"; "unknown option")]
    #[test_case(r#"{"failure":[{"put":{"key":"k","value":"v","ttl":0}}]}"#, "ttl must be"; "ttl of zero")]
    #[test_case(r#"{"compare":[{"key":"k","version":7}]}"#, "compare[0].version"; "number")]
    #[test_case(r#"{"compare":[{"key":"k"}]}"#, "compare[0] needs"; "nothing to compare")]
    #[test_case(r#"{"failure":[{"get":{"key":""}}]}"#, "empty"; "empty key")]
    #[test_case(r#"{"success":[{"add":{"key":"k","delta":1.5}}]}"#, "success[0].add.delta"; "fraction")]
    #[test_case(r#"{"success":[{"delete_range":{}}]}"#, "needs a prefix"; "no bounds")]
    #[test_case(r#"{"failure":[{"get_range":{"prefix":"a","end":"b"}}]}"#, "only one"; "prefix and end")]
    #[test_case(r#"{"failure":[{"get_range":{"start":"b","end":"a"}}]}"#, "above end"; "inverted range")]
    #[test_case(r#"{"success":[{"get_range":{"prefix":"","limit":0}}]}"#, "from 1 to"; "limit of zero")]
    #[test_case("{}{}", "trailing characters"; "two documents")]
    #[test_case("[]", "JSON object"; "array")]
    fn error_names_the_mistake(body: &str, words: &str) {
        let request = wire::parse_json::<TxnRequest>(body.as_bytes());
        let error = request.and_then(|request| request.validate()).unwrap_err();

        assert_eq!(error.code, Code::InvalidRequest);
        assert!(error.message.contains(words), "{}", error.message);
    }
}
