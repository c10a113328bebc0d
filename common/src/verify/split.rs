//! Divides a table into parts that select the same rows on source and target: key ranges if both
//! sides provably sort the key alike, and otherwise hash slices.
//!
//! Rows with equal keys must fall into the same part on both sides. Otherwise a row would be missing
//! in one part and extra in another, and a repair could delete it.
//!
//! A hash slice is a range of `H(columns) mod 251`, and is stored like a key range whose column
//! names start with their hash function. Each slice scans the table, so their number is bounded.

use std::collections::{BTreeMap, BTreeSet};

use super::planner::{has_same_order_by_definition, unchanged_column_index};
use crate::engine::split_syntax::{ColumnHash, SplitSyntax};
use crate::plan::data_loss::Loss;
use crate::plan::{Plan, TablePlan};
use crate::schema::{
    CanonicalType, CellForm, Column, KeyBound, KeyRange, KeySample, RangeKey, RangeKind,
};
use crate::spec::job::{JobPurpose, JobSpec};
use crate::throttle::MonitoredSide;

/// A prime, so that integers with a common step are spread evenly.
const MODULUS: u32 = 251;
/// The weight of each hashed column.
const WEIGHTS: [u32; 3] = [97, 155, 181];
/// Number of leading characters or bytes of a value that are hashed.
const HASHED_PREFIX: u32 = 255;
const HASH_NAMES: [(ColumnHash, &str); 5] = [
    (ColumnHash::Integer, "#integer_hash:"),
    (ColumnHash::Native, "#native_hash:"),
    (ColumnHash::Uuid, "#uuid_hash:"),
    (ColumnHash::Bytes, "#bytes_hash:"),
    (ColumnHash::Text, "#text_hash:"),
];

/// How a server sorts, hashes and stores a table, as far as its definition does not show that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyProperties {
    /// The sort order of text columns, by name.
    pub text_orders: BTreeMap<String, TextOrder>,
    /// Columns whose order is not known to follow the physical order of the rows.
    pub scattered: BTreeSet<String>,
    /// Equal on two servers of one engine if [`ColumnHash::Native`] has the same results on both.
    pub native_hash_id: String,
    /// Whether the server does not know the encoding of its text.
    pub has_unknown_encoding: bool,
    /// Whether the server cannot compute the hashes of text, bytes and UUIDs that all engines share.
    pub lacks_sha256: bool,
    /// Whether the server prints floating-point numbers with more digits than necessary.
    pub prints_long_floats: bool,
}

/// The sort order of a text column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TextOrder {
    /// The order of the UTF-8 bytes.
    Bytewise,
    /// A description of the collation, including its library's version.
    Collation(String),
}

/// Chooses the parts of one table.
pub struct ComparisonSplitter<'a> {
    pub plan: &'a Plan,
    pub spec: &'a JobSpec,
    pub table: &'a TablePlan,
    pub source: KeyProperties,
    pub target: KeyProperties,
}

/// A source column that no rule modifies, and the target column that receives it.
struct ColumnPair<'a> {
    /// The position among the copied columns.
    index: usize,
    source: &'a Column,
    target: &'a Column,
}

impl<'a> ColumnPair<'a> {
    fn find(table: &'a TablePlan, source_name: &str) -> Option<ColumnPair<'a>> {
        let index = unchanged_column_index(table, source_name)?;
        Some(ColumnPair {
            index,
            source: table.source.column(source_name)?,
            target: table.written().nth(index)?,
        })
    }

    /// Returns the hash that every engine can compute for the two types.
    fn portable_hash(&self) -> Option<ColumnHash> {
        use CanonicalType as T;
        match (&self.source.canonical, &self.target.canonical) {
            (T::Int { .. }, T::Int { .. }) => Some(ColumnHash::Integer),
            (T::Uuid, T::Uuid | T::Text { .. }) => Some(ColumnHash::Uuid),
            (T::Bytes { .. }, T::Bytes { .. }) => Some(ColumnHash::Bytes),
            (T::Text { .. }, T::Text { .. }) => Some(ColumnHash::Text),
            _ => None,
        }
    }

    fn hash_sql(&self, spec: &JobSpec, side: MonitoredSide, hash: ColumnHash) -> Option<String> {
        // The target may hold truncated values.
        let prefix = match self.target.canonical {
            CanonicalType::Text {
                max_chars: Some(max),
            }
            | CanonicalType::Bytes { max_len: Some(max) } => max.min(HASHED_PREFIX),
            _ => HASHED_PREFIX,
        };
        let column = match side {
            MonitoredSide::Source => self.source,
            MonitoredSide::Target => self.target,
        };
        syntax(spec, side)?.hash_sql(column, hash, prefix)
    }
}

impl ComparisonSplitter<'_> {
    /// Returns whether a key range would read the source's pages in random order.
    pub fn is_key_scattered(&self) -> bool {
        let key = self.table.source.change_key();
        key.first()
            .is_some_and(|name| self.source.scattered.contains(name))
    }

    /// Returns whether sampling the source's key can yield ranges for both sides.
    pub fn has_common_key_order(&self) -> bool {
        self.usable_prefix(&self.table.source.change_key()) > 0
    }

    /// Reduces a sample of the source's key to the columns and bounds that apply to the target.
    /// Returns `None` if fewer than half of the bounds remain, as with one dominant tenant.
    pub fn key_ranges(&self, sample: KeySample) -> Option<KeySample> {
        if sample.key.kind != RangeKind::Values {
            return None;
        }
        let mut columns = sample.key.columns;
        let length = self.usable_prefix(&columns);
        columns.truncate(length);
        let applies = |(name, literal): (&String, &String)| {
            let pair = ColumnPair::find(self.table, name);
            self.plan.source.engine == self.plan.target.engine
                || pair.and_then(|pair| pair.portable_hash()) == Some(ColumnHash::Integer)
                || translate_bound(self.spec, self.table, name, literal).is_some()
        };
        let mut bounds: Vec<KeyBound> = { sample.bounds.iter() }
            .map(|bound| KeyBound(bound.0.into_iter().take(length).collect()))
            .filter(|bound| columns.iter().zip(&bound.0).all(applies))
            .collect();
        bounds.dedup();
        (length > 0 && bounds.len() * 2 > sample.bounds.len())
            .then(|| KeySample::new(columns, bounds.into_iter().collect()))
    }

    /// Returns up to `parts` hash slices, or `None` if no column has the same hash on both sides.
    pub fn hash_slices(&self, parts: u32) -> Option<KeySample> {
        let columns = self.table.source.copied_columns();
        let mut hashed: Vec<(ColumnHash, &str)> = columns
            .filter_map(|column| Some((self.common_hash(&column.name)?, column.name.as_str())))
            .collect();
        // The cheapest hashes come first.
        hashed.sort_by_key(|(hash, _)| *hash);
        let columns: Vec<String> = { hashed.iter().take(WEIGHTS.len()) }
            .map(|(hash, name)| format!("{}{name}", HASH_NAMES[*hash as usize].1))
            .collect();
        let slices = parts.min(self.plan.strategy.comparison_slices);
        let bound = |slice: u32| KeyBound(vec![(MODULUS * slice / slices).to_string()]);
        is_hash_split(self.table, &columns)
            .then(|| KeySample::new(columns, (1..slices).map(bound).collect()))
    }

    /// Returns the pair for a column that is equal in any two rows that the comparison matches.
    fn identifying_pair(&self, name: &str) -> Option<ColumnPair<'_>> {
        let (pair, key) = (ColumnPair::find(self.table, name)?, self.table.change_key());
        let compared = self.table.rows().copied_columns().nth(pair.index)?;
        let is_exact = compared.canonical == pair.source.canonical
            && self
                .table
                .held()
                .iter()
                .all(|(index, _)| *index != pair.index);
        (is_exact && (key.is_empty() || key.contains(&compared.name))).then_some(pair)
    }

    /// Returns whether the copy can have converted values of the column other than by `tolerated`.
    fn has_conversions(&self, pair: &ColumnPair<'_>, tolerated: &[Loss]) -> bool {
        let is_integer = pair.portable_hash() == Some(ColumnHash::Integer);
        let verdict = self.table.columns.get(pair.index);
        let mut losses = verdict.iter().flat_map(|verdict| verdict.changing_losses());
        // An integer that is out of range stops the job even if the loss is accepted.
        losses.any(|loss| !(tolerated.contains(&loss) || (is_integer && loss == Loss::NumberRange)))
    }

    fn common_hash(&self, name: &str) -> Option<ColumnHash> {
        use CanonicalType as T;
        let pair = self.identifying_pair(name)?;
        let (source, target) = (pair.source, pair.target);
        // Any type without a portable hash may contain floating-point numbers.
        let has_same_text = self.source.prints_long_floats == self.target.prints_long_floats
            || pair.portable_hash().is_some_and(|hash| {
                pair.hash_sql(self.spec, MonitoredSide::Source, hash)
                    .is_some()
            });
        let is_native = self.table.form == CellForm::Native && has_same_text
            && self.source.native_hash_id == self.target.native_hash_id
            && (&source.native_type, &source.charset) == (&target.native_type, &target.charset)
            // Equal values of these types have several notations.
            && !matches!(source.canonical, T::Float32 | T::Float64 | T::Json);
        let hash = match pair.portable_hash() {
            Some(ColumnHash::Integer) => ColumnHash::Integer,
            _ if is_native => ColumnHash::Native,
            _ if self.source.lacks_sha256 || self.target.lacks_sha256 => return None,
            Some(ColumnHash::Text)
                if self.source.has_unknown_encoding || self.target.has_unknown_encoding =>
            {
                return None;
            }
            hash => hash?,
        };
        // The hash expressions perform the same conversions as the copy.
        let tolerated: &[Loss] = match hash {
            ColumnHash::Native => &[],
            ColumnHash::Integer | ColumnHash::Uuid => &[Loss::StorageClass],
            ColumnHash::Bytes | ColumnHash::Text => &[
                Loss::StorageClass,
                Loss::TextLength,
                Loss::NulInText,
                Loss::InvalidText,
            ],
        };
        let is_supported = |side| pair.hash_sql(self.spec, side, hash).is_some();
        (MonitoredSide::ALL.into_iter().all(is_supported)
            && !self.has_conversions(&pair, tolerated))
        .then_some(hash)
    }

    /// Returns the number of leading columns that sort alike and also lead the target's key, without
    /// which every range would scan the table.
    fn usable_prefix(&self, columns: &[String]) -> usize {
        let pairs = columns.iter().map_while(|name| self.identifying_pair(name));
        pairs
            .zip(self.table.target.change_key())
            .take_while(|(pair, indexed)| pair.target.name == *indexed && self.sorts_alike(pair))
            .count()
    }

    fn sorts_alike(&self, pair: &ColumnPair<'_>) -> bool {
        let (Some(source), Some(target)) = (
            syntax(self.spec, MonitoredSide::Source),
            syntax(self.spec, MonitoredSide::Target),
        ) else {
            return false;
        };
        let source_order = self.source.text_orders.get(&pair.source.name);
        let target_order = self.target.text_orders.get(&pair.target.name);
        let is_source_bytewise =
            source_order == Some(&TextOrder::Bytewise) || source.sorts_bytewise(pair.source);
        let is_target_bytewise = match pair.portable_hash() {
            // Other programs may store a UUID in another notation, which compares as equal.
            Some(ColumnHash::Uuid) => {
                self.is_target_written_by_job()
                    && target.sorts_uuid_text(&self.table.target, pair.target)
            }
            Some(_) => {
                target_order == Some(&TextOrder::Bytewise) || target.sorts_bytewise(pair.target)
            }
            None => false,
        };
        let is_same_order = has_same_order_by_definition(self.plan, pair.source, pair.target)
            || (source_order.is_some() && source_order == target_order)
            || (is_source_bytewise && is_target_bytewise);
        is_same_order && !self.has_conversions(pair, &[])
    }

    fn is_target_written_by_job(&self) -> bool {
        match &self.spec.purpose {
            JobPurpose::Verify(options) => options.following.is_some() && !options.ignores_schema,
            _ => !self.spec.has_rows(),
        }
    }
}

fn syntax(spec: &JobSpec, side: MonitoredSide) -> Option<&'static dyn SplitSyntax> {
    let endpoint = match side {
        MonitoredSide::Source => &spec.source,
        MonitoredSide::Target => &spec.target,
    };
    endpoint.engine()?.dialect().split_syntax()
}

/// Translates a text, binary or UUID bound of a source column for a target of another engine.
pub fn translate_bound(
    spec: &JobSpec,
    table: &TablePlan,
    column: &str,
    literal: &str,
) -> Option<String> {
    let pair = ColumnPair::find(table, column)?;
    if spec.source.engine() == spec.target.engine() || pair.portable_hash()? == ColumnHash::Integer
    {
        return None;
    }
    let value = syntax(spec, MonitoredSide::Source)?.parse_bound(pair.source, literal)?;
    syntax(spec, MonitoredSide::Target)?.format_bound(pair.target, &value)
}

fn parse_hashed_column(name: &str) -> Option<(ColumnHash, &str)> {
    HASH_NAMES
        .iter()
        .find_map(|(hash, prefix)| Some((*hash, name.strip_prefix(prefix)?)))
}

/// Returns whether ranges over `columns` are hash slices.
pub fn is_hash_split(table: &TablePlan, columns: &[String]) -> bool {
    let is_hash =
        |name: &String| parse_hashed_column(name).is_some() && table.source.column(name).is_none();
    columns.first().is_some_and(is_hash)
}

/// Converts hash slices to ranges of [`RangeKind::Conditions`] for one side. Returns `None` for key
/// ranges, and for invalid slices, whose column names the server then rejects.
pub fn slice_conditions(
    spec: &JobSpec,
    table: &TablePlan,
    side: MonitoredSide,
    columns: &[String],
    slices: &[KeyRange],
) -> Option<Vec<KeyRange>> {
    if !is_hash_split(table, columns) {
        return None;
    }
    let mut sum = String::new();
    for (name, weight) in columns.iter().zip(WEIGHTS) {
        let (hash, name) = parse_hashed_column(name)?;
        let hash = ColumnPair::find(table, name)?.hash_sql(spec, side, hash)?;
        sum.push_str(&format!(
            "COALESCE(ABS({hash} % {MODULUS}), 0) * {weight} + "
        ));
    }
    let number = |bound: &Option<KeyBound>, default: u32| match bound {
        Some(bound) => bound.0.first()?.parse::<u32>().ok(),
        None => Some(default),
    };
    let condition = |slice: &KeyRange| {
        let (from, until) = (number(&slice.from, 0)?, number(&slice.until, MODULUS)?);
        // With one comparison instead of two, the server hashes each row once.
        let (shift, width) = (MODULUS.checked_sub(from)?, until.checked_sub(from)?);
        Some(KeyRange {
            from: Some(KeyBound(vec![format!(
                "({sum}{shift}) % {MODULUS} < {width}"
            )])),
            until: None,
        })
    };
    slices.iter().map(condition).collect()
}

/// Returns the SQL condition of a range from [`slice_conditions`], or `None` for a key range.
pub fn slice_condition(key: &RangeKey, range: &KeyRange) -> Option<String> {
    let bound = range
        .from
        .as_ref()
        .filter(|_| key.kind == RangeKind::Conditions)?;
    bound.0.first().cloned()
}
