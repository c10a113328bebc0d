//! An outside program that uses every item that the last release exported. It compiles only while
//! those items keep their paths and shapes, so building it is the test.
//!
//! A compile error here means that a change breaks outside programs. Restore the released shape, and
//! see "Compatibility" in CONTRIBUTING.md. `scripts/rust_api/record.py` generates `released.rs.in`.
//! Nothing calls that code, so the compiler only type-checks it.

#![allow(
    deprecated,
    irrefutable_let_patterns,
    nonstandard_style,
    unused,
    clippy::all
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::marker::PhantomData;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

/// Provides a function body in which `Self` is the checked type. `N` distinguishes several bodies.
trait CheckedType<const N: usize> {
    fn check();
}

/// Implements each exported trait. Being generic, it satisfies no supertrait by accident.
struct Outside<T, const OVERRIDES_DEFAULTS: bool>(T);

trait AutoTraits: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}
impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> AutoTraits for T {}

trait Serde: serde::Serialize + serde::de::DeserializeOwned {}
impl<T: serde::Serialize + serde::de::DeserializeOwned> Serde for T {}

/// Stands for `T`, without the coercions that a value of that type allows.
type Exactly<T> = PhantomData<*mut T>;

/// Takes a raw pointer, because a reference could coerce through `Deref`.
const fn type_of<T>(_: *const T) -> Exactly<T> {
    PhantomData
}

fn any<T>() -> T {
    unreachable!("the checks never run")
}

fn send<F: Future + Send>(future: F) -> F {
    future
}

/// Requires a struct or variant to have these public fields.
macro_rules! fields {
    ($path:path { $($field:tt: $type:ty),* }) => {
        |it: &Self| {$(
            if let $path { $field: value, .. } = it {
                let _: Exactly<$type> = type_of(value);
            }
        )*}
    };
}

/// Requires a struct or variant to have these public fields and no others.
macro_rules! literal {
    ($($path:ident)::+ { $($field:ident: $type:ty),* }) => {
        |$($field: $type),*| $($path)::+ { $($field),* };
        fields!($($path)::+ { $($field: $type),* })
    };
}

include!("released.rs.in");
