//! Checks stored and transmitted serde types against the golden files in `tests/compat/golden/`.
//!
//! A golden file holds two lists of JSON samples of one root type:
//!
//! - `round_trip` samples must deserialize and serialize back unchanged. Integers hold the limit
//!   of their type (the minimum if signed), so a change of width or sign fails too.
//! - `read_only` samples omit optional fields, as older releases do, and must deserialize.
//!
//! Together, the files of one test must set every field, omit every `Option` field and contain
//! every variant of the types that the root types' crate defines. When you add a field or a
//! variant, extend the `round_trip` samples. Any other edit means that compatibility is broken.
//!
//! Serde does not list the fields of internally tagged enums or of structs with a flattened field.
//! Match those types exhaustively in the test, so that a new field is a compile error.

use std::any::type_name;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Error, Value, json};

/// A group of golden files that together cover their types. Names omit the `.json` extension.
#[derive(Default)]
#[must_use = "call `verify` to report the failures"]
pub struct GoldenFiles {
    coverage: RefCell<Coverage>,
    root_crates: BTreeSet<&'static str>,
    failures: Vec<String>,
}

impl GoldenFiles {
    /// Checks a type that is encoded as JSON.
    pub fn json<T: Serialize + DeserializeOwned>(self, name: &str) -> Self {
        self.check::<T>(name, |sample| to_json(&from_json::<T>(sample)?))
    }

    /// Checks a type that is also encoded as MessagePack with named fields, as in the Raft log.
    pub fn message_pack<T: Serialize + DeserializeOwned>(self, name: &str) -> Self {
        self.check::<T>(name, |sample| {
            let bytes = rmp_serde::to_vec_named(&from_json::<T>(sample)?)?;
            to_json(&rmp_serde::from_slice::<T>(&bytes)?)
        })
    }

    /// Checks an internally tagged enum whose variant name is stored in the field `tag`.
    pub fn tagged<T: Serialize + DeserializeOwned>(mut self, name: &str, tag: &str) -> Self {
        // Serde lists these variants only in an error: "unknown variant `?`, expected `a` or `b`".
        let error = from_json::<T>(&json!({ tag: "?" })).err();
        let error = error.map(|error| error.to_string()).unwrap_or_default();
        let variants: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
        assert!(!variants.is_empty(), "{name}: no variant list in {error:?}");
        let samples = Samples::load(name).round_trip;
        for variant in variants {
            let case = format!("{}: variant `{variant}`", type_name::<T>());
            let found = samples.iter().any(|sample| sample[tag] == variant);
            self.coverage.get_mut().require(case, found);
        }
        self.message_pack::<T>(name)
    }

    /// Panics with a list of all samples that failed and all cases that have no sample.
    #[track_caller]
    pub fn verify(mut self) {
        let coverage = self.coverage.into_inner();
        for case in coverage.required.difference(&coverage.found) {
            if self.root_crates.contains(crate_name(case)) {
                self.failures.push(format!("no sample for {case}"));
            }
        }
        assert!(
            self.failures.is_empty(),
            "serialized formats differ from tests/compat/golden:\n{}",
            self.failures.join("\n")
        );
    }

    fn check<T: DeserializeOwned>(mut self, name: &str, round_trip: RoundTrip) -> Self {
        self.root_crates.insert(crate_name(type_name::<T>()));
        self.check_samples(name, round_trip, |tracer| T::deserialize(tracer).map(drop));
        self
    }

    fn check_samples(&mut self, name: &str, round_trip: RoundTrip, trace: Trace) {
        let samples = Samples::load(name);
        assert!(!samples.round_trip.is_empty(), "{name}.json has no samples");
        let lists = [
            ("round_trip", samples.round_trip, true),
            ("read_only", samples.read_only, false),
        ];
        for (list, samples, exact) in lists {
            for (index, sample) in samples.iter().enumerate() {
                let traced = trace(Tracer::new(sample.clone(), &self.coverage));
                let mut failures = Vec::new();
                match (round_trip(sample), traced) {
                    (Err(error), _) => failures.push(format!(": {error}")),
                    (_, Err(error)) => failures.push(format!(": {error}")),
                    (Ok(written), _) if exact => {
                        failures.extend(differences(sample, &written));
                        failures.extend(widened_integers(sample, round_trip));
                    }
                    _ => {}
                }
                let locate = |failure| format!("{name}.json /{list}/{index}{failure}");
                self.failures.extend(failures.into_iter().map(locate));
            }
        }
    }
}

type CodecResult<T> = Result<T, Box<dyn std::error::Error>>;
type RoundTrip = fn(&Value) -> CodecResult<Value>;
type Trace = fn(Tracer<'_>) -> Result<(), Error>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Samples {
    round_trip: Vec<Value>,
    #[serde(default)]
    read_only: Vec<Value>,
}

impl Samples {
    fn load(name: &str) -> Samples {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../compat/golden");
        let path = directory.join(format!("{name}.json"));
        let bytes = std::fs::read(&path).map_err(Error::io);
        let samples = bytes.and_then(|bytes| serde_json::from_slice(&bytes));
        samples.unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
    }
}

// Both conversions go through bytes, as production code does, and so reuse its generic instances.
fn from_json<T: DeserializeOwned>(sample: &Value) -> CodecResult<T> {
    Ok(serde_json::from_slice(&serde_json::to_vec(sample)?)?)
}

fn to_json<T: Serialize>(value: &T) -> CodecResult<Value> {
    Ok(serde_json::from_slice(&serde_json::to_vec(value)?)?)
}

fn crate_name(path: &str) -> &str {
    path.split_once("::").map_or(path, |(name, _)| name)
}

/// Returns the JSON pointer of every scalar and empty collection in `value`.
fn leaf_pointers(value: &Value, prefix: String) -> Vec<String> {
    match value {
        Value::Array(items) if !items.is_empty() => items
            .iter()
            .enumerate()
            .flat_map(|(index, item)| leaf_pointers(item, format!("{prefix}/{index}")))
            .collect(),
        Value::Object(fields) if !fields.is_empty() => fields
            .iter()
            .map(|(key, item)| (key.replace('~', "~0").replace('/', "~1"), item))
            .flat_map(|(key, item)| leaf_pointers(item, format!("{prefix}/{key}")))
            .collect(),
        _ => vec![prefix],
    }
}

fn differences(sample: &Value, written: &Value) -> Vec<String> {
    let mut pointers = BTreeSet::from_iter(leaf_pointers(sample, String::new()));
    pointers.extend(leaf_pointers(written, String::new()));
    let show = |value: Option<&Value>| value.map_or("nothing".to_owned(), Value::to_string);
    let compare = |pointer: String| {
        let expected = show(sample.pointer(&pointer));
        let actual = show(written.pointer(&pointer));
        (expected != actual).then(|| format!("{pointer}: expected {expected}, serialized {actual}"))
    };
    pointers.into_iter().filter_map(compare).collect()
}

/// Finds integers that accept a value beyond the sample's limit, which older releases would reject.
fn widened_integers(sample: &Value, round_trip: RoundTrip) -> Vec<String> {
    let probe = |pointer: String| {
        let limit = sample.pointer(&pointer)?.as_i64()?;
        let beyond = match limit {
            0xff | 0xffff | 0xffff_ffff => limit + 1,
            -0x80 | -0x8000 | -0x8000_0000 => limit - 1,
            _ => return None,
        };
        let mut changed = sample.clone();
        *changed.pointer_mut(&pointer)? = beyond.into();
        round_trip(&changed).ok()?;
        Some(format!(
            "{pointer}: the limit was {limit}, but {beyond} is accepted"
        ))
    };
    let pointers = leaf_pointers(sample, String::new());
    pointers.into_iter().filter_map(probe).collect()
}

/// The cases that need a sample and those that have one. Each case starts with a Rust type path.
#[derive(Default)]
struct Coverage {
    required: BTreeSet<String>,
    found: BTreeSet<String>,
}

impl Coverage {
    fn require(&mut self, case: String, found: bool) {
        if found {
            self.found.insert(case.clone());
        }
        self.required.insert(case);
    }
}

/// A deserializer that compares a sample with the field and variant lists that serde passes to it.
struct Tracer<'a> {
    value: Value,
    /// The struct field that holds the value, if any.
    field: Option<String>,
    coverage: &'a RefCell<Coverage>,
}

type Names = &'static [&'static str];
type Entries<'a> = MapDeserializer<'static, std::vec::IntoIter<(Tracer<'a>, Tracer<'a>)>, Error>;

impl<'a> Tracer<'a> {
    fn new(value: Value, coverage: &'a RefCell<Coverage>) -> Self {
        Tracer {
            value,
            field: None,
            coverage,
        }
    }

    fn elements(self) -> Result<SeqDeserializer<std::vec::IntoIter<Self>, Error>, Error> {
        let Value::Array(items) = self.value else {
            return Err(de::Error::custom("expected an array"));
        };
        let items = items
            .into_iter()
            .map(|item| Tracer::new(item, self.coverage));
        Ok(SeqDeserializer::new(Vec::from_iter(items).into_iter()))
    }

    /// Returns the entries of a map, or the fields of the struct `owner`.
    fn entries(self, owner: Option<&str>) -> Result<Entries<'a>, Error> {
        let Value::Object(object) = self.value else {
            return Err(de::Error::custom("expected an object"));
        };
        let mut entries = Vec::new();
        for (key, value) in object {
            let mut value = Tracer::new(value, self.coverage);
            value.field = owner.map(|owner| format!("{owner}: field `{key}`"));
            // JSON stores integer keys as strings.
            let key = key.parse().map_or(Value::String(key), Value::Number);
            entries.push((Tracer::new(key, self.coverage), value));
        }
        Ok(MapDeserializer::new(entries.into_iter()))
    }

    fn fields(self, owner: &str, names: Names) -> Result<Entries<'a>, Error> {
        for name in names {
            let mut coverage = self.coverage.borrow_mut();
            let (case, value) = (format!("{owner}: field `{name}`"), &self.value[name]);
            if value.is_null() {
                coverage.found.insert(format!("{case} omitted"));
            }
            coverage.require(case, ![Value::Null, json!([]), json!({})].contains(value));
        }
        self.entries(Some(owner))
    }

    fn variant(self, owner: &str, names: Names) -> Result<TracedVariant<'a>, Error> {
        let entry = match self.value {
            Value::String(name) => Some((name, Value::Null)),
            Value::Object(object) => object.into_iter().next(),
            _ => None,
        };
        let Some((name, value)) = entry else {
            return Err(de::Error::custom("expected an enum variant"));
        };
        for variant in names {
            let case = format!("{owner}: variant `{variant}`");
            self.coverage.borrow_mut().require(case, *variant == name);
        }
        let content = Tracer::new(value, self.coverage);
        Ok(TracedVariant { name, content })
    }
}

impl IntoDeserializer<'static, Error> for Tracer<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl Deserializer<'static> for Tracer<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Array(_) => visitor.visit_seq(self.elements()?),
            Value::Object(_) => visitor.visit_map(self.entries(None)?),
            Value::String(text) => visitor.visit_string(text),
            Value::Number(number) => number.deserialize_any(visitor),
            Value::Bool(flag) => visitor.visit_bool(flag),
            Value::Null => visitor.visit_unit(),
        }
    }

    fn deserialize_identifier<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.value.as_str().unwrap_or_default())
    }

    fn deserialize_option<V: Visitor<'static>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(field) = &self.field {
            self.coverage
                .borrow_mut()
                .require(format!("{field} omitted"), false);
        }
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'static>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'static>>(
        self,
        _: &'static str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(self.fields(type_name::<V::Value>(), fields)?)
    }

    fn deserialize_enum<V: Visitor<'static>>(
        self,
        _: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.variant(type_name::<V::Value>(), variants)?)
    }

    serde::forward_to_deserialize_any! {
        <V: Visitor<'static>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf
        unit unit_struct seq tuple tuple_struct map ignored_any
    }
}

struct TracedVariant<'a> {
    name: String,
    content: Tracer<'a>,
}

impl de::EnumAccess<'static> for TracedVariant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let name = Tracer::new(Value::String(self.name.clone()), self.content.coverage);
        Ok((seed.deserialize(name)?, self))
    }
}

impl de::VariantAccess<'static> for TracedVariant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'static>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.content)
    }

    fn tuple_variant<V: Visitor<'static>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.content.elements()?)
    }

    fn struct_variant<V: Visitor<'static>>(
        self,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let owner = format!("{}::{}", type_name::<V::Value>(), self.name);
        visitor.visit_map(self.content.fields(&owner, fields)?)
    }
}
