//! Generates a complete randomized run from a seed: the engines, job mode, schema, initial rows and
//! workload.

mod column_types;
mod common_ddl;
mod engine_specific_ddl;
mod table_model;
pub(super) mod transactions;

use test_support::test_env::Kind;

use self::common_ddl::{SchemaModel, labeled, random_schema_change};
use self::transactions::{LabeledSql, random_transaction};
use super::environment::RunEnvironment;
use super::known_bugs::KnownBugFilter;
use super::script::{KINDS, RunMode, RunScript, ScriptStage, ScriptStep};
use crate::types::random_values::Random;

/// Fault points at which a job is paused while the source is modified. At the points in
/// [`LATE_FAULT_POINTS`], a plain copy has already reached its final position, so only CDC jobs use
/// those.
const EARLY_FAULT_POINTS: [&str; 7] = [
    "inspect-midway",
    "create-before-books",
    "create-midway",
    "worker-before-begin",
    "worker-after-begin",
    "worker-mid-read",
    "worker-after-commit",
];
const LATE_FAULT_POINTS: [&str; 4] = [
    "index-midway",
    "foreign-keys-midway",
    "follow-before-apply",
    "follow-after-commit",
];

/// Generates the script for a seed. Any 48 consecutive seeds cover every combination of engine pair
/// and job mode, and any four cover every source engine.
pub fn generate_script(seed: u64, known: &[(String, RunScript)]) -> RunScript {
    let from = KINDS[(seed % 4) as usize];
    let to = KINDS[((seed + seed / 4) % 4) as usize];
    let mode = RunMode::ALL[(seed / 16 % 3) as usize];
    let mut random = Random(seed.wrapping_mul(0x2545_f491_4f6c_dd1d));
    let mut world = SchemaModel {
        kind: from,
        types: column_types::types_for_pair(from, to),
        tables: Vec::new(),
        name_count: 0,
        exclusions: KnownBugFilter::new(known, from, to, mode),
    };
    let mut steps = Vec::new();
    generate_setup(&mut world, &mut steps, &mut random);
    // The percentage of blocks that are schema changes.
    let definitions = [0, 0, 8, 30][random.below(4) as usize];
    let mut blocks = 2 + random.below(9);
    for when in [ScriptStage::Copying, ScriptStage::Following] {
        // SQLite has no change log, so a plain copy is consistent only if the source receives no
        // writes.
        if mode == RunMode::Copy && (when == ScriptStage::Following || from == Kind::Sqlite) {
            break;
        }
        if when == ScriptStage::Following {
            blocks = 3 + random.below(16);
        }
        generate_workload(
            &mut world,
            &mut steps,
            when,
            (blocks, definitions, seed),
            &mut random,
        );
    }
    let late = mode != RunMode::Copy && random.below(3) == 0;
    let points: &[&str] = if late {
        &LATE_FAULT_POINTS
    } else {
        &EARLY_FAULT_POINTS
    };
    RunScript {
        seed,
        from,
        to,
        mode,
        known_bug: None,
        environment: RunEnvironment::default(),
        fault_point: points[random.below(points.len() as u64) as usize].to_owned(),
        steps,
    }
}

fn push_steps(steps: &mut Vec<ScriptStep>, when: ScriptStage, session: u8, block: Vec<LabeledSql>) {
    steps.extend(block.into_iter().map(|(what, sql)| ScriptStep {
        when,
        session,
        what: what.to_owned(),
        sql,
    }));
}

/// Generates one block of statements. If the block would trigger a known bug, restores the model
/// and returns no statements.
fn generate_block(
    world: &mut SchemaModel,
    when: ScriptStage,
    random: &mut Random,
    generate: impl FnOnce(&mut SchemaModel, &mut Random) -> Vec<LabeledSql>,
) -> Vec<LabeledSql> {
    let before = world.clone();
    let block = generate(world, random);
    if world.exclusions.allows(when, &block) {
        return block;
    }
    *world = before;
    Vec::new()
}

/// Generates the tables, rows and changes that precede the job.
fn generate_setup(world: &mut SchemaModel, steps: &mut Vec<ScriptStep>, random: &mut Random) {
    let when = ScriptStage::Before;
    if world.kind == Kind::Postgres {
        let mood = "CREATE TYPE mood AS ENUM ('sad', 'ok', 'it''s')";
        push_steps(steps, when, 0, vec![labeled("type-made", mood)]);
    }
    let count = 2 + random.below(4) as usize;
    while world.tables.len() < count {
        let create = generate_block(world, when, random, |world, random| {
            world.create_table("table-at-first", random)
        });
        push_steps(steps, when, 0, create);
    }
    for _ in 0..random.below(4) {
        let block = generate_block(world, when, random, |world, random| match random.below(3) {
            0 => random_schema_change(world, random),
            _ => random_transaction(world.kind, &mut world.tables, 0, random),
        });
        push_steps(steps, when, 0, block);
    }
    // Insert more rows than fit in one partition of the job.
    if random.below(3) == 0 {
        let i = random.below(world.tables.len() as u64) as usize;
        for _ in 0..8 {
            let insert = world.tables[i].insert(world.kind, 60, random);
            push_steps(steps, when, 0, vec![labeled("rows-at-first", insert)]);
        }
    }
}

/// Generates blocks of statements. Occasionally, two transactions are interleaved in two sessions.
fn generate_workload(
    world: &mut SchemaModel,
    steps: &mut Vec<ScriptStep>,
    when: ScriptStage,
    (blocks, definitions, seed): (u64, u64, u64),
    random: &mut Random,
) {
    for block in 0..blocks {
        if random.below(100) < definitions {
            let change = generate_block(world, when, random, random_schema_change);
            push_steps(steps, when, 0, change);
            continue;
        }
        let id = seed * 10_000 + (when as u64) * 1_000 + block * 2;
        let transaction = |world: &mut SchemaModel, id: u64, random: &mut Random| {
            generate_block(world, when, random, |world, random| {
                random_transaction(world.kind, &mut world.tables, id, random)
            })
        };
        let first = transaction(world, id, random);
        // Statements run sequentially, so a session that waits for the other session's lock can
        // only time out.
        if random.below(12) > 0 || world.kind == Kind::Sqlite {
            push_steps(steps, when, 1, first);
            continue;
        }
        let second = transaction(world, id + 1, random);
        let (mut first, mut second) = (first.into_iter(), second.into_iter());
        loop {
            let (a, b) = (first.next(), second.next());
            if a.is_none() && b.is_none() {
                break;
            }
            push_steps(steps, when, 1, a.into_iter().collect());
            push_steps(steps, when, 2, b.into_iter().collect());
        }
    }
}
