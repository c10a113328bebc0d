//! Seeded mutation fuzzing of the manifest parser. `STERNA_FUZZ_SEED=N` replays one case.

use common::archive::{FILE_BYTES_MAX, Manifest, is_backup_name, sha256};
use common::base::error_code::Code;
use common::row::digest::Digest;
use serde_json::{Value, json};

use test_support::data::random_values::Random;

const CASES: u64 = 3_000;

fn valid_manifest() -> Value {
    let file = |path: &str| json!({"path": path, "bytes": 9, "sha256": sha256(b""), "rows": 2, "digest": Digest::default()});
    json!({
        "format": 2, "sterna": "0.1.0", "kind": "incremental", "parent": "2026-12-18T170000Z-7f3a9c01",
        "job": "7f3a9c02", "began": "2026-12-18T18:00:00Z", "ended": "2026-12-18T18:00:01Z",
        "source": {
            "engine": "postgres", "version": "15",
            "scope": {"location": "db/shop", "selection": {"exclude": ["*_tmp"]}},
        },
        "schema": file("schema.json"), "transactions": [file("t/0")],
        "tables": [
            {"name": "a", "rows": 4, "objects": [file("a/0"), file("a/1")]},
            {"name": "b", "rows": 2, "objects": [file("b/0")]},
        ],
    })
}

fn random_below(random: &mut Random, end: usize) -> usize {
    (random.next_u64() % end as u64) as usize
}

/// Replaces one value, usually a leaf, with a boundary value.
fn mutate(value: &mut Value, random: &mut Random) {
    let texts = ["", "..", "../x", "/x", "a/0", "full", "ä\0", "9999-12-31"];
    let descend = random_below(random, 10) > 0;
    match value {
        Value::Object(fields) if descend && !fields.is_empty() => {
            let at = random_below(random, fields.len());
            mutate(fields.values_mut().nth(at).expect("in range"), random);
        }
        Value::Array(items) if descend && !items.is_empty() => {
            let at = random_below(random, items.len());
            mutate(&mut items[at], random);
        }
        Value::Array(items) => items.extend(items.clone()),
        Value::Number(_) if descend => {
            *value = json!([0, 3, 1 << 40, u64::MAX][random_below(random, 4)])
        }
        Value::String(_) if descend => *value = json!(texts[random_below(random, texts.len())]),
        _ => {
            *value =
                [json!(null), json!(-1), json!("é".repeat(9_000))][random_below(random, 3)].clone()
        }
    }
}

/// Returns a mutated manifest with a correct checksum, so that the mutation reaches validation.
fn generate(seed: u64) -> Vec<u8> {
    let (mut random, mut value) = (Random(seed), valid_manifest());
    for _ in 0..=random_below(&mut random, 2) {
        mutate(&mut value, &mut random);
    }
    let mut text = value.to_string().into_bytes();
    text.pop();
    text.extend(b",\n");
    let at = random_below(&mut random, text.len());
    match random_below(&mut random, 10) {
        0 => text[at] = random.next_u64() as u8,
        1 => text.truncate(at),
        2 => drop(text.splice(at..at, [b'['; 2_000])),
        _ => {}
    }
    let seal = format!("  \"sha256\": \"{}\"\n}}\n", sha256(&text));
    text.extend(seal.bytes());
    text
}

/// Asserts the parser's properties. Returns whether it accepted the text.
fn is_accepted(text: &[u8]) -> bool {
    let manifest = match Manifest::parse("b", text) {
        Ok(manifest) => manifest,
        Err(failure) => {
            assert!([Code::ArchiveDamaged, Code::ArchiveNewer].contains(&failure.code));
            assert!(failure.what.len() < 2_000);
            return false;
        }
    };
    assert!(manifest.parent.as_deref().is_some_and(is_backup_name));
    for file in manifest.objects() {
        assert!(!file.path.starts_with("..") && !file.path.starts_with('/'));
        assert!(file.bytes <= FILE_BYTES_MAX);
    }
    let files = manifest.tables.iter().flat_map(|table| &table.objects);
    assert_eq!(
        files.map(|file| u128::from(file.rows)).sum::<u128>(),
        u128::from(manifest.rows())
    );
    assert_eq!(
        Manifest::parse("b", manifest.to_text().as_bytes()),
        Ok(manifest)
    );
    true
}

#[test]
fn a_mutated_manifest_is_valid_or_rejected_with_a_short_error() {
    if let Ok(seed) = std::env::var("STERNA_FUZZ_SEED") {
        is_accepted(&generate(seed.parse().expect("a number")));
        return;
    }
    let accepted = (0..CASES).filter(|seed| {
        let outcome = std::panic::catch_unwind(|| is_accepted(&generate(*seed)));
        outcome.unwrap_or_else(|_| panic!("replay with STERNA_FUZZ_SEED={seed}"))
    });
    let accepted = accepted.count() as u64;
    assert!(
        (CASES / 20..CASES / 2).contains(&accepted),
        "{accepted} accepted"
    );
}
