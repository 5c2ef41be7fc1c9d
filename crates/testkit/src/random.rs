//! Random numbers that are the same for the same seed.

use std::time::Duration;

pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    pub fn bits(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }

    pub fn below(&mut self, limit: usize) -> usize {
        ((self.bits() >> 33) as usize) % limit.max(1)
    }

    pub fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    pub fn up_to(&mut self, longest: Duration) -> Duration {
        Duration::from_nanos(self.bits() % (longest.as_nanos() as u64 + 1))
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Picks one of the choices, with a probability in proportion to its weight. `None` if nothing has any weight.
    pub fn weighted<T: Copy>(&mut self, choices: &[T], weight: impl Fn(&T) -> usize) -> Option<T> {
        let mut rest = self.below(choices.iter().map(&weight).sum());
        for choice in choices {
            match rest.checked_sub(weight(choice)) {
                Some(less) => rest = less,
                None => return Some(*choice),
            }
        }
        None
    }
}
