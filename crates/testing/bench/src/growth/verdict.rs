//! Compares two costs, of which either may be too small to measure.

use std::fmt;

/// The goal for the cost at 10 N, divided by that at N.
pub(super) const RATIO_MAX: f64 = 15.0;

/// A cost above the idle baseline.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) value: f64,
    /// A value below this cannot be told from zero.
    pub(super) noise_floor: f64,
}

/// The cost at 10 N, divided by that at N.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Growth {
    /// The cost at N is above its noise floor.
    Ratio(f64),
    /// Only the cost at 10 N is. This is that cost, divided by the noise floor at N.
    AtLeast(f64),
    /// Neither cost is.
    Noise,
}

impl Growth {
    pub(super) fn of(small: Cost, large: Cost) -> Growth {
        if small.value >= small.noise_floor {
            Growth::Ratio(large.value / small.value)
        } else if large.value >= large.noise_floor {
            Growth::AtLeast(large.value / small.noise_floor)
        } else {
            Growth::Noise
        }
    }

    /// Returns whether the ratio is known to exceed the goal.
    pub fn is_missed(self) -> bool {
        match self {
            Growth::Ratio(ratio) | Growth::AtLeast(ratio) => ratio > RATIO_MAX,
            Growth::Noise => false,
        }
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Growth::Ratio(ratio) => write!(f, "{ratio:.1}"),
            Growth::AtLeast(ratio) => write!(f, "≥ {ratio:.1}"),
            Growth::Noise => f.write_str("noise"),
        }
    }
}

/// A row meets the goal only if both of its ratios are known.
pub(super) fn of_row(cpu: Growth, memory: Growth) -> &'static str {
    if cpu.is_missed() || memory.is_missed() {
        return "MISSED";
    }

    match (cpu, memory) {
        (Growth::Ratio(_), Growth::Ratio(_)) => "met",
        (Growth::Ratio(_), _) => "CPU met, memory undecided",
        (_, Growth::Ratio(_)) => "memory met, CPU undecided",
        _ => "undecided",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn growth(small: f64, large: f64) -> Growth {
        let cost = |value| Cost {
            value,
            noise_floor: 2.0,
        };

        Growth::of(cost(small), cost(large))
    }

    #[test]
    fn measured_ratio_decides_the_goal() {
        assert_eq!(of_row(growth(4.0, 40.0), growth(4.0, 60.0)), "met");
        assert_eq!(of_row(growth(4.0, 40.0), growth(4.0, 64.0)), "MISSED");
    }

    #[test]
    fn cost_within_the_noise_can_miss_the_goal_but_not_meet_it() {
        assert_eq!(growth(0.0, 1.0), Growth::Noise);
        assert_eq!(growth(0.1, 20.0), Growth::AtLeast(10.0));

        assert_eq!(of_row(growth(0.1, 20.0), growth(0.0, 1.0)), "undecided");
        assert_eq!(of_row(growth(0.1, 40.0), growth(0.0, 1.0)), "MISSED");
    }
}
