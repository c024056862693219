//! The liveness heartbeat, its response, and their encoding.
//!
//! A message is a sequence of big-endian `u64` values. A decoder ignores trailing bytes that it
//! does not know.

use std::time::Duration;

/// A liveness heartbeat: one store's request for the support of another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender's store id.
    pub store_id: u64,
    /// The sender's incarnation.
    pub incarnation: u64,
    /// The sequence number. The heartbeats of one incarnation to one store are numbered from 1.
    pub number: u64,
    /// The last sequence number for which the sender got a response. A store that receives no
    /// responses gets no support, even if its heartbeats arrive.
    pub answered: u64,
    /// The requested support duration.
    pub support_duration: Duration,
    /// The stores that the sender supports, as pairs of store id and incarnation.
    pub supports: Vec<(u64, u64)>,
    /// How slow the sender is. Releases up to 0.1.4 neither send nor read it.
    pub slowness: SlownessReport,
}

/// What a store reports about its own slowness. The default is the report of a healthy store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlownessReport {
    /// Whether its process is paused again and again.
    pub has_recurring_pauses: bool,
    /// The longest recent time in which its work made no progress.
    pub work_stall: Duration,
}

/// The response to a liveness heartbeat. It identifies the granted support.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// The incarnation of the responding store.
    pub incarnation: u64,
    /// The generation of the support that was granted or renewed; 0 if there is none.
    pub generation: u64,
}

fn bytes(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    numbers.into_iter().flat_map(u64::to_be_bytes).collect()
}

fn numbers(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let (numbers, _) = bytes.as_chunks::<8>();
    numbers.iter().map(|number| u64::from_be_bytes(*number))
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Heartbeat {
    /// Encodes the heartbeat for the wire.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let head = [
            self.store_id,
            self.incarnation,
            self.number,
            self.answered,
            nanos(self.support_duration),
        ];
        let supports = self
            .supports
            .iter()
            .flat_map(|(store_id, incarnation)| [*store_id, *incarnation]);
        let count = self.supports.len() as u64;
        let slowness = [
            u64::from(self.slowness.has_recurring_pauses),
            nanos(self.slowness.work_stall),
        ];

        bytes(
            head.into_iter()
                .chain([count])
                .chain(supports)
                .chain(slowness),
        )
    }

    /// Decodes a heartbeat. Returns `None` if `bytes` ends before the report of slowness.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut numbers = numbers(bytes);
        let mut next = || numbers.next();
        let heartbeat = Heartbeat {
            store_id: next()?,
            incarnation: next()?,
            number: next()?,
            answered: next()?,
            support_duration: Duration::from_nanos(next()?),
            ..Heartbeat::default()
        };
        let count = usize::try_from(next()?).ok()?;
        let pairs = std::iter::from_fn(|| Some((numbers.next()?, numbers.next()?)));
        let supports: Vec<_> = pairs.take(count).collect();

        let slowness = SlownessReport {
            has_recurring_pauses: numbers.next().is_some_and(|flag| flag != 0),
            work_stall: Duration::from_nanos(numbers.next().unwrap_or(0)),
        };

        (supports.len() == count).then_some(Heartbeat {
            supports,
            slowness,
            ..heartbeat
        })
    }
}

impl HeartbeatResponse {
    /// Encodes the response for the wire.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        bytes([self.incarnation, self.generation])
    }

    /// Decodes a response. Returns `None` if `bytes` is truncated.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut numbers = numbers(bytes);
        Some(HeartbeatResponse {
            incarnation: numbers.next()?,
            generation: numbers.next()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_truncated_ones_are_rejected() {
        let heartbeat = Heartbeat {
            store_id: 1,
            incarnation: u64::MAX,
            number: 3,
            answered: 2,
            support_duration: Duration::from_millis(450),
            supports: vec![(4, 9), (5, 8)],
            slowness: SlownessReport {
                has_recurring_pauses: true,
                work_stall: Duration::from_nanos(6),
            },
        };
        let response = HeartbeatResponse {
            incarnation: 7,
            generation: 1,
        };
        let (mut sent, mut received) = (heartbeat.to_bytes(), response.to_bytes());

        // Stores of other releases expect these numbers, in this order.
        let recorded = [1, u64::MAX, 3, 2, 450_000_000, 2, 4, 9, 5, 8, 1, 6];
        assert_eq!(sent, recorded.map(u64::to_be_bytes).concat());
        assert_eq!(received, [7, 1].map(u64::to_be_bytes).concat());

        // The heartbeat of 0.1.4 lacks the last two numbers.
        let without_report = &sent[..sent.len() - 16];
        let of_healthy_store = Heartbeat {
            slowness: SlownessReport::default(),
            ..heartbeat.clone()
        };
        assert_eq!(
            Heartbeat::from_bytes(without_report),
            Some(of_healthy_store)
        );

        for length in 0..without_report.len() {
            assert_eq!(Heartbeat::from_bytes(&sent[..length]), None);
        }
        assert_eq!(HeartbeatResponse::from_bytes(&received[..15]), None);
        sent.extend([1, 2, 3]);
        received.extend([0; 9]);
        assert_eq!(Heartbeat::from_bytes(&sent), Some(heartbeat));
        assert_eq!(HeartbeatResponse::from_bytes(&received), Some(response));
    }

    #[test]
    fn oversized_count_is_rejected_without_allocating() {
        let mut heartbeat = Heartbeat::default().to_bytes();
        heartbeat[40..48].fill(0xff);
        assert_eq!(Heartbeat::from_bytes(&heartbeat), None);
    }
}
