//! The CEL functions `hashPartition(key, modulus)` and `uuidHashPartition(key, modulus)`.

use cel::common::functions::Function;
use cel::common::types::{CelInt, CelString, CelUInt, DYN_TYPE};
use cel::common::value::CowVal;
use cel::{Env, ExecutionError};

use crate::row::partition_hash::{HashedType, hash_bytes, hash_integer};

const FUNCTIONS: [(&str, Function); 2] = [
    (HashedType::Text.function(), hash_partition),
    (HashedType::Uuid.function(), uuid_hash_partition),
];

type Remainder<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

pub(super) fn register(env: &mut Env) {
    for (name, function) in FUNCTIONS {
        env.add_overload(name, name, vec![DYN_TYPE, DYN_TYPE], function)
            .expect("each name is declared once");
    }
}

fn hash_partition<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Remainder<'b, 'v> {
    let key = &args[0];
    let hash = if let Some(text) = key.downcast_ref::<CelString>() {
        Some(hash_bytes(text.inner().as_bytes()))
    } else if let Some(signed) = key.downcast_ref::<CelInt>() {
        Some(hash_integer(i128::from(*signed.inner())))
    } else {
        key.downcast_ref::<CelUInt>()
            .map(|unsigned| hash_integer(i128::from(*unsigned.inner())))
    };
    remainder(HashedType::Text, hash, &args[1])
}

fn uuid_hash_partition<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Remainder<'b, 'v> {
    let digits = args[0]
        .downcast_ref::<CelString>()
        .map(|text| text.inner().replace('-', ""));
    let uuid = digits
        .filter(|digits| digits.len() == 32)
        .and_then(|digits| u128::from_str_radix(&digits, 16).ok());
    remainder(
        HashedType::Uuid,
        uuid.map(|uuid| hash_bytes(&uuid.to_be_bytes())),
        &args[1],
    )
}

fn remainder<'b, 'v>(
    hashed: HashedType,
    hash: Option<u64>,
    modulus: &CowVal<'_, '_>,
) -> Remainder<'b, 'v> {
    match (
        hash,
        modulus
            .downcast_ref::<CelInt>()
            .map(|modulus| *modulus.inner()),
    ) {
        (Some(hash), Some(modulus @ 1..)) => {
            Ok(CowVal::owned(CelInt::from((hash % modulus as u64) as i64)))
        }
        _ => Err(ExecutionError::function_error(
            hashed.function(),
            "invalid argument",
        )),
    }
}
