//! The choices that thread timing leaves open: which machine runs next, and how much is taken at
//! once. With threads the order is FIFO. Under a stepper a seed decides, to explore the possible
//! timings.

use runtime::Rng;

pub(crate) enum Order {
    Arrival,
    Seeded(Rng),
}

impl Order {
    /// Returns the index, in order of arrival, of the next of `count` machines.
    pub(crate) fn next(&self, count: usize) -> usize {
        match self {
            Self::Arrival => 0,
            Self::Seeded(rng) => below(rng, count),
        }
    }

    /// Returns how much of `available` to take at once: at least 1, if any is available.
    pub(crate) fn amount(&self, available: usize) -> usize {
        match self {
            // Often everything: that is how it is on an idle system.
            Self::Seeded(rng) if available > 1 && rng.chance(1, 2) => 1 + below(rng, available),
            _ => available,
        }
    }
}

fn below(rng: &Rng, count: usize) -> usize {
    // Below `count`, which is a `usize`.
    rng.below(count as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrival_takes_the_first_and_everything() {
        assert_eq!(Order::Arrival.next(9), 0);
        assert_eq!(Order::Arrival.amount(9), 9);
    }

    #[test]
    fn a_seed_reaches_everything_possible_and_nothing_else() {
        let order = Order::Seeded(Rng::from_seed(1));
        let (mut nexts, mut amounts) = ([false; 4], [false; 5]);
        for _ in 0..200 {
            nexts[order.next(4)] = true;
            amounts[order.amount(4)] = true;
        }
        assert_eq!(nexts, [true; 4]);
        assert_eq!(amounts, [false, true, true, true, true]);
        assert_eq!((order.amount(0), order.amount(1)), (0, 1));
    }
}
