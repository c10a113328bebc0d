//! Seeded input generation for property tests and mutation fuzzing.
//!
//! `STERNA_FUZZ_RUNS` sets the number of inputs of each test, `STERNA_FUZZ_SEED` the first seed.

use fastrand::Rng;

const RUNS: u64 = 2_000;
/// Three quarters of the stack of a runtime thread.
const STACK_BYTES: usize = 3 << 19;
const INPUT_CHARS_MAX: usize = 20_000;

/// Calls `check` once for each seed. A failure says how to replay it.
pub fn for_each_seed(check: impl Fn(&mut Rng) + Sync) {
    let setting = |name, default: u64| {
        std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
    };
    let first = setting("STERNA_FUZZ_SEED", 0);
    for seed in first..first.saturating_add(setting("STERNA_FUZZ_RUNS", RUNS)) {
        // A stack overflow aborts the process and prints only the thread's name.
        let replay = format!("STERNA_FUZZ_SEED={seed} STERNA_FUZZ_RUNS=1");
        let thread = std::thread::Builder::new()
            .name(replay.clone())
            .stack_size(STACK_BYTES);
        std::thread::scope(|scope| {
            let run = thread.spawn_scoped(scope, || check(&mut Rng::with_seed(seed)));
            assert!(
                run.expect("a thread").join().is_ok(),
                "replay with {replay}"
            );
        });
    }
}

pub fn pick<'a>(rng: &mut Rng, options: &[&'a str]) -> &'a str {
    options[rng.usize(..options.len())]
}

/// Returns a short name made of characters that are special to globs, shells or terminals.
pub fn awkward_name(rng: &mut Rng) -> String {
    let alphabet: Vec<char> = "ab1.*?[]{},\\/!^-'\"$` \n\u{1b}é\u{202e}".chars().collect();
    (0..rng.usize(1..8))
        .map(|_| alphabet[rng.usize(..alphabet.len())])
        .collect()
}

/// Returns `sample` after a few deletions, repetitions, nestings and insertions of the
/// space-separated `tokens`.
pub fn mutate(rng: &mut Rng, sample: &str, tokens: &str) -> String {
    let tokens: Vec<&str> = tokens.split(' ').collect();
    let mut chars: Vec<char> = sample.chars().collect();
    for _ in 0..rng.usize(1..4) {
        let start = rng.usize(..=chars.len());
        let end = chars.len().min(start + rng.usize(..12));
        let part: String = chars[start..end].iter().collect();
        let times = 1 << rng.u32(..12);
        let replacement = match rng.u8(..8) {
            0 => String::new(),
            1 => part.repeat(times),
            2 => pick(rng, &tokens).repeat(times) + &part + &pick(rng, &tokens).repeat(times),
            3 => awkward_name(rng) + &part,
            4 => pick(rng, &tokens).to_owned(),
            _ => pick(rng, &tokens).to_owned() + &part,
        };
        chars.splice(start..end, replacement.chars());
        chars.truncate(INPUT_CHARS_MAX);
    }
    chars.into_iter().collect()
}

pub fn nested_braces(depth: usize) -> String {
    "{a,".repeat(depth) + "b" + &"}".repeat(depth)
}

/// Returns an expression whose string grows elevenfold with each of its 12 calls.
pub fn chained_replace() -> String {
    "'a'".to_owned() + &".replace('', 'aaaaaaaaaa')".repeat(12) + " == ''"
}
