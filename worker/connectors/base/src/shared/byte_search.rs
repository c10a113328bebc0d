//! Vectorized search for the first byte that matches a predicate, optimized for values without a
//! match. `memchr` supports only up to three individual bytes, not ranges.

/// Number of bytes tested without branching, which the compiler turns into vector instructions.
const CHUNK_BYTES: usize = 16;

/// Returns the index of the first byte that satisfies the predicate. The predicate should avoid
/// `||` and `match`, which branch.
#[inline(always)]
pub fn position(bytes: &[u8], is: impl Fn(u8) -> bool) -> Option<usize> {
    let has_one = |run: &[u8; CHUNK_BYTES]| run.iter().fold(false, |any, byte| any | is(*byte));
    let (runs, _) = bytes.as_chunks::<CHUNK_BYTES>();
    let clean = match runs.iter().position(has_one) {
        Some(run) => run,
        None if bytes.last_chunk().is_some_and(|last| !has_one(last)) => return None,
        None => runs.len(),
    };
    let from = clean * CHUNK_BYTES;
    let within = bytes[from..].iter().position(|byte| is(*byte));
    within.map(|within| from + within)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_first_match_at_every_offset() {
        for length in 0..4 * CHUNK_BYTES {
            let mut bytes = vec![b'a'; length];
            assert_eq!(position(&bytes, |byte| byte == 0), None);
            for at in (0..length).rev() {
                bytes[at] = 0;
                assert_eq!(position(&bytes, |byte| byte == 0), Some(at));
            }
        }
    }
}
