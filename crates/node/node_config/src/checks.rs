//! The checks of ranges and addresses that the sections share.

use std::time::Duration;

use online_config::ReadableDuration;

use crate::Problem;

/// Records a problem if `value` is outside `low..=high`.
pub(crate) fn within<T: PartialOrd + std::fmt::Display>(
    problems: &mut Vec<Problem>,
    key: &str,
    value: &T,
    low: &T,
    high: &T,
) {
    if value < low || value > high {
        let allowed = format!("must be from {low} to {high}");
        problems.push(Problem::new(key, &value.to_string(), allowed));
    }
}

pub(crate) fn duration_within(
    problems: &mut Vec<Problem>,
    key: &str,
    value: &ReadableDuration,
    low: Duration,
    high: Duration,
) {
    if value.0 < low || value.0 > high {
        let allowed = format!(
            "must be from {} to {}",
            ReadableDuration(low),
            ReadableDuration(high)
        );
        problems.push(Problem::new(key, &value.to_string(), allowed));
    }
}

/// Checks that `value` has the form `host:port`; `empty` specifies whether "" is accepted.
pub(crate) fn address(problems: &mut Vec<Problem>, key: &str, value: &str, empty: Empty) {
    if value.is_empty() && empty == Empty::Allowed {
        return;
    }
    let fine = value
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if !fine {
        problems.push(Problem::new(key, value, "must be host:port"));
    }
}

/// Checks the address that peers dial: `advertised`, or `addr` if that is empty. A wildcard address
/// cannot be dialed.
pub(crate) fn check_advertised(
    problems: &mut Vec<Problem>,
    key: &str,
    advertised: &str,
    addr: &str,
) {
    address(problems, key, advertised, Empty::Allowed);
    let effective = if advertised.is_empty() {
        addr
    } else {
        advertised
    };
    if is_any_interface(effective) {
        problems.push(Problem::new(
            key,
            effective,
            "must be an address that others can dial",
        ));
    }
}

pub(crate) fn is_any_interface(addr: &str) -> bool {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    matches!(host, "0.0.0.0" | "[::]")
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Empty {
    Allowed,
    Rejected,
}
