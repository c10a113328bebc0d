//! The hash with which PostgreSQL assigns a one-column key to a hash partition on a little-endian
//! server: Bob Jenkins' lookup3 with a fixed seed. A key belongs to partition `hash % modulus`.

pub(crate) const SEED: u64 = 0x7a5b_2236_7996_dcfd;
/// Added to the hash of the key's type, modulo 2^64.
pub(crate) const OFFSET: u64 = 0x49a0_f4dd_15e5_a8e3;
/// The last rounds, as `(x, y, bits)`: `state[x] = (state[x] ^ state[y]) - rotate(state[y], bits)`.
pub(crate) const FINAL_ROUNDS: [(usize, usize, u32); 7] = [
    (2, 1, 14),
    (0, 2, 11),
    (1, 0, 25),
    (2, 1, 16),
    (0, 2, 4),
    (1, 0, 14),
    (2, 1, 24),
];
const BLOCK_BYTES: usize = 12;

/// The type as which a key is hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashedType {
    Integer,
    Text,
    Uuid,
}

impl HashedType {
    /// Returns the name of the CEL function that maps a key and a modulus to the remainder.
    pub(crate) const fn function(self) -> &'static str {
        match self {
            HashedType::Integer | HashedType::Text => "hashPartition",
            HashedType::Uuid => "uuidHashPartition",
        }
    }
}

/// Returns the state before the first byte of a key with `length` bytes.
pub(crate) fn initial_state(length: usize) -> [u32; 3] {
    let start = (0x9e37_79b9_u32 + 3_923_095).wrapping_add(length as u32);
    mix([
        start.wrapping_add((SEED >> 32) as u32),
        start.wrapping_add(SEED as u32),
        start,
    ])
}

/// Hashes a signed or unsigned integer. The result does not depend on the width of its type.
pub(crate) fn hash_integer(value: i128) -> u64 {
    let high = (value >> 32) as u32;
    let folded = value as u32 ^ if value < 0 { !high } else { high };
    hash_bytes(&folded.to_le_bytes())
}

pub(crate) fn hash_bytes(key: &[u8]) -> u64 {
    let mut state = initial_state(key.len());
    let (blocks, rest) = key.as_chunks::<BLOCK_BYTES>();
    for block in blocks {
        state = mix(add_block(state, block));
    }
    let mut last = [0; BLOCK_BYTES];
    last[..rest.len()].copy_from_slice(rest);
    // The lowest byte of the last word stays zero.
    last[8..].rotate_right(1);
    state = add_block(state, &last);
    for (x, y, bits) in FINAL_ROUNDS {
        state[x] = (state[x] ^ state[y]).wrapping_sub(state[y].rotate_left(bits));
    }
    ((u64::from(state[1]) << 32) | u64::from(state[2])).wrapping_add(OFFSET)
}

fn add_block(mut state: [u32; 3], block: &[u8; BLOCK_BYTES]) -> [u32; 3] {
    for (word, bytes) in state.iter_mut().zip(block.as_chunks::<4>().0) {
        *word = word.wrapping_add(u32::from_le_bytes(*bytes));
    }
    state
}

fn mix(mut state: [u32; 3]) -> [u32; 3] {
    for (round, bits) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
        let [x, y, z] = [round % 3, (round + 1) % 3, (round + 2) % 3];
        state[x] = state[x].wrapping_sub(state[z]) ^ state[z].rotate_left(bits);
        state[z] = state[z].wrapping_add(state[y]);
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_have_the_remainders_of_a_partitioned_table() {
        let remainders = Vec::from_iter((1..=8).map(|key| hash_integer(key) % 4));
        assert_eq!(remainders, [0, 2, 1, 3, 1, 3, 3, 1]);
    }
}
