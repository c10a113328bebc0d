//! Generates a complete randomized run from a seed: the engines, job mode, schema, initial rows and
//! workload.

use super::ddl::{World, alter, say};
use super::environment::Environment;
use super::known::Bars;
use super::script::{KINDS, Script, Step, Way, When};
use super::types;
use super::writes::{Said, transaction};
use crate::harness::lab::Kind;
use crate::random::Random;

/// Fault points at which a job is paused while the source is modified. At the points in [`LATE`], a
/// plain copy has already reached its final position, so only CDC jobs use those.
const EARLY: [&str; 7] = [
    "inspect-midway",
    "create-before-books",
    "create-midway",
    "worker-before-begin",
    "worker-after-begin",
    "worker-mid-read",
    "worker-after-commit",
];
const LATE: [&str; 4] = [
    "index-midway",
    "foreign-keys-midway",
    "follow-before-apply",
    "follow-after-commit",
];

/// Generates the script for a seed. Any 48 consecutive seeds cover every combination of engine pair
/// and job mode, and any four cover every source engine.
pub fn script(seed: u64, known: &[(String, Script)]) -> Script {
    let from = KINDS[(seed % 4) as usize];
    let to = KINDS[((seed + seed / 4) % 4) as usize];
    let way = Way::ALL[(seed / 16 % 3) as usize];
    let mut random = Random(seed.wrapping_mul(0x2545_f491_4f6c_dd1d));
    let mut world = World {
        kind: from,
        types: types::of(from, to),
        tables: Vec::new(),
        count: 0,
        bars: Bars::new(known, from, to, way),
    };
    let mut steps = Vec::new();
    before(&mut world, &mut steps, &mut random);
    // The percentage of blocks that are schema changes.
    let definitions = [0, 0, 8, 30][random.below(4) as usize];
    let mut blocks = 2 + random.below(9);
    for when in [When::Copying, When::Following] {
        // SQLite has no change log, so a plain copy is consistent only if the source receives no
        // writes.
        if way == Way::Copy && (when == When::Following || from == Kind::Sqlite) {
            break;
        }
        if when == When::Following {
            blocks = 3 + random.below(16);
        }
        live(
            &mut world,
            &mut steps,
            when,
            (blocks, definitions, seed),
            &mut random,
        );
    }
    let late = way != Way::Copy && random.below(3) == 0;
    let points: &[&str] = if late { &LATE } else { &EARLY };
    Script {
        seed,
        from,
        to,
        way,
        known: None,
        environment: Environment::default(),
        point: points[random.below(points.len() as u64) as usize].to_owned(),
        steps,
    }
}

fn push(steps: &mut Vec<Step>, when: When, session: u8, said: Vec<Said>) {
    steps.extend(said.into_iter().map(|(what, sql)| Step {
        when,
        session,
        what: what.to_owned(),
        sql,
    }));
}

/// Generates one block of statements. If the block would trigger a known bug, restores the model
/// and returns no statements.
fn tried(
    world: &mut World,
    when: When,
    random: &mut Random,
    make: impl FnOnce(&mut World, &mut Random) -> Vec<Said>,
) -> Vec<Said> {
    let before = world.clone();
    let said = make(world, random);
    if world.bars.allow(when, &said) {
        return said;
    }
    *world = before;
    Vec::new()
}

/// Generates the tables, rows and changes that precede the job.
fn before(world: &mut World, steps: &mut Vec<Step>, random: &mut Random) {
    let when = When::Before;
    if world.kind == Kind::Postgres {
        let mood = "CREATE TYPE mood AS ENUM ('sad', 'ok', 'it''s')";
        push(steps, when, 0, vec![say("type-made", mood)]);
    }
    let count = 2 + random.below(4) as usize;
    while world.tables.len() < count {
        let made = tried(world, when, random, |world, random| {
            world.made("table-at-first", random)
        });
        push(steps, when, 0, made);
    }
    for _ in 0..random.below(4) {
        let said = tried(world, when, random, |world, random| match random.below(3) {
            0 => alter(world, random),
            _ => transaction(world.kind, &mut world.tables, 0, random),
        });
        push(steps, when, 0, said);
    }
    // Insert more rows than fit in one partition of the job.
    if random.below(3) == 0 {
        let i = random.below(world.tables.len() as u64) as usize;
        for _ in 0..8 {
            let insert = world.tables[i].insert(world.kind, 60, random);
            push(steps, when, 0, vec![say("rows-at-first", insert)]);
        }
    }
}

/// Generates blocks of statements. Occasionally, two transactions are interleaved in two sessions.
fn live(
    world: &mut World,
    steps: &mut Vec<Step>,
    when: When,
    (blocks, definitions, seed): (u64, u64, u64),
    random: &mut Random,
) {
    for block in 0..blocks {
        if random.below(100) < definitions {
            let said = tried(world, when, random, alter);
            push(steps, when, 0, said);
            continue;
        }
        let id = seed * 10_000 + (when as u64) * 1_000 + block * 2;
        let one = |world: &mut World, id: u64, random: &mut Random| {
            tried(world, when, random, |world, random| {
                transaction(world.kind, &mut world.tables, id, random)
            })
        };
        let first = one(world, id, random);
        // Statements run sequentially, so a session that waits for the other session's lock can
        // only time out.
        if random.below(12) > 0 || world.kind == Kind::Sqlite {
            push(steps, when, 1, first);
            continue;
        }
        let second = one(world, id + 1, random);
        let (mut first, mut second) = (first.into_iter(), second.into_iter());
        loop {
            let (a, b) = (first.next(), second.next());
            if a.is_none() && b.is_none() {
                break;
            }
            push(steps, when, 1, a.into_iter().collect());
            push(steps, when, 2, b.into_iter().collect());
        }
    }
}
