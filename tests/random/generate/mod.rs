//! Draws a story from a seed: the engines, the job's mode and set-up, the events, and the random
//! tables with their statements. A part is left out if the story would become unsupported or would
//! trigger a known bug.

mod column_types;
mod common_ddl;
mod engine_specific_ddl;
pub mod features;
mod table_model;
mod transactions;

use test_support::data::random_values::Random;
use test_support::test_env::Kind::{self, Mariadb, Mysql9, Postgres, Sqlite};

use self::common_ddl::{SchemaModel, labeled, random_schema_change};
use self::features::{
    EVENTS, EXTRA_EVENTS, EXTRA_SETUPS, GROUP_SETUPS, LATE_SETUPS, RECOVERY_EVENTS, SETUPS,
    are_supported,
};
use self::transactions::{LabeledSql, random_transaction};
use crate::known_bugs::KnownBug;
use crate::story::{Event, Mode, Setup, Stage, Statement, Step, Story, satisfies};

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

/// Seeds whose stories use CDC and have a longer series of events, all from [`RECOVERY_EVENTS`].
const RECOVERY_SEEDS: std::ops::Range<u64> = 100_000..200_000;
/// Seeds whose stories run a job group with CDC.
pub const GROUP_SEEDS: std::ops::Range<u64> = 200_000..300_000;
/// The fixed samples, including those of `scripts/test --full`, end at this seed of each range.
const FIXED_SEEDS_MAX: u64 = 120;

/// Returns the engines of a seed. Any 24 consecutive seeds have every pair, and repeat the pairs
/// with the most features.
fn engines(seed: u64) -> (Kind, Kind) {
    const KINDS: [Kind; 4] = [Mariadb, Mysql9, Postgres, Sqlite];
    if GROUP_SEEDS.contains(&seed) {
        return match seed % 9 {
            0 | 2 | 4 => (Postgres, Postgres),
            1 | 3 | 5 => (Mariadb, Mariadb),
            6 => (Mysql9, Mysql9),
            7 => (Mariadb, Postgres),
            _ => (Postgres, Mariadb),
        };
    }
    let pair = (seed - seed / 3) as usize;
    match seed % 12 {
        0 | 3 | 6 => (Postgres, Postgres),
        9 => (Mariadb, Mariadb),
        _ => (KINDS[pair % 4], KINDS[(pair + pair / 4) % 4]),
    }
}

/// Draws the story of a seed, which triggers none of the `avoided` bugs.
pub fn story(seed: u64, avoided: &[KnownBug]) -> Story {
    let mut draft = Draft::with_events(seed, avoided);
    if draft.story.has(Setup::RandomTables) {
        draft.add_statements();
    }
    draft.story
}

/// Draws a story like [`story`], but without statements, which take most of the time to generate.
pub fn outline(seed: u64, avoided: &[KnownBug]) -> Story {
    Draft::with_events(seed, avoided).story
}

struct Draft<'a> {
    story: Story,
    avoided: &'a [KnownBug],
    random: Random,
}

impl Draft<'_> {
    fn with_events(seed: u64, avoided: &[KnownBug]) -> Draft<'_> {
        use Mode::{Apply, Copy, Follow, Restore};
        let mut random = Random(seed.wrapping_mul(0x2545_f491_4f6c_dd1d));
        let is_group = GROUP_SEEDS.contains(&seed);
        let (mode, event_count) = if is_group || RECOVERY_SEEDS.contains(&seed) {
            (random.pick(&[Follow, Apply]), 4..8)
        } else {
            (
                random.pick(&[Copy, Restore, Follow, Follow, Apply, Apply, Apply]),
                2..6,
            )
        };
        let fault_point = if mode.uses_cdc() && random.below(3) == 0 {
            random.pick(&LATE_FAULT_POINTS)
        } else {
            random.pick(&EARLY_FAULT_POINTS)
        };
        let (from, to) = engines(seed);
        let story = Story {
            seed,
            from,
            to,
            mode,
            fault_point: fault_point.to_owned(),
            setup: Default::default(),
            steps: Vec::new(),
        };
        let mut draft = Draft {
            story,
            avoided,
            random,
        };
        if is_group {
            draft.add_setups(GROUP_SETUPS);
        }
        draft.add_setups(SETUPS);
        draft.add_events(Stage::Copying, 0..3);
        if mode != Copy {
            draft.add_events(Stage::Following, event_count);
        }
        let late = Random(seed.wrapping_mul(0xd6e8_feb8_6659_fd93));
        let main = std::mem::replace(&mut draft.random, late);
        draft.add_setups(LATE_SETUPS);
        if seed % 100_000 > FIXED_SEEDS_MAX {
            draft.random = Random(seed.wrapping_mul(0xa076_1d64_78bd_642f));
            draft.add_setups(EXTRA_SETUPS);
            draft.add_extra_events();
        }
        // A table that is renamed before planning conflicts with the key names of the table that the
        // user has created for it. Only the user can resolve that refusal.
        if satisfies(&draft.story.labels(), "truncate rename-table")
            && fault_point == "inspect-midway"
        {
            "create-midway".clone_into(&mut draft.story.fault_point);
        }
        draft.random = main;
        draft
    }

    fn add_setups(&mut self, setups: &[(Setup, u64, &str)]) {
        for (setup, percent, _) in setups {
            if self.random.below(100) < *percent {
                self.story.setup.insert(*setup);
                if !self.is_allowed() {
                    self.story.setup.remove(setup);
                }
            }
        }
    }

    fn add_extra_events(&mut self) {
        for (event, percent, _) in EXTRA_EVENTS {
            if self.random.below(100) < *percent {
                let steps = &self.story.steps;
                let at = self.random.below(steps.len() as u64 + 1) as usize;
                let stage = steps.get(at).map_or(Stage::Following, |step| step.0);
                self.insert(at, stage, vec![Step::Event(*event)]);
            }
        }
    }

    fn is_allowed(&self) -> bool {
        let labels = self.story.labels();
        are_supported(&self.story, &labels)
            && !self.avoided.iter().any(|bug| bug.is_triggered_by(&labels))
    }

    /// Inserts the steps at index `at` if the story allows them, and returns whether it did.
    fn insert(&mut self, at: usize, stage: Stage, steps: Vec<Step>) -> bool {
        let inserted = at..at + steps.len();
        let steps = steps.into_iter().map(|step| (stage, step));
        self.story.steps.splice(at..at, steps);
        let is_allowed = self.is_allowed();
        if !is_allowed {
            self.story.steps.drain(inserted);
        }
        is_allowed
    }

    fn add_events(&mut self, stage: Stage, count: std::ops::Range<u64>) {
        let weighted = |row: &(Event, u64, &str)| std::iter::repeat_n(row.0, row.1 as usize);
        let events: Vec<Event> = if RECOVERY_SEEDS.contains(&self.story.seed) {
            RECOVERY_EVENTS.into()
        } else {
            EVENTS.iter().flat_map(weighted).collect()
        };
        let mut missing = count.start + self.random.below(count.end - count.start);
        // The attempts are bounded, because some set-ups allow few events.
        for _ in 0..40 {
            let event = self.random.pick(&events);
            if missing == 0 || !self.can_follow(stage, event) {
                continue;
            }
            let mut steps = vec![Step::Event(event)];
            if stage == Stage::Following && self.story.mode.uses_cdc() && self.random.below(2) == 0
            {
                steps.push(Step::Event(Event::CatchUp));
            }
            missing -= u64::from(self.insert(self.story.steps.len(), stage, steps));
        }
    }

    /// Returns whether `event` has a meaning after the events so far.
    fn can_follow(&self, stage: Stage, event: Event) -> bool {
        let story = &self.story;
        let is_switch = |event: &Event| matches!(event, Event::Cutover | Event::Failback);
        let last_switch = story.events().filter(is_switch).last();
        let is_target_active = last_switch == Some(Event::Cutover);
        match event {
            Event::Cutover | Event::Verify | Event::Repair => {
                stage == Stage::Following && !is_target_active
            }
            Event::Failback => is_target_active,
            Event::Adopt => stage == Stage::Following && last_switch.is_none(),
            Event::Deploy(_) | Event::RestorePoint => !story.has_event(event),
            _ => true,
        }
    }

    /// Adds the random tables, and blocks of statements on them between the events.
    fn add_statements(&mut self) {
        let (from, mode) = (self.story.from, self.story.mode);
        let mut schema = SchemaModel {
            kind: from,
            types: column_types::types_for_pair(from, self.story.to),
            tables: Vec::new(),
            name_count: 0,
        };
        let mut at = self.add_initial_tables(&mut schema);
        let ddl_percent = if self.story.has(Setup::RandomDdl) {
            self.random.pick(&[8, 30])
        } else {
            0
        };
        for (stage, blocks_max) in [(Stage::Copying, 9), (Stage::Following, 16)] {
            // SQLite has no change log, so a plain copy needs a source without writes.
            if mode == Mode::Copy && (stage == Stage::Following || from == Sqlite) {
                break;
            }
            let mut blocks = 2 + self.random.below(blocks_max);
            let rest = self.story.steps[at..].iter();
            let mut events = rest.filter(|step| step.0 == stage).count() as u64;
            while blocks + events > 0 {
                if self.random.below(blocks + events) < events {
                    (events, at) = (events - 1, at + 1);
                    continue;
                }
                blocks -= 1;
                let id = self.story.seed * 10_000 + (stage as u64) * 1_000 + blocks * 2;
                at += self.add_block(at, stage, &mut schema, |schema, random| {
                    if random.below(100) < ddl_percent {
                        in_session(0, random_schema_change(schema, random))
                    } else {
                        random_transactions(schema, id, random)
                    }
                });
            }
        }
    }

    /// Adds the tables, rows and changes that precede the job. Returns the number of steps.
    fn add_initial_tables(&mut self, schema: &mut SchemaModel) -> usize {
        let mut at = self.add_block(0, Stage::Before, schema, |schema, random| {
            let mut block = Vec::new();
            if schema.kind == Postgres {
                let mood = "CREATE TYPE mood AS ENUM ('sad', 'ok', 'it''s')";
                block.push(labeled("type-made", mood));
            }
            for _ in 0..2 + random.below(4) {
                block.extend(schema.create_table("table-at-first", random));
            }
            // Insert more rows than fit in one partition of the job.
            for _ in 0..random.pick(&[0, 0, 8]) {
                let insert = schema.tables[0].insert(schema.kind, 60, random);
                block.push(labeled("rows-at-first", insert));
            }
            in_session(0, block)
        });
        for _ in 0..self.random.below(4) {
            at += self.add_block(at, Stage::Before, schema, |schema, random| {
                let block = match random.below(3) {
                    0 => random_schema_change(schema, random),
                    _ => random_transaction(schema.kind, &mut schema.tables, 0, random),
                };
                in_session(0, block)
            });
        }
        at
    }

    /// Inserts one generated block and returns its length. If the story does not allow the block,
    /// the schema model stays unchanged.
    fn add_block(
        &mut self,
        at: usize,
        stage: Stage,
        schema: &mut SchemaModel,
        generate: impl FnOnce(&mut SchemaModel, &mut Random) -> Vec<Step>,
    ) -> usize {
        let mut changed = schema.clone();
        let block = generate(&mut changed, &mut self.random);
        let length = block.len();
        if !self.insert(at, stage, block) {
            return 0;
        }
        *schema = changed;
        length
    }
}

fn in_session(session: u8, block: Vec<LabeledSql>) -> Vec<Step> {
    let step = |(what, sql): LabeledSql| {
        let what = what.to_owned();
        Step::Sql(Statement { session, what, sql })
    };
    block.into_iter().map(step).collect()
}

/// Generates one transaction or, occasionally, two that are interleaved in two sessions.
fn random_transactions(schema: &mut SchemaModel, id: u64, random: &mut Random) -> Vec<Step> {
    let first = in_session(
        1,
        random_transaction(schema.kind, &mut schema.tables, id, random),
    );
    // Statements run sequentially, so a session that waits for the other's lock can only time out.
    if random.below(12) > 0 || schema.kind == Sqlite {
        return first;
    }
    let second = random_transaction(schema.kind, &mut schema.tables, id + 1, random);
    let mut second = in_session(2, second).into_iter();
    let mut steps = Vec::new();
    for step in first {
        steps.push(step);
        steps.extend(second.next());
    }
    steps.extend(second);
    steps
}

#[test]
fn only_seeds_beyond_the_fixed_samples_draw_the_extra_features() {
    let count = |seeds: std::ops::RangeInclusive<u64>| {
        let stories = Vec::from_iter(seeds.map(|seed| outline(seed, &[])));
        let setups = EXTRA_SETUPS
            .iter()
            .filter(|row| stories.iter().any(|story| story.has(row.0)));
        let events = EXTRA_EVENTS
            .iter()
            .filter(|row| stories.iter().any(|story| story.has_event(row.0)));
        setups.count() + events.count()
    };
    assert_eq!(count(1..=FIXED_SEEDS_MAX), 0);
    assert_eq!(count(1..=1_500), EXTRA_SETUPS.len() + EXTRA_EVENTS.len());
}

#[test]
fn consecutive_seeds_have_every_engine_pair() {
    for first in 0..24 {
        let pairs: std::collections::BTreeSet<_> = (first..first + 24).map(engines).collect();
        assert_eq!(pairs.len(), 16, "from seed {first}");
    }
}
