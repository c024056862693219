//! Sequential testing: repeats a measurement until its confidence interval excludes the goal.
//!
//! Each round yields one positive value, usually the ratio of two adjacent runs. The estimate is
//! the geometric mean, with a Student t interval on the logarithms. The interval is examined after
//! 4, 8, 12 and 16 rounds. Each look uses the level 1 - 0.05 / 4 (Bonferroni correction), so all
//! four intervals hold together with 95 % confidence, and stopping at any of them is valid.

use crate::scenario::Target;

/// The number of rounds between two looks at the interval.
pub(crate) const ROUNDS_PER_LOOK: usize = 4;
/// The budget of one measurement. `T_QUANTILES` depends on the resulting number of looks.
pub(crate) const ROUNDS_MAX: usize = 16;
/// The 0.99375 quantiles of Student's t for 1 to 15 degrees of freedom, rounded up.
const T_QUANTILES: [f64; ROUNDS_MAX - 1] = [
    50.924, 8.861, 5.392, 4.315, 3.811, 3.522, 3.336, 3.206, 3.111, 3.039, 2.981, 2.935, 2.897,
    2.864, 2.837,
];
/// Replaces a value of zero, which has no logarithm.
const VALUE_MIN: f64 = 1e-9;
/// Replaces an unbounded margin, which JSON cannot store.
const MARGIN_MAX: f64 = 1e18;

/// A geometric mean and its confidence interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Estimate {
    pub(crate) value: f64,
    /// The interval is `value / (1 + margin)` to `value * (1 + margin)`.
    pub(crate) margin: f64,
    pub(crate) rounds: usize,
}

impl Estimate {
    /// Computes the estimate from one value per round.
    pub(crate) fn of(values: &[f64]) -> Estimate {
        let rounds = values.len();
        let count = rounds.max(1) as f64;
        let logs = || values.iter().map(|value| value.max(VALUE_MIN).ln());
        let mean = logs().sum::<f64>() / count;
        let squares: f64 = logs().map(|log| (log - mean).powi(2)).sum();
        let quantile = rounds.checked_sub(2).and_then(|at| T_QUANTILES.get(at));
        let margin = quantile.map_or(MARGIN_MAX, |quantile| {
            let standard_error = (squares / (count - 1.0) / count).sqrt();
            (quantile * standard_error).exp_m1().min(MARGIN_MAX)
        });
        Estimate {
            value: mean.exp(),
            margin,
            rounds,
        }
    }

    /// Returns the geometric mean of independent estimates, each of at least two rounds.
    pub(crate) fn mean_of(parts: &[Estimate]) -> Estimate {
        let count = parts.len() as f64;
        let quantile = |freedom: usize| T_QUANTILES[freedom.min(T_QUANTILES.len()) - 1];

        let variance_of =
            |part: &Estimate| (part.margin.ln_1p() / quantile(part.rounds - 1)).powi(2);
        let variance: f64 = parts.iter().map(variance_of).sum();

        // Welch and Satterthwaite: a noisy part leaves fewer degrees of freedom than their sum.
        let weight_of = |part: &Estimate| variance_of(part).powi(2) / (part.rounds - 1) as f64;
        let freedom = variance.powi(2) / parts.iter().map(weight_of).sum::<f64>();
        let freedom = (freedom.round() as usize).max(1);

        let values: Vec<f64> = parts.iter().map(|part| part.value).collect();
        Estimate {
            value: Estimate::of(&values).value,
            margin: (quantile(freedom) * variance.sqrt() / count).exp_m1(),
            rounds: parts.iter().map(|part| part.rounds).sum(),
        }
    }

    /// Returns the lower and the upper end of the interval.
    pub(crate) fn interval(self) -> (f64, f64) {
        let factor = 1.0 + self.margin;
        (self.value / factor, self.value * factor)
    }
}

/// Calls `round` with 1, 2, ... until the interval lies on one side of `goal`, at most `rounds_max`
/// times. A measurement without a goal ends at the first look.
pub(crate) fn repeat(
    goal: Option<Target>,
    rounds_max: usize,
    mut round: impl FnMut(usize) -> anyhow::Result<f64>,
) -> anyhow::Result<Estimate> {
    let mut values = Vec::new();
    for number in 1..=rounds_max.min(ROUNDS_MAX) {
        values.push(round(number)?);
        if number.is_multiple_of(ROUNDS_PER_LOOK)
            && goal.is_none_or(|goal| goal.is_decided_by(Estimate::of(&values).interval()))
        {
            break;
        }
    }
    Ok(Estimate::of(&values))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOAL: Option<Target> = Some(Target::AtLeast(4.0));

    /// Returns the rounds used by values that alternate 10 % above and below `center`.
    fn rounds(goal: Option<Target>, rounds_max: usize, center: f64) -> usize {
        let value = |round: usize| Ok([center * 1.1, center / 1.1][round % 2]);
        repeat(goal, rounds_max, value).unwrap().rounds
    }

    #[test]
    fn interval_is_a_t_interval_on_logarithms() {
        // The logarithms are ±ln 2, so the standard error is ln 2 / √3.
        let estimate = Estimate::of(&[2.0, 8.0, 2.0, 8.0]);
        let (low, high) = estimate.interval();
        assert!((estimate.value - 4.0).abs() < 1e-9);
        assert!((low - 0.462).abs() < 0.001, "{low}");
        assert!((high - 34.6).abs() < 0.1, "{high}");
    }

    #[test]
    fn rounds_are_added_until_the_interval_excludes_the_goal() {
        assert_eq!(rounds(GOAL, ROUNDS_MAX, 8.0), 4);
        assert_eq!(rounds(GOAL, ROUNDS_MAX, 2.0), 4);
        assert_eq!(rounds(GOAL, ROUNDS_MAX, 3.26), 8);
        assert_eq!(rounds(GOAL, ROUNDS_MAX, 4.44), 12);
    }

    #[test]
    fn budget_ends_an_undecided_measurement() {
        assert_eq!(rounds(GOAL, 100, 4.0), 16);
        assert_eq!(rounds(GOAL, 2, 4.0), 2);
        assert_eq!(rounds(None, ROUNDS_MAX, 4.0), 4);
    }

    #[test]
    fn failed_round_fails_the_measurement() {
        assert!(repeat(GOAL, ROUNDS_MAX, |_| anyhow::bail!("no server")).is_err());
    }

    #[test]
    fn degenerate_values_give_a_wide_finite_interval() {
        for values in [&[5.0][..], &[0.0, 5.0]] {
            let (low, high) = Estimate::of(values).interval();
            assert!(low < 4.0 && high > 5.0 && high.is_finite(), "{values:?}");
        }
    }

    #[test]
    fn mean_of_estimates_pools_their_rounds() {
        let low = Estimate::of(&[0.9, 1.0, 1.0, 1.0 / 0.9]);
        let high = Estimate { value: 4.0, ..low };

        let alone = Estimate::mean_of(&[low]);
        assert!((alone.margin - low.margin).abs() < 1e-9);

        // Half of the standard error, and the quantile for 12 degrees of freedom instead of 3.
        let mean = Estimate::mean_of(&[low, high, low, high]);
        let narrowing = mean.margin.ln_1p() / low.margin.ln_1p();
        assert!((mean.value - 2.0).abs() < 1e-9);
        assert!((narrowing - 0.5 * 2.935 / 5.392).abs() < 1e-9);
    }
}
