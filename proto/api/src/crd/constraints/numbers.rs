//! Numeric constraints of CRD schemas: bounds, multiples and format ranges.

use super::Type;
use crate::field_error::FieldError;
use skiff_json::{Number, Value};

/// The constraints on a number.
#[derive(Debug)]
pub(super) struct Numbers {
    kind: Option<Type>,
    /// `int32`, `uint32`, and so on. Empty for the widest format of the type.
    format: Box<str>,
    minimum: Option<(Number, bool)>,
    maximum: Option<(Number, bool)>,
    multiple_of: Option<Number>,
}

impl Numbers {
    /// Returns `None` if the schema is not numeric.
    pub fn read(schema: &Value, kind: Option<Type>) -> Option<Numbers> {
        let number = |key: &str| schema.get(key).and_then(Value::as_number).cloned();
        let bound = |key: &str, exclusive: &str| number(key).map(|number| (number, super::flag(schema, exclusive)));
        let numbers = Numbers {
            kind,
            format: super::text(schema, "format").into(),
            minimum: bound("minimum", "exclusiveMinimum"),
            maximum: bound("maximum", "exclusiveMaximum"),
            multiple_of: number("multipleOf"),
        };

        let has_bounds = numbers.minimum.is_some() || numbers.maximum.is_some() || numbers.multiple_of.is_some();
        (has_bounds || matches!(kind, Some(Type::Integer | Type::Number))).then_some(numbers)
    }

    /// Appends validation errors for `number` at `path`.
    pub fn check(&self, number: &Number, path: &str, errors: &mut Vec<FieldError>) {
        self.check_range(number, "Checked", path, errors);
        let invalid = |requirement: String| {
            FieldError::invalid(path, number.clone(), format!("{path} in body should be {requirement}"))
        };

        if let Some(factor) = &self.multiple_of {
            self.check_range(factor, "MultipleOf", path, errors);
            if !is_multiple(number, factor) {
                errors.push(invalid(format!("a multiple of {factor}")));
            }
        }
        if let Some((max, is_exclusive)) = &self.maximum {
            self.check_range(max, "Maximum boundary", path, errors);
            match compare(number, max) {
                std::cmp::Ordering::Greater if !is_exclusive => {
                    errors.push(invalid(format!("less than or equal to {max}")))
                }
                std::cmp::Ordering::Less => {}
                _ if *is_exclusive => errors.push(invalid(format!("less than {max}"))),
                _ => {}
            }
        }
        if let Some((min, is_exclusive)) = &self.minimum {
            self.check_range(min, "Minimum boundary", path, errors);
            match compare(number, min) {
                std::cmp::Ordering::Less if !is_exclusive => {
                    errors.push(invalid(format!("greater than or equal to {min}")))
                }
                std::cmp::Ordering::Greater => {}
                _ if *is_exclusive => errors.push(invalid(format!("greater than {min}"))),
                _ => {}
            }
        }
    }

    /// Checks that a number is in range for the type and format. As upstream, this also applies to the schema's own
    /// bounds.
    fn check_range(&self, number: &Number, subject: &str, path: &str, errors: &mut Vec<FieldError>) {
        let Some(kind) = self.kind else { return };
        let integer = as_integer(number);
        let (is_in_range, format) = match (kind, &*self.format) {
            (Type::Integer, "int32") => {
                (integer.is_some_and(|number| i32::try_from(number).is_ok()), "with format int32")
            }
            (Type::Integer, "uint32") => {
                (integer.is_some_and(|number| u32::try_from(number).is_ok()), "with format uint32")
            }
            (Type::Integer, "uint64") => {
                (integer.is_some_and(|number| u64::try_from(number).is_ok()), "with format uint64")
            }
            (Type::Integer, "int64") => {
                (integer.is_some_and(|number| i64::try_from(number).is_ok()), "with format int64")
            }
            (Type::Integer, _) => (integer.is_some_and(|number| i64::try_from(number).is_ok()), "(default format)"),
            (_, "float") => {
                (number.as_f64().is_some_and(|number| number.abs() <= f64::from(f32::MAX)), "with format float")
            }
            _ => (true, ""),
        };

        if !is_in_range {
            let detail = format!("{subject} value must be of type {} {format} in {path}", kind.name());
            errors.push(FieldError::invalid("<nil>", "", detail));
        }
    }
}

/// The number as an integer, or `None` if it has a fractional part. `2.0` is 2.
pub(super) fn as_integer(number: &Number) -> Option<i128> {
    let float = || number.as_f64().filter(|number| number.fract() == 0.0 && number.abs() < 1e30);
    #[expect(clippy::cast_possible_truncation, reason = "the value is an integer far below the maximum")]
    number.as_i128().or_else(|| float().map(|number| number as i128))
}

fn compare(left: &Number, right: &Number) -> std::cmp::Ordering {
    match (as_integer(left), as_integer(right)) {
        (Some(left), Some(right)) => left.cmp(&right),
        _ => left.as_f64().unwrap_or(f64::NAN).total_cmp(&right.as_f64().unwrap_or(f64::NAN)),
    }
}

fn is_multiple(number: &Number, factor: &Number) -> bool {
    match (as_integer(number), as_integer(factor)) {
        (_, Some(0)) => true,
        (Some(number), Some(factor)) => number % factor == 0,
        _ => number.as_f64().zip(factor.as_f64()).is_some_and(|(number, factor)| {
            let quotient = number / factor;
            (quotient - quotient.round()).abs() < 1e-9
        }),
    }
}
