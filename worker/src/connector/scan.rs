//! Looks for bytes of a kind in cells, most of which have none. `memchr` knows up to three single bytes, no ranges.

/// So many are tested at once, without a branch between them: the compiler makes vector instructions of that.
const AT_ONCE: usize = 16;

/// Where the first byte is of which `is` says so. It should be written without `||` and `match`, which branch.
#[inline(always)]
pub fn position(bytes: &[u8], is: impl Fn(u8) -> bool) -> Option<usize> {
    let has_one = |run: &[u8; AT_ONCE]| run.iter().fold(false, |any, byte| any | is(*byte));
    let (runs, _) = bytes.as_chunks::<AT_ONCE>();
    let clean = match runs.iter().position(has_one) {
        Some(run) => run,
        None if bytes.last_chunk().is_some_and(|last| !has_one(last)) => return None,
        None => runs.len(),
    };
    let from = clean * AT_ONCE;
    let within = bytes[from..].iter().position(|byte| is(*byte));
    within.map(|within| from + within)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_is_found_wherever_it_is() {
        for length in 0..4 * AT_ONCE {
            let mut bytes = vec![b'a'; length];
            assert_eq!(position(&bytes, |byte| byte == 0), None);
            for at in (0..length).rev() {
                bytes[at] = 0;
                assert_eq!(position(&bytes, |byte| byte == 0), Some(at));
            }
        }
    }
}
