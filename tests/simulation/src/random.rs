//! Random numbers that are the same for the same seed (`SplitMix64`).

use std::ops::Range;
use std::time::Duration;

/// A sequence of random numbers.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Creates the sequence of random numbers for this seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates one of several independent random sequences for `seed`. `from` selects the sequence.
    /// Taking numbers from one sequence does not affect the other sequences.
    #[must_use]
    pub fn apart(seed: u64, from: u64) -> Self {
        let mut random = Self(seed ^ from.wrapping_mul(0xd6e8_feb8_6659_fd93));
        random.number();
        random
    }

    /// A random number from the whole range of `u64`.
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number in a range, which must not be empty.
    pub fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.number() % range.end.saturating_sub(range.start).max(1)
    }

    /// A random duration within `range`, which is given in milliseconds.
    pub fn time(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.within(range))
    }

    /// Returns true with a probability of `percent` percent.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.within(0..100) < percent
    }

    /// Returns a random element of the slice, or `None` if the slice is empty.
    pub fn one<'a, T>(&mut self, of: &'a [T]) -> Option<&'a T> {
        let count = u64::try_from(of.len()).unwrap_or(u64::MAX);
        of.get(usize::try_from(self.within(0..count)).unwrap_or_default())
    }

    /// Returns one of the choices, which must not be empty. Each comes after its weight.
    pub fn weighted<T: Copy>(&mut self, choices: &[(u64, T)]) -> T {
        let mut left = self.within(0..choices.iter().map(|(weight, _)| weight).sum());
        for (weight, choice) in choices {
            match left.checked_sub(*weight) {
                Some(rest) => left = rest,
                None => return *choice,
            }
        }
        choices[0].1
    }
}
