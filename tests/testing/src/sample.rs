//! A test that injects a fault at every possible point takes minutes. So by default, it tries only
//! a fixed sample of the points. With `LIFTLOCK_EXHAUSTIVE=1`, it tries all of them.

use std::env;

/// The points that a test tries. Every run tries the same ones.
#[derive(Debug, Clone)]
pub struct Sample {
    stride: usize,
    series: usize,
}

impl Sample {
    /// One point in `stride`, or every point in an exhaustive run. `stride` must be at least 1.
    pub fn one_in(stride: usize) -> Self {
        let exhaustive = env::var_os("LIFTLOCK_EXHAUSTIVE").is_some_and(|value| value == "1");
        Self { stride: if exhaustive { 1 } else { stride }, series: 0 }
    }

    /// An endless series of points, which count from 1. Each call starts one point later, so that
    /// different faults strike at different points.
    pub fn points(&mut self) -> impl Iterator<Item = usize> + use<> {
        let skipped = self.series % self.stride;
        self.series += 1;
        (1..).skip(skipped).step_by(self.stride)
    }

    /// How many of `all` points the sample has.
    pub fn share_of(&self, all: usize) -> usize {
        all / self.stride
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_series_cover_every_point_once() {
        for stride in [1, 4] {
            let mut sample = Sample { stride, series: 0 };
            let mut points: Vec<usize> =
                (0..stride).flat_map(|_| sample.points().take(12 / stride)).collect();
            points.sort_unstable();
            assert_eq!(points, (1..=12).collect::<Vec<_>>());
        }
    }
}
