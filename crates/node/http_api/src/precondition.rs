//! `If-Match` and `If-None-Match`, as RFC 9110 defines them. A key's entity tag is its version.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use txn_types::TimeStamp;

use crate::error::{Result, invalid};

/// The value of one of the two headers.
#[derive(Debug)]
enum Tags {
    /// `*`: any version.
    Any,
    Listed(Vec<Tag>),
}

#[derive(Debug)]
struct Tag {
    /// A proxy that compresses a response marks its tag as weak.
    is_weak: bool,
    text: String,
}

/// What the preconditions say of a key's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Holds,
    IfMatchFails,
    IfNoneMatchFails,
}

/// The preconditions of a request.
#[derive(Debug)]
pub(crate) struct Preconditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

pub(crate) fn entity_tag(version: TimeStamp) -> HeaderValue {
    let quoted = format!("\"{}\"", version.into_inner());
    HeaderValue::try_from(quoted).expect("digits are valid in a header")
}

impl Preconditions {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Preconditions> {
        Ok(Preconditions {
            if_match: Tags::of(headers, &header::IF_MATCH)?,
            if_none_match: Tags::of(headers, &header::IF_NONE_MATCH)?,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// `version` is `None` for an absent key.
    pub(crate) fn judge(&self, version: Option<TimeStamp>) -> Verdict {
        if let Some(tags) = &self.if_match
            && !tags.contain(version, |tag| !tag.is_weak)
        {
            return Verdict::IfMatchFails;
        }

        match &self.if_none_match {
            Some(tags) if tags.contain(version, |_| true) => Verdict::IfNoneMatchFails,
            _ => Verdict::Holds,
        }
    }
}

impl Tags {
    fn of(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>> {
        let malformed = || invalid(format!("{name} must be * or versions in double quotes"));

        let mut members = Vec::new();
        for value in headers.get_all(name) {
            let list = value.to_str().map_err(|_| malformed())?;
            members.extend(list.split(',').map(str::trim));
        }

        match members[..] {
            [] => Ok(None),
            ["*"] => Ok(Some(Tags::Any)),
            _ => {
                let tags: Option<Vec<Tag>> = members.into_iter().map(Tag::parse).collect();
                Ok(Some(Tags::Listed(tags.ok_or_else(malformed)?)))
            }
        }
    }

    fn contain(&self, version: Option<TimeStamp>, is_comparable: fn(&Tag) -> bool) -> bool {
        let Some(version) = version else {
            return false;
        };
        let Tags::Listed(tags) = self else {
            return true;
        };

        let digits = version.into_inner().to_string();
        tags.iter()
            .any(|tag| is_comparable(tag) && tag.text == digits)
    }
}

impl Tag {
    fn parse(member: &str) -> Option<Tag> {
        let weak = member.strip_prefix("W/");
        let quoted = weak.unwrap_or(member);

        Some(Tag {
            is_weak: weak.is_some(),
            text: quoted.strip_prefix('"')?.strip_suffix('"')?.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("if-match", "\"7\"", Some(7) => Some(Verdict::Holds); "same version")]
    #[test_case("if-match", "\"6\", \"7\"", Some(7) => Some(Verdict::Holds); "list")]
    #[test_case("if-match", "\"6\"", Some(7) => Some(Verdict::IfMatchFails); "other version")]
    #[test_case("if-match", "W/\"7\"", Some(7) => Some(Verdict::IfMatchFails); "weak tag")]
    #[test_case("if-match", "*", None => Some(Verdict::IfMatchFails); "must exist")]
    #[test_case("if-match", "7", Some(7) => None; "no quotes")]
    #[test_case("if-match", "", Some(7) => None; "empty")]
    #[test_case("if-none-match", "*", None => Some(Verdict::Holds); "absent")]
    #[test_case("if-none-match", "*", Some(7) => Some(Verdict::IfNoneMatchFails); "present")]
    #[test_case("if-none-match", "W/\"7\"", Some(7) => Some(Verdict::IfNoneMatchFails); "cached")]
    fn verdict(name: &'static str, value: &'static str, version: Option<u64>) -> Option<Verdict> {
        let mut headers = HeaderMap::new();
        headers.insert(name, HeaderValue::from_static(value));

        let preconditions = Preconditions::of(&headers).ok()?;
        Some(preconditions.judge(version.map(TimeStamp::new)))
    }
}
