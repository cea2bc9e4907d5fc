//! Quantities with units: `500m` of CPU, `64MiB` of memory, `5s`.
//!
//! `starling-units` parses sizes and durations. This module checks each field's range.

use std::fmt;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_units::{UnitError, parse_duration, parse_size, split_number};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

use crate::ApiError;

/// The value of `cpu`, `memory` or `expose` with which the cluster chooses.
pub const AUTO: &str = "auto";
/// Maximum CPU per task, in millicores: 10,000 cores.
pub const MAX_CPU_MILLIS: u32 = 10_000_000;
/// Minimum memory per task, in bytes. A smaller value usually means a missing unit.
pub const MIN_MEMORY: u64 = 1 << 20;
/// Maximum memory per task, in bytes: 1 PiB.
pub const MAX_MEMORY: u64 = 1 << 50;
/// Maximum disk per task, in bytes: 1 EiB.
pub const MAX_DISK: u64 = 1 << 60;
/// Maximum grace period, in milliseconds: one hour.
pub const MAX_GRACE_MS: u32 = 3_600_000;
/// Maximum duration, in milliseconds: 1,000 days.
const MAX_TIME_MS: u64 = 86_400_000_000;

/// An unparsed quantity: a bare number, or a number with a unit.
#[derive(Clone, Debug, PartialEq)]
pub enum Quantity {
    /// A bare number, in the field's base unit (cores, bytes, seconds).
    Number(f64),
    /// A string, for example `64MiB`.
    Text(String),
}

impl From<&str> for Quantity {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Quantity {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Text(text) => f.write_str(text),
        }
    }
}

impl Quantity {
    /// CPU in millicores.
    pub fn cpu_millis(&self, field: &str) -> Result<u32, ApiError> {
        const REMEDY: &str = "use cores (`2`, `0.5`) or millicores (`500m`)";
        let text = self.to_string();
        let millis = split_number(&text).and_then(|(number, unit)| match unit {
            "" => Ok(number * 1000.0),
            "m" => Ok(number),
            _ => Err(UnitError::UnknownUnit(unit.chars().take(20).collect())),
        });
        let millis = millis.map_err(|error| self.invalid(field, &error, REMEDY))?;
        let most = f64::from(MAX_CPU_MILLIS);
        let millis = self.in_range(field, millis.round(), 1.0, most, "1m", "10000 cores")?;
        u32::try_from(millis).map_err(|_| ApiError::internal("cpu out of range"))
    }

    /// Memory in bytes.
    pub fn memory(&self, field: &str) -> Result<u64, ApiError> {
        let bytes = self.bytes(field)?;
        self.in_range(
            field,
            bytes,
            as_float(MIN_MEMORY),
            as_float(MAX_MEMORY),
            "1MiB",
            "1PiB",
        )
    }

    /// Disk in bytes.
    pub fn disk(&self, field: &str) -> Result<u64, ApiError> {
        let bytes = self.bytes(field)?;
        self.in_range(field, bytes, 1.0, as_float(MAX_DISK), "1 byte", "1024PiB")
    }

    /// A number of items of a named resource, in thousandths.
    pub fn items(&self, field: &str) -> Result<u32, ApiError> {
        const REMEDY: &str = "use a number of items (`2`) or a fraction of one (`0.25`)";
        let text = self.to_string();
        let items = split_number(&text).and_then(|(number, unit)| match unit {
            "" => Ok(number),
            _ => Err(UnitError::UnknownUnit(unit.chars().take(20).collect())),
        });
        let items = items.map_err(|error| self.invalid(field, &error, REMEDY))?;
        let parts = self.in_range(field, (items * 1e3).round(), 1.0, 1e9, "0.001", "1000000")?;
        u32::try_from(parts).map_err(|_| ApiError::internal("amount out of range"))
    }

    /// A duration of zero to one hour, in milliseconds.
    pub fn millis(&self, field: &str) -> Result<u32, ApiError> {
        const REMEDY: &str = "use seconds (`5`) or a duration with a unit (`500ms`, `5s`, `1m`)";
        let millis = self.time(field, REMEDY)?;
        let most = f64::from(MAX_GRACE_MS);
        let millis = self.in_range(field, millis, 0.0, most, "0s", "1h")?;
        u32::try_from(millis).map_err(|_| ApiError::internal("time out of range"))
    }

    /// A duration of 1 ms to 1,000 days, in milliseconds.
    pub fn long_millis(&self, field: &str) -> Result<u64, ApiError> {
        const REMEDY: &str =
            "use seconds (`90`) or a duration with a unit (`90s`, `10m`, `2h`, `7d`)";
        let millis = self.time(field, REMEDY)?;
        let most = as_float(MAX_TIME_MS);
        self.in_range(field, millis, 1.0, most, "1ms", "1000d")
    }

    fn time(&self, field: &str, remedy: &'static str) -> Result<f64, ApiError> {
        let time = parse_duration(&self.to_string());
        let time = time.map_err(|error| self.invalid(field, &error, remedy))?;
        Ok((time.as_secs_f64() * 1e3).round())
    }

    fn bytes(&self, field: &str) -> Result<f64, ApiError> {
        const REMEDY: &str = "use bytes or a size with a unit (`64MiB`, `1G`)";
        let bytes = parse_size(&self.to_string()).map(as_float);
        bytes.map_err(|error| self.invalid(field, &error, REMEDY))
    }

    fn in_range(
        &self,
        field: &str,
        value: f64,
        least: f64,
        most: f64,
        least_text: &str,
        most_text: &str,
    ) -> Result<u64, ApiError> {
        if value >= least && value <= most {
            return Ok(as_integer(value));
        }
        let problem = if value == 0.0 {
            format!("`{}` must be greater than zero", self.shown())
        } else if value < least {
            format!("`{}` is too small (minimum {least_text})", self.shown())
        } else {
            format!("`{}` is too large (maximum {most_text})", self.shown())
        };
        let remedy = format!("use {least_text} to {most_text}, or omit it");
        Err(ApiError::invalid(field, problem, remedy))
    }

    fn invalid(&self, field: &str, error: &UnitError, remedy: &str) -> ApiError {
        ApiError::invalid(field, format!("`{}` {error}", self.shown()), remedy)
    }

    fn shown(&self) -> String {
        self.to_string().chars().take(40).collect()
    }
}

#[allow(clippy::cast_precision_loss)]
const fn as_float(number: u64) -> f64 {
    number as f64
}

/// The caller must have checked that `number` is well within the range of `u64`.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
const fn as_integer(number: f64) -> u64 {
    number as u64
}

impl Serialize for Quantity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Number(number) if number.fract() == 0.0 && (0.0..9e15).contains(number) => {
                serializer.serialize_u64(as_integer(*number))
            }
            Self::Number(number) => serializer.serialize_f64(*number),
            Self::Text(text) => serializer.serialize_str(text),
        }
    }
}

impl<'de> Deserialize<'de> for Quantity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(QuantityVisitor)
    }
}

struct QuantityVisitor;

#[allow(clippy::cast_precision_loss)]
impl Visitor<'_> for QuantityVisitor {
    type Value = Quantity;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number, or a quoted number with a unit")
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Quantity, E> {
        Ok(Quantity::Number(number as f64))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Quantity, E> {
        Ok(Quantity::Number(number as f64))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Quantity, E> {
        Ok(Quantity::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Quantity, E> {
        Ok(Quantity::Text(text.to_owned()))
    }
}

impl PartialSchema for Quantity {
    fn schema() -> RefOr<Schema> {
        OneOfBuilder::new()
            .item(ObjectBuilder::new().schema_type(Type::Number))
            .item(ObjectBuilder::new().schema_type(Type::String))
            .description(Some(
                "A number in the field's base unit, or a string with a unit such as 500m, 64MiB or 5s",
            ))
            .into()
    }
}

impl ToSchema for Quantity {}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_common_formats() {
        for (text, millis) in [
            ("2", 2000),
            ("0.5", 500),
            ("500m", 500),
            ("1m", 1),
            (" 1.25 ", 1250),
        ] {
            assert_eq!(
                Quantity::from(text).cpu_millis("cpu").unwrap(),
                millis,
                "{text}"
            );
        }
        assert_eq!(Quantity::Number(0.25).cpu_millis("cpu").unwrap(), 250);
        for (text, bytes) in [
            ("64MiB", 64 << 20),
            ("64mi", 64 << 20),
            ("1G", 1_000_000_000),
            ("1.5 GiB", 3 << 29),
            ("2000000", 2_000_000),
            ("2000000B", 2_000_000),
            ("2_000kB", 2_000_000),
        ] {
            assert_eq!(
                Quantity::from(text).memory("memory").unwrap(),
                bytes,
                "{text}"
            );
        }
        for (text, ms) in [
            ("5s", 5000),
            ("500ms", 500),
            ("1m", 60_000),
            ("0s", 0),
            ("3", 3000),
        ] {
            assert_eq!(Quantity::from(text).millis("grace").unwrap(), ms, "{text}");
        }
    }

    #[test]
    fn invalid_values_are_refused_with_the_field_and_a_remedy() {
        for text in [
            "0", "-1", "0.0001", "1e9", "20000", "5MiB", "", "m", "NaN", "half", "1.2.3",
        ] {
            let error = Quantity::from(text).cpu_millis("cpu").unwrap_err();
            assert_eq!(error.field.as_deref(), Some("cpu"), "{text}");
            assert!(error.remedy.is_some(), "{text}");
        }
        for text in ["0", "64", "-5MiB", "9999999T", "5s", "iB", "MiB", "12 ib"] {
            let error = Quantity::from(text).memory("memory").unwrap_err();
            assert_eq!(error.field.as_deref(), Some("memory"), "{text}");
        }
        assert!(Quantity::Number(f64::INFINITY).memory("memory").is_err());
        assert!(Quantity::Number(f64::NAN).disk("disk").is_err());
        assert!(Quantity::from("2h").millis("grace").is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_an_amount_or_an_error(text in ".{0,20}") {
            let quantity = Quantity::from(text);
            let _ = quantity.cpu_millis("cpu");
            let _ = quantity.memory("memory");
            let _ = quantity.disk("disk");
            let _ = quantity.millis("grace");
        }
    }
}
