//! The settings `time_zone` and `case_insensitive`, which are shorthands for casts of a class of types.

use super::JobSpec;
use crate::row::conversion::Zone;
use crate::spec::cast::{ALL_TYPES, CASE_INSENSITIVE, CastClause};
use crate::spec::transform_rules::TypeCast;

/// The value of `case_insensitive` with which all text columns compare exactly on another engine.
pub(crate) const CASE_SENSITIVE: &str = "off";

impl JobSpec {
    /// Returns the time zone of values without one, unless their column or type has its own.
    pub fn time_zone(&self) -> Option<Zone> {
        self.casts.iter().find_map(TypeCast::job_time_zone)
    }

    pub fn set_time_zone(&mut self, zone: Zone) {
        self.casts.retain(|cast| cast.job_time_zone().is_none());
        self.casts.push(TypeCast {
            from: ALL_TYPES.to_owned(),
            to: CastClause::TimeZone(zone).to_string(),
        });
    }

    /// Returns whether new columns on another engine ignore case if their source columns do.
    pub fn keeps_case_insensitivity(&self) -> bool {
        let stated = self.case_insensitive_type();
        stated.map_or(!self.has_earlier_defaults, |name| name != CASE_SENSITIVE)
    }

    /// Returns the value of the setting `case_insensitive`: a type, or [`CASE_SENSITIVE`].
    pub fn case_insensitive_type(&self) -> Option<&str> {
        let cast = self
            .casts
            .iter()
            .find(|cast| cast.is_case_insensitive_class());
        cast?.type_name()
    }

    pub fn set_case_insensitive_type(&mut self, type_name: &str) {
        self.casts.retain(|cast| !cast.is_case_insensitive_class());
        self.casts.push(TypeCast {
            from: CASE_INSENSITIVE.to_owned(),
            to: type_name.to_owned(),
        });
    }

    /// Returns the casts that stand for no setting.
    pub fn listed_casts(&self) -> impl Iterator<Item = &TypeCast> {
        self.casts
            .iter()
            .filter(|cast| !cast.is_case_insensitive_class() && cast.job_time_zone().is_none())
    }

    /// Returns whether a listed cast sets a type. The others change nothing within one engine.
    pub fn has_type_casts(&self) -> bool {
        self.listed_casts().any(|cast| cast.type_name().is_some())
    }
}
