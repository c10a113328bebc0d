//! Objects that are ported to another engine or flavor, and the state of each. Unlike a copy within
//! one product, porting may fail for any object without failing the job.

use serde::{Deserialize, Serialize};

use super::SchemaObject;

/// A source object of a job between two engines or flavors.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortedObject {
    pub source: SchemaObject,
    pub state: PortState,
    /// What the user must know about the state, such as its reason; empty if there is nothing.
    pub detail: String,
}

/// How far an object has come on its way to the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PortState {
    /// The job will try to create the object.
    Planned,
    /// The target has accepted an object other than a translated view.
    Created,
    /// The translated view returned the same rows as the source's.
    Verified,
    /// The translated view exists, but no comparison was conclusive.
    Unverified,
    /// The view exists on the target and returns other rows than the source's.
    Different,
    /// The target already had an object of this name, which Sterna did not create.
    Kept,
    /// The job has left the object behind.
    Omitted,
}

impl PortState {
    /// Returns whether the user must port or check the object manually.
    pub fn needs_attention(self) -> bool {
        matches!(
            self,
            PortState::Omitted | PortState::Unverified | PortState::Different
        )
    }
}

/// The state of a [`PortedObject`], without its definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectStatus {
    pub kind: String,
    pub name: String,
    pub state: PortState,
    pub detail: String,
}

impl ObjectStatus {
    pub fn new(source: &SchemaObject, state: PortState, detail: String) -> ObjectStatus {
        ObjectStatus {
            kind: source.kind.clone(),
            name: source.name.clone(),
            state,
            detail,
        }
    }
}

impl PortedObject {
    pub fn planned(source: SchemaObject) -> PortedObject {
        PortedObject {
            source,
            state: PortState::Planned,
            detail: String::new(),
        }
    }

    /// Returns the note for reports, if the state needs one.
    pub fn note(&self) -> Option<String> {
        (!self.detail.is_empty()).then(|| format!("{}: {}", self.source.title(), self.detail))
    }
}
