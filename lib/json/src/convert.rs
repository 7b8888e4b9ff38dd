//! Conversions from Rust's basic types, and comparisons with them.

use crate::tree::{Map, Value};
use serde_json::Number;
use std::borrow::Cow;

macro_rules! conversions {
    ($($variant:ident: $($type:ty),*;)*) => {$($(
        impl From<$type> for Value {
            #[inline]
            fn from(inner: $type) -> Value {
                Value::$variant(inner.into())
            }
        }
    )*)*};
}

conversions! {
    Bool: bool;
    Number: i8, i16, i32, i64, isize, u8, u16, u32, u64, usize, Number;
    String: String, &str, Cow<'_, str>;
    Object: Map;
}

/// Infinities and NaN become null.
impl From<f64> for Value {
    fn from(number: f64) -> Value {
        Number::from_f64(number).into()
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(option: Option<T>) -> Value {
        option.map_or(Value::Null, T::into)
    }
}

impl<T: Into<Value>> From<Vec<T>> for Value {
    fn from(items: Vec<T>) -> Value {
        items.into_iter().collect()
    }
}

impl<T: Into<Value>, const N: usize> From<[T; N]> for Value {
    fn from(items: [T; N]) -> Value {
        items.into_iter().collect()
    }
}

impl<T: Into<Value> + Clone> From<&[T]> for Value {
    fn from(items: &[T]) -> Value {
        items.iter().cloned().collect()
    }
}

impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Value {
        Value::Array(items.into_iter().map(T::into).collect())
    }
}

impl<K: Into<String>, V: Into<Value>> FromIterator<(K, V)> for Value {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(members: I) -> Value {
        Value::Object(members.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

impl Default for &Value {
    fn default() -> Self {
        &Value::Null
    }
}

impl std::str::FromStr for Value {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> serde_json::Result<Value> {
        serde_json::from_str(text)
    }
}

macro_rules! comparisons {
    ($($($type:ty),* => |$value:ident, $other:ident| $equal:expr;)*) => {$($(
        impl PartialEq<$type> for Value {
            #[inline]
            fn eq(&self, $other: &$type) -> bool {
                let $value = self;
                $equal
            }
        }

        impl PartialEq<Value> for $type {
            fn eq(&self, value: &Value) -> bool {
                value == self
            }
        }
    )*)*};
}

comparisons! {
    str, &str, String => |value, text| value.as_str() == Some(AsRef::<str>::as_ref(text));
    bool => |value, flag| value.as_bool() == Some(*flag);
    f64 => |value, number| value.as_f64() == Some(*number);
    i32, i64, u8, u16, u32, u64, usize => |value, number| value.as_number() == Some(&Number::from(*number));
}

macro_rules! comparisons_by_reference {
    ($($type:ty),*) => {$(
        impl PartialEq<$type> for &Value {
            fn eq(&self, other: &$type) -> bool {
                **self == *other
            }
        }
    )*};
}

comparisons_by_reference!(bool, f64, i32, i64, u8, u16, u32, u64, usize);
