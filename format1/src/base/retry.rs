//! The retry policy: capped exponential backoff with seeded jitter, so that partitions that fail
//! together do not retry together.

const FIRST_MS: u64 = 200;
const CAP_MS: u64 = 10_000;

/// Returns the delay before attempt `attempt + 1`: 200, 400, 800, … up to 10,000 ms, with 25%
/// jitter. The jitter is derived from `seed`, so the result is deterministic.
pub fn backoff_ms(attempt: u16, seed: u64) -> u64 {
    let doubled = FIRST_MS << u32::from(attempt.saturating_sub(1)).min(16);
    let base = doubled.min(CAP_MS);
    let spread = crate::plan::partitioner::hash_bucket(seed, u32::from(attempt), 0) % (base / 2);
    base - base / 4 + spread
}
