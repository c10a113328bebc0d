//! Adjusts a duty cycle, the fraction of time that work may run, to keep a load metric at its
//! limit.
//!
//! Above the limit, the duty cycle drops at once in proportion to the excess. Below the limit, it
//! recovers gradually.

use common::base::id::Millis;

/// Minimum interval between adjustments, so that the metrics can reflect the previous one.
const STEP_MS: u64 = 500;
/// The duty cycle of unthrottled work, in thousandths.
pub(crate) const FULL_DUTY: u32 = 1_000;
/// The duty cycle grows while the load is below this fraction of its limit, in thousandths.
const INCREASE_THRESHOLD: u64 = 900;

#[derive(Clone, Copy, Debug)]
pub(super) struct DutyCycle {
    /// Current duty cycle, stored in millionths so that small steps are not rounded away.
    current: u32,
    floor: u32,
    adjusted_at: Option<Millis>,
}

impl DutyCycle {
    /// Starts at full speed. The duty cycle never falls below `floor` thousandths, because a load
    /// that persists at that level is not caused by the job.
    pub(super) fn new(floor: u32) -> DutyCycle {
        DutyCycle {
            current: FULL_DUTY * 1_000,
            floor: floor * 1_000,
            adjusted_at: None,
        }
    }

    /// Returns the duty cycle in thousandths.
    pub(super) fn open(&self) -> u32 {
        self.current / 1_000
    }

    /// Lowers the duty cycle to the given number of thousandths, unless it is already lower.
    pub(super) fn narrow(&mut self, open: u32) {
        self.current = self.current.min(open * 1_000);
    }

    pub(crate) fn is_at_floor(&self) -> bool {
        self.current <= self.floor
    }

    /// Adjusts the duty cycle, given the highest ratio of any metric to its limit in thousandths.
    pub(crate) fn feel(&mut self, now: Millis, strain: u64) {
        if self.adjusted_at.is_some_and(|at| now.since(at) < STEP_MS) {
            return;
        }
        self.adjusted_at = Some(now);
        let open = u64::from(self.current);
        let next = match strain {
            // Reduce in proportion to the excess, but by at most half.
            1_001.. => open * (1_000_000 / strain).clamp(500, 950) / 1_000,
            INCREASE_THRESHOLD..=1_000 => open,
            _ => open * 11 / 10 + 5_000,
        };
        self.current = (next as u32).clamp(self.floor, FULL_DUTY * 1_000);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a server with a base load plus a load proportional to the duty cycle. Returns the
    /// final duty cycle and load.
    fn simulate(own: u64, by_us: u64, steps: u64) -> (u32, u64) {
        let mut valve = DutyCycle::new(20);
        let mut strain = 0;
        for step in 0..steps {
            strain = own + by_us * u64::from(valve.open()) / 1_000;
            valve.feel(Millis(step * STEP_MS), strain);
        }
        (valve.open(), strain)
    }

    #[test]
    fn load_caused_by_the_job_settles_at_the_limit() {
        let (open, strain) = simulate(500, 1_500, 60);
        assert!((200..450).contains(&open), "{open}");
        assert!((850..1_100).contains(&strain), "{strain}");
    }

    #[test]
    fn external_overload_gives_minimum_duty_and_low_load_full_duty() {
        assert_eq!(simulate(1_400, 10, 60).0, 20);
        assert_eq!(simulate(100, 300, 60).0, 1_000);
    }

    #[test]
    fn adjustments_keep_a_minimum_interval() {
        let mut valve = DutyCycle::new(20);
        for ms in 0..100 {
            valve.feel(Millis(ms), 2_000);
        }
        assert_eq!(valve.open(), 500);
    }
}
