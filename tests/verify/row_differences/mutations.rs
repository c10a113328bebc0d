//! The mutations that verification must detect: the statements that apply each to the target, and
//! the differences expected. Each uses its own rows, so they can be applied separately or together.

use test_support::test_env::Kind;

use super::dataset::{self, COPIES, EMPTY_ROW, MANY, NULL_ROW};
use crate::verify::report_matching::{ExpectedDifference, TestValue};

/// A change to the target and the differences that it must produce.
#[derive(Clone, Debug)]
pub struct RowMutation {
    pub name: &'static str,
    pub statements: Vec<String>,
    /// The expected differences. Empty if the data remains equivalent.
    pub expected: Vec<ExpectedDifference>,
}

/// Collects mutations as SQL in the target's dialect.
struct MutationBuilder {
    to: Kind,
    mutations: Vec<RowMutation>,
}

impl MutationBuilder {
    /// Adds a mutation that changes one value in a table with a single-column key.
    fn update(
        &mut self,
        name: &'static str,
        (table, id): (&'static str, u32),
        column: &'static str,
        (source, target): (TestValue, TestValue),
    ) {
        let literal = target.literal(self.to);
        let statement = format!("UPDATE {table} SET {column} = {literal} WHERE id = {id}");
        let found = ExpectedDifference::new("different", table, &[TestValue::number(id)]);
        self.mutations.push(RowMutation {
            name,
            statements: vec![statement],
            expected: vec![found.columns(&[(column, source, target)])],
        });
    }

    fn custom(&mut self, name: &'static str, statements: &[String], found: &[ExpectedDifference]) {
        self.mutations.push(RowMutation {
            name,
            statements: statements.to_vec(),
            expected: found.to_vec(),
        });
    }

    fn delete(&mut self, name: &'static str, table: &'static str, id: u32) {
        let statement = format!("DELETE FROM {table} WHERE id = {id}");
        let found = ExpectedDifference::new("missing", table, &[TestValue::number(id)]);
        self.custom(name, &[statement], &[found]);
    }

    fn insert(&mut self, name: &'static str, table: &'static str, values: &[TestValue]) {
        let statement = format!(
            "INSERT INTO {table} VALUES {}",
            dataset::sql_tuple(self.to, values)
        );
        let found = ExpectedDifference::new("extra", table, &values[..1]);
        self.custom(name, &[statement], &[found]);
    }
}

/// Returns all mutations for a copy of the test dataset from `from` to `to`.
pub fn all_mutations(from: Kind, to: Kind) -> Vec<RowMutation> {
    let mut planter = MutationBuilder {
        to,
        mutations: Vec::new(),
    };
    mutate_numbers(&mut planter);
    mutate_texts(&mut planter);
    mutate_bytes(&mut planter);
    mutate_times(&mut planter);
    mutate_documents(&mut planter, from);
    mutate_composite_keys(&mut planter);
    mutate_keyless_rows(&mut planter);
    mutate_by_position(&mut planter);
    planter.mutations
}

fn mutate_numbers(p: &mut MutationBuilder) {
    use TestValue::{Bool, Double, Float, Null, Number};
    let big = |id: u32| i64::from(id) * 1_000_003;
    let one = (TestValue::number(big(3)), TestValue::number(big(3) + 1));
    p.update("an integer, by one", ("num", 3), "big", one);
    let (source, mut target) = (dataset::decimal(4), dataset::decimal(4));
    target.replace_range(target.len() - 1.., "2");
    let digits = (Number(source), Number(target));
    p.update("the 30th place of a decimal", ("num", 4), "dec_", digits);
    let (source, mut target) = (dataset::decimal(5), dataset::decimal(5));
    target.replace_range(30..31, "2");
    let digits = (Number(source), Number(target));
    p.update("the 31st digit of a decimal", ("num", 5), "dec_", digits);
    let ulp = |double: f64| f64::from_bits(double.to_bits() + 1);
    let doubles = (Double(dataset::double(6)), Double(ulp(dataset::double(6))));
    p.update("1 ulp of a double", ("num", 6), "dbl", doubles);
    let float = f32::from_bits(dataset::float(7).to_bits() + 1);
    let floats = (Float(dataset::float(7)), Float(float));
    p.update("1 ulp of a float", ("num", 7), "flt", floats);
    p.update("a bool", ("num", 8), "yes", (Bool(false), Bool(true)));
    let zero = (Null, TestValue::number(0));
    p.update("NULL against 0", ("num", NULL_ROW), "big", zero);
    let null = (TestValue::number(big(9)), Null);
    p.update("a number against NULL", ("num", 9), "big", null);
    // MariaDB and SQLite do not store negative zero.
    if matches!(p.to, Kind::Postgres | Kind::Mysql9) {
        let zeros = (Double(0.0), Double(-0.0));
        p.update("0.0 against -0.0", ("num", EMPTY_ROW), "dbl", zeros);
    }
}

fn mutate_texts(p: &mut MutationBuilder) {
    let texts = |id: u32, target: &str| (dataset::text_value(id), TestValue::text(target));
    for (name, id, column, target) in [
        ("a space at the end", 3, "loose", "the text 3 "),
        ("a space at the end, exactly", 4, "exact_", "the text 4 "),
        ("upper case", 5, "loose", "The text 5"),
        ("upper case, exactly", 6, "exact_", "The text 6"),
        ("é for e", 7, "loose", "thé text 7"),
        ("é for e, exactly", 8, "exact_", "thé text 8"),
        ("a tab for a space", 9, "exact_", "the text\t9"),
        ("a space that is none", 10, "loose", "the text\u{a0}10"),
        ("an accent of its own", 11, "exact_", "the\u{301} text 11"),
        (
            "something that can't be seen",
            12,
            "loose",
            "the text 12\u{200b}",
        ),
    ] {
        p.update(name, ("txt", id), column, texts(id, target));
    }
    // The report may show an invisible character literally or as bytes.
    let empty = (TestValue::Null, TestValue::text(""));
    p.update("NULL against nothing", ("txt", NULL_ROW), "loose", empty);
    let null = (TestValue::text(""), TestValue::Null);
    p.update("nothing against NULL", ("txt", EMPTY_ROW), "exact_", null);
    let words = |id: u32| dataset::text_value(id);
    let set = |id: u32, column: &str, value: &TestValue| {
        let literal = value.literal(p.to);
        format!("UPDATE txt SET {column} = {literal} WHERE id = {id}")
    };
    let row = |id: u32, column, source, target| {
        let found = ExpectedDifference::new("different", "txt", &[TestValue::number(id)]);
        found.columns(&[(column, source, target)])
    };
    let swap = [set(20, "loose", &words(21)), set(21, "loose", &words(20))];
    let found = [
        row(20, "loose", words(20), words(21)),
        row(21, "loose", words(21), words(20)),
    ];
    let code = |id: u32| TestValue::text(format!("code-{id:04}"));
    let swap_unique = [
        set(22, "code", &TestValue::text("on its way")),
        set(23, "code", &code(22)),
        set(22, "code", &code(23)),
    ];
    let found_unique = [
        row(22, "code", code(22), code(23)),
        row(23, "code", code(23), code(22)),
    ];
    p.custom("two rows with their values swapped", &swap, &found);
    p.custom("two unique values swapped", &swap_unique, &found_unique);
}

fn mutate_bytes(p: &mut MutationBuilder) {
    use TestValue::{Bytes, Long};
    let mut flipped = dataset::blob(3);
    flipped[1] ^= 1;
    let flip = (Bytes(dataset::blob(3)), Bytes(flipped));
    p.update("a flipped bit", ("bin", 3), "b", flip);
    let mut shorter = dataset::blob(4);
    shorter.pop();
    let cut = (Bytes(dataset::blob(4)), Bytes(shorter));
    p.update("a zero byte cut off", ("bin", 4), "b", cut);
    let mut far = dataset::long_blob(5);
    far[4_999] ^= 0x80;
    let flip = (Long(dataset::long_blob(5)), Long(far));
    p.update(
        "a flipped bit beyond what is shown",
        ("bin", 5),
        "long_",
        flip,
    );
    let null = (Bytes(Vec::new()), TestValue::Null);
    p.update("no bytes against NULL", ("bin", EMPTY_ROW), "b", null);
}

fn mutate_times(p: &mut MutationBuilder) {
    let timestamp = dataset::timestamp_text;
    let shifted = |id: u32, hours: u32| {
        let (date, time) = (format!("2024-03-{:02}", 1 + id % 28), 2 + id % 20 + hours);
        format!("{date} {time:02}:30:15.250001")
    };
    let hour = (
        TestValue::Moment(timestamp(3)),
        TestValue::Moment(shifted(3, 1)),
    );
    p.update("a time by a time zone", ("day", 3), "m", hour);
    let zone = (
        TestValue::Instant(timestamp(4)),
        TestValue::Instant(shifted(4, 2)),
    );
    p.update("an instant by a time zone", ("day", 4), "i", zone);
    let later = timestamp(5).replace(".250001", ".250002");
    let micro = (TestValue::Moment(timestamp(5)), TestValue::Moment(later));
    p.update("a microsecond", ("day", 5), "m", micro);
    let next = ("2023-12-07".to_owned(), "2023-12-08".to_owned());
    let days = (TestValue::Moment(next.0), TestValue::Moment(next.1));
    p.update("a day", ("day", 6), "d", days);
}

fn mutate_documents(p: &mut MutationBuilder, from: Kind) {
    use TestValue::Json;
    let other = |id: u32, from: &str, to: &str| {
        let source = dataset::document(id);
        let target = source.replace(from, to);
        assert_ne!(source, target);
        (Json(source), Json(target))
    };
    let number = other(3, "\"number\": 3", "\"number\": 4");
    p.update("a number in a document", ("doc", 3), "j", number);
    p.update(
        "the order of a list",
        ("doc", 4),
        "j",
        other(4, "[1, 2,", "[2, 1,"),
    );
    p.update(
        "case in a document",
        ("doc", 5),
        "j",
        other(5, "\"x 5", "\"X 5"),
    );
    let id = dataset::uuid(6);
    let uuids = (
        TestValue::text(id.clone()),
        TestValue::text(id.replace("0190b2c3", "0190b2c4")),
    );
    p.update("a digit of a uuid", ("doc", 6), "u", uuids);
    // SQLite treats JSON as plain text.
    if from != Kind::Sqlite {
        let text = r#"{ "text":"x 7",  "list" : [1,2,7], "number":7}"#;
        let literal = Json(text.to_owned()).literal(p.to);
        let statement = format!("UPDATE doc SET j = {literal} WHERE id = 7");
        p.custom(
            "keys in another order and other white space",
            &[statement],
            &[],
        );
    }
}

fn mutate_composite_keys(p: &mut MutationBuilder) {
    let at = |id: u32| format!("n = {id}");
    let found = |class, id: u32| ExpectedDifference::new(class, "pair", &dataset::pair_key(id));
    let drop = format!("DELETE FROM pair WHERE {}", at(3));
    p.custom(
        "a row of a composite key dropped",
        &[drop],
        &[found("missing", 3)],
    );
    let twin = vec![
        TestValue::text("key 4"),
        TestValue::number(1_000),
        dataset::text_value(4),
    ];
    let insert = format!(
        "INSERT INTO pair VALUES {}",
        dataset::sql_tuple(p.to, &twin)
    );
    let extra = ExpectedDifference::new("extra", "pair", &twin[..2]);
    p.custom("a row again under another key", &[insert], &[extra]);
    let value = TestValue::text("another");
    let update = format!("UPDATE pair SET v = 'another' WHERE {}", at(5));
    let column = [("v", dataset::text_value(5), value)];
    let different = found("different", 5).columns(&column);
    p.custom("a value under a composite key", &[update], &[different]);
    for (name, id, key) in [
        ("a key in other case", 6, "KEY 6"),
        ("a key with a space at its end", 7, "key 7 "),
        ("a key with é for e", 8, "kéy 8"),
    ] {
        let moved = [TestValue::text(key), TestValue::number(id)];
        let (literal, condition) = (moved[0].literal(p.to), at(id));
        let update = format!("UPDATE pair SET a = {literal} WHERE {condition}");
        let extra = ExpectedDifference::new("extra", "pair", &moved);
        p.custom(name, &[update], &[found("missing", id), extra]);
    }
}

fn mutate_keyless_rows(p: &mut MutationBuilder) {
    let to = p.to;
    let insert = |row: &[TestValue], copies: usize| {
        let tuple = dataset::sql_tuple(to, row);
        format!("INSERT INTO bag VALUES {}", vec![tuple; copies].join(", "))
    };
    let bag = |class, row: &[TestValue], copies: u64| ExpectedDifference {
        copies,
        ..ExpectedDifference::new(class, "bag", row)
    };
    let more = dataset::bag_row(3);
    let twice = [insert(&more, 2)];
    p.custom("a row twice more", &twice, &[bag("extra", &more, 2)]);
    let fewer = dataset::bag_row(4);
    let delete = "DELETE FROM bag WHERE x = 4".to_owned();
    let again = insert(&fewer, COPIES as usize - 1);
    let missing = [bag("missing", &fewer, 1)];
    p.custom("a copy fewer", &[delete, again], &missing);
    let delete = "DELETE FROM bag WHERE x = 5".to_owned();
    let all_missing = [bag("missing", &dataset::bag_row(5), COPIES.into())];
    p.custom("all copies of a row", &[delete], &all_missing);
    let changed = vec![
        TestValue::number(6),
        TestValue::text("changed"),
        TestValue::Double(dataset::double(6)),
    ];
    let update = "UPDATE bag SET y = 'changed' WHERE x = 6".to_owned();
    let both = [
        bag("missing", &dataset::bag_row(6), COPIES.into()),
        bag("extra", &changed, COPIES.into()),
    ];
    p.custom("a value of every copy", &[update], &both);
    let mut empty = dataset::bag_row(NULL_ROW);
    empty[1] = TestValue::text("");
    let update = "UPDATE bag SET y = '' WHERE x IS NULL".to_owned();
    let both = [
        bag("missing", &dataset::bag_row(NULL_ROW), COPIES.into()),
        bag("extra", &empty, COPIES.into()),
    ];
    p.custom("NULL against nothing in every copy", &[update], &both);
}

/// Adds mutations by key position: at both ends of the key order, beyond them, and between two
/// rows.
fn mutate_by_position(p: &mut MutationBuilder) {
    p.delete("the first row", "many", 3);
    p.delete("the last row", "many", MANY * 3);
    p.delete("a row in the middle", "many", 3_000);
    p.insert("a row before the first", "many", &extra_row(-5));
    p.insert(
        "a row beyond the last",
        "many",
        &extra_row(i64::from(MANY) * 3 + 1),
    );
    p.insert("a row between two", "many", &extra_row(4_501));
    let again = vec![
        TestValue::number(4_600),
        dataset::many_row(4_500)[1].clone(),
    ];
    p.insert("a row under another key", "many", &again);
    p.insert(
        "a row where none is",
        "void",
        &[TestValue::number(1), TestValue::text("x")],
    );
    p.delete("the only row", "lone", 7);
}

fn extra_row(id: i64) -> Vec<TestValue> {
    vec![TestValue::number(id), TestValue::text("planted")]
}
