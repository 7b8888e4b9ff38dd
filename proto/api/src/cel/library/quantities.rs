//! CEL quantity library: comparison and arithmetic on values such as `quantity('1.5Gi')`.

use super::{function_error, opaque_type};
use cel::common::types::{CelBool, CelDouble, CelInt, CelString};
use cel::{DeclarationError, Env, ExecutionError, add_member_overload, add_overload};
use skiff_types::quantity::{Format, Quantity};

opaque_type!(Amount(Quantity) = "kubernetes.Quantity");

/// Converts a JSON quantity to the value that `quantity()` returns.
pub(in crate::cel) fn amount(value: &skiff_json::Value) -> Option<crate::cel::BoxedVal> {
    Some(Box::new(Amount(Quantity::from_value(value)?)))
}

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    fn is_quantity(value: &CelString<'_>) -> CelBool {
        Quantity::parse(value.inner()).is_ok().into()
    }

    fn quantity(value: &CelString<'_>) -> Result<Amount, ExecutionError> {
        Quantity::parse(value.inner()).map(Amount).map_err(|error| function_error("quantity", error))
    }

    fn compare_to(left: &Amount, right: &Amount) -> CelInt {
        CelInt::from(left.0.cmp(&right.0) as i64)
    }

    fn is_greater_than(left: &Amount, right: &Amount) -> CelBool {
        (left.0 > right.0).into()
    }

    fn is_less_than(left: &Amount, right: &Amount) -> CelBool {
        (left.0 < right.0).into()
    }

    add_overload!(env, fn is_quantity: (CelString) -> CelBool)?;
    add_overload!(env, fn quantity: (CelString) -> Result<Amount>)?;
    add_member_overload!(env, fn compare_to: (Amount, Amount) -> CelInt)?;
    add_member_overload!(env, fn is_greater_than: (Amount, Amount) -> CelBool)?;
    add_member_overload!(env, fn is_less_than: (Amount, Amount) -> CelBool)?;
    declare_arithmetic(env)
}

fn declare_arithmetic(env: &mut Env) -> Result<(), DeclarationError> {
    fn sign(amount: &Amount) -> CelInt {
        CelInt::from(amount.0.sign() as i64)
    }

    fn is_integer(amount: &Amount) -> CelBool {
        amount.0.is_integer().into()
    }

    fn as_integer(amount: &Amount) -> Result<CelInt, ExecutionError> {
        let integer = amount.0.is_integer().then(|| amount.0.value().into());
        integer.ok_or_else(|| function_error("asInteger", "the quantity has a fraction or is too large"))
    }

    fn as_approximate_float(amount: &Amount) -> CelDouble {
        CelDouble::from(amount.0.ratio(&Quantity::from_units(1, Format::Decimal)))
    }

    fn add(left: &Amount, right: &Amount) -> Amount {
        Amount(left.0 + right.0)
    }

    fn add_int(left: &Amount, right: &CelInt) -> Amount {
        Amount(left.0 + Quantity::from_units(*right.inner(), Format::Decimal))
    }

    fn sub(left: &Amount, right: &Amount) -> Amount {
        Amount(left.0 - right.0)
    }

    fn sub_int(left: &Amount, right: &CelInt) -> Amount {
        Amount(left.0 - Quantity::from_units(*right.inner(), Format::Decimal))
    }

    add_member_overload!(env, fn sign: (Amount) -> CelInt)?;
    add_member_overload!(env, fn is_integer: (Amount) -> CelBool)?;
    add_member_overload!(env, fn as_integer: (Amount) -> Result<CelInt>)?;
    add_member_overload!(env, fn as_approximate_float: (Amount) -> CelDouble)?;
    add_member_overload!(env, fn add: (Amount, Amount) -> Amount)?;
    add_member_overload!(env, fn add_int: (Amount, CelInt) -> Amount, name = "add")?;
    add_member_overload!(env, fn sub: (Amount, Amount) -> Amount)?;
    add_member_overload!(env, fn sub_int: (Amount, CelInt) -> Amount, name = "sub")
}
