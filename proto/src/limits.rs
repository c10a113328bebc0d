//! Encodes and decodes the throttling data that directives and reports carry as JSON.

use common::throttle::{Obeyed, Orders};

use crate::convert::{ConvertError, from_json, to_json};
use crate::v1;

impl v1::Directives {
    pub fn with_orders(mut self, orders: &Orders) -> v1::Directives {
        if *orders != Orders::default() {
            self.throttle = to_json(orders);
        }
        self
    }

    /// Decodes the throttle directives. Returns no limits if the field is empty, as it is from
    /// older leaders.
    pub fn orders(&self) -> Result<Orders, ConvertError> {
        if self.throttle.is_empty() {
            Ok(Orders::default())
        } else {
            from_json("throttle", &self.throttle)
        }
    }
}

impl v1::Report {
    pub fn with_obeyed(mut self, obeyed: &Obeyed) -> v1::Report {
        self.throttle = to_json(obeyed);
        self
    }

    /// Decodes the throttle report. Returns `None` for older workers, which send none.
    pub fn obeyed(&self) -> Result<Option<Obeyed>, ConvertError> {
        if self.throttle.is_empty() {
            Ok(None)
        } else {
            from_json("throttle", &self.throttle).map(Some)
        }
    }
}
