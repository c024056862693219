//! Shares the request units of one resource group among its clients.
//!
//! 1. A client takes from the saved tokens, which are at most the burst limit.
//! 2. Beyond them it borrows, up to its max-min fair share of one period's tokens. It releases a
//!    large loan evenly over the period, and asks again before the end.
//! 3. New tokens repay all loans at equal rates. Only the rest is saved.

use std::collections::BTreeMap;
use std::time::Duration;

use kvproto_core::resource_manager::TokenLimitSettings;
use runtime::Instant;

/// The time between two requests of a throttled TiDB.
const PERIOD: Duration = Duration::from_secs(5);
/// A client whose debt stays below this part of its share is not throttled.
const SMALL_LOAN: f64 = 0.2;
/// Further clients share one loan.
const BORROWERS_MAX: usize = 1024;

/// The response to a request for tokens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Grant {
    /// The request units.
    pub tokens: f64,
    /// The time over which the client releases them; zero for all at once.
    pub trickle_time: Duration,
}

/// The tokens of a group with a rate limit.
#[derive(Default)]
pub struct TokenBucket {
    settings: TokenLimitSettings,
    /// `None` before the first request.
    refilled: Option<Instant>,
    saved: f64,
    /// The debt of each client that has one.
    debts: BTreeMap<u64, f64>,
}

/// Returns the most that one demand gets when `total` is divided by max-min fairness.
fn fair_share(mut total: f64, mut demands: Vec<f64>) -> f64 {
    demands.sort_by(|a, b| b.total_cmp(a));
    while let Some(least) = demands.pop() {
        let share = total / (demands.len() + 1) as f64;
        if least >= share {
            return share;
        }
        total -= least;
    }
    f64::INFINITY
}

impl TokenBucket {
    fn refill(&mut self, settings: &TokenLimitSettings, now: Instant) {
        let rate = settings.fill_rate as f64;
        let before = self
            .refilled
            .replace(now)
            .filter(|_| self.settings == *settings);
        if let Some(before) = before {
            let income = rate * now.saturating_duration_since(before).as_secs_f64();
            let share = fair_share(income, self.debts.values().copied().collect());
            self.saved += (income - self.debts.values().sum::<f64>()).max(0.0);
            self.debts.values_mut().for_each(|it| *it -= share);
            self.debts.retain(|_, it| *it > 0.0);
        } else {
            // A loan at an old, high rate could take hours to repay at a low one.
            (self.settings, self.saved, self.debts) = (settings.clone(), rate, BTreeMap::new());
        }
        if settings.burst_limit > 0 {
            self.saved = self.saved.min(settings.burst_limit as f64);
        }
    }

    /// Responds to a client that wants `wanted` tokens. A burst limit of 0 saves tokens without
    /// bound. A change of the settings resets the bucket.
    pub fn acquire(
        &mut self,
        settings: &TokenLimitSettings,
        client: u64,
        wanted: f64,
        now: Instant,
    ) -> Grant {
        self.refill(settings, now);
        let wanted = wanted.max(0.0);
        let mut grant = Grant {
            tokens: wanted.min(self.saved),
            trickle_time: Duration::ZERO,
        };
        self.saved -= grant.tokens;
        let mut loan = wanted - grant.tokens;
        if loan > 0.0 {
            let has_own = self.debts.len() < BORROWERS_MAX || self.debts.contains_key(&client);
            let client = if has_own { client } else { 0 };
            let debt = self.debts.insert(client, f64::INFINITY).unwrap_or(0.0);
            let credit = settings.fill_rate as f64 * PERIOD.as_secs_f64();
            let share = fair_share(credit, self.debts.values().copied().collect());
            if debt + loan > share * SMALL_LOAN {
                // A throttled client cannot know its demand, so it gets its whole share.
                (loan, grant.trickle_time) = ((share - debt).max(0.0), PERIOD);
            }
            self.debts.insert(client, debt + loan);
            grant.tokens += loan;
        }
        grant
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use runtime::Stepper;
    use test_case::test_case;

    use super::*;

    fn settings(rate: u64) -> TokenLimitSettings {
        let mut settings = TokenLimitSettings::default();
        (settings.fill_rate, settings.burst_limit) = (rate, rate as i64);
        settings
    }

    /// A client is the seconds between its requests, and the tokens that it wants each time.
    #[test_case(&[(4, 1e9)], &[1000.0])]
    #[test_case(&[(1, 1e9), (4, 1e9)], &[500.0, 500.0])]
    #[test_case(&[(4, 1e9), (5, 250.0), (5, 0.0)], &[950.0, 50.0, 0.0])]
    #[test_case(&[(4, 1e9); 20], &[50.0; 20])]
    fn clients_get_fair_rates(clients: &[(u64, f64)], expected: &[f64]) {
        let (mut bucket, start) = (TokenBucket::default(), Stepper::new(0).clock().now());
        let mut rates = vec![0.0; clients.len()];
        for second in 0..2000 {
            let now = start + Duration::from_secs(second);
            for (id, (_, wanted)) in clients
                .iter()
                .enumerate()
                .filter(|(_, it)| second % it.0 == 0)
            {
                rates[id] += bucket
                    .acquire(&settings(1000), id as u64, *wanted, now)
                    .tokens
                    / 2000.0;
            }
        }
        assert!(
            rates.iter().zip(expected).all(|(a, b)| (a - b).abs() < 5.0),
            "{rates:?}"
        );
    }

    #[test]
    fn lower_rate_forgives_the_loans() {
        let (mut bucket, now) = (TokenBucket::default(), Stepper::new(0).clock().now());
        let grants = [1000, 1000, 10].map(|rate| bucket.acquire(&settings(rate), 1, 1e9, now));
        assert_eq!(
            grants,
            [6000.0, 0.0, 60.0].map(|tokens| Grant {
                tokens,
                trickle_time: PERIOD
            })
        );
    }

    proptest! {
        #[test]
        fn grants_never_exceed_the_rate(
            requests in prop::collection::vec((0..4_u64, 0..700_u64, prop_oneof![0.0..3e3, prop::num::f64::ANY]), 0..200),
        ) {
            let (mut bucket, mut now) = (TokenBucket::default(), Stepper::new(0).clock().now());
            let most = 1000.0 + 5000.0 * (1.0 + 1.0 / 2.0 + 1.0 / 3.0 + 1.0 / 4.0) + 1e-6;
            let mut allowed = most;
            for (client, pause_ms, wanted) in requests {
                now += Duration::from_millis(pause_ms);
                let tokens = bucket.acquire(&settings(1000), client, wanted, now).tokens;
                allowed = f64::min(allowed + pause_ms as f64, most) - tokens;
                prop_assert!(tokens >= 0.0 && allowed >= 0.0);
            }
        }
    }
}
