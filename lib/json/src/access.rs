//! Reading and changing a value: type tests, indexing and JSON pointers.

use crate::tree::{Map, Value};
use serde_json::Number;
use std::borrow::Cow;
use std::ops;

macro_rules! views {
    ($($variant:ident: $is:ident, $as:ident -> $type:ty $(, $as_mut:ident)?;)*) => {$(
        #[inline]
        pub fn $is(&self) -> bool {
            matches!(self, Value::$variant(_))
        }

        #[inline]
        pub fn $as(&self) -> Option<&$type> {
            if let Value::$variant(inner) = self { Some(inner) } else { None }
        }

        $(#[inline]
        pub fn $as_mut(&mut self) -> Option<&mut $type> {
            if let Value::$variant(inner) = self { Some(inner) } else { None }
        })?
    )*};
}

macro_rules! numbers {
    ($($is:ident, $as:ident -> $type:ty;)*) => {$(
        pub fn $is(&self) -> bool {
            self.as_number().is_some_and(Number::$is)
        }

        pub fn $as(&self) -> Option<$type> {
            self.as_number()?.$as()
        }
    )*};
}

impl Value {
    views! {
        Number: is_number, as_number -> Number;
        String: is_string, as_str -> str;
        Array: is_array, as_array -> Vec<Value>, as_array_mut;
        Object: is_object, as_object -> Map, as_object_mut;
    }

    numbers! {
        is_i64, as_i64 -> i64;
        is_u64, as_u64 -> u64;
        is_f64, as_f64 -> f64;
    }

    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    pub fn is_boolean(&self) -> bool {
        self.as_bool().is_some()
    }

    #[inline]
    pub fn as_bool(&self) -> Option<bool> {
        if let Value::Bool(flag) = self { Some(*flag) } else { None }
    }

    /// Whether both are objects, and [`Map::is_copy_of`] holds.
    pub fn is_copy_of(&self, other: &Value) -> bool {
        matches!((self, other), (Value::Object(ours), Value::Object(theirs)) if ours.is_copy_of(theirs))
    }

    /// Returns the value, and leaves null in its place.
    pub fn take(&mut self) -> Value {
        std::mem::take(self)
    }

    /// A member by key, or an item by position.
    #[inline]
    pub fn get(&self, index: impl Index) -> Option<&Value> {
        match index.step() {
            Step::Key(key) => self.as_object()?.get(key),
            Step::Position(position) => self.as_array()?.get(position),
        }
    }

    pub fn get_mut(&mut self, index: impl Index) -> Option<&mut Value> {
        match index.step() {
            Step::Key(key) => self.as_object_mut()?.get_mut(key),
            Step::Position(position) => self.as_array_mut()?.get_mut(position),
        }
    }

    /// The value at a JSON pointer (RFC 6901).
    pub fn pointer(&self, pointer: &str) -> Option<&Value> {
        segments(pointer)?.try_fold(self, |value, segment| match value {
            Value::Array(items) => items.get(position(&segment)?),
            other => other.get(&*segment),
        })
    }

    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        // Mutable access would copy the objects on the way to something that is absent.
        self.pointer(pointer)?;
        segments(pointer)?.try_fold(self, |value, segment| match value {
            Value::Array(items) => items.get_mut(position(&segment)?),
            other => other.get_mut(&*segment),
        })
    }

    fn get_or_create(&mut self, step: Step<'_>) -> &mut Value {
        if self.is_null() && matches!(step, Step::Key(_)) {
            *self = Value::Object(Map::new());
        }
        match (self, step) {
            (Value::Object(map), Step::Key(key)) => map.entry(key).or_insert(Value::Null),
            (Value::Array(items), Step::Position(position)) => &mut items[position],
            (_, step) => panic!("a JSON value of this type has no {step:?}"),
        }
    }
}

fn segments(pointer: &str) -> Option<impl Iterator<Item = Cow<'_, str>>> {
    let mut parts = pointer.split('/');
    parts.next().filter(|first| first.is_empty())?;
    Some(parts.map(unescape_segment))
}

fn unescape_segment(segment: &str) -> Cow<'_, str> {
    if segment.contains('~') { segment.replace("~1", "/").replace("~0", "~").into() } else { segment.into() }
}

/// An array index in a pointer has no sign and no leading zeros.
fn position(segment: &str) -> Option<usize> {
    segment.parse().ok().filter(|_| segment == "0" || !segment.starts_with(['0', '+']))
}

#[derive(Debug)]
pub enum Step<'k> {
    Key(&'k str),
    Position(usize),
}

/// A key or a position.
pub trait Index {
    fn step(&self) -> Step<'_>;
}

impl Index for usize {
    #[inline]
    fn step(&self) -> Step<'_> {
        Step::Position(*self)
    }
}

impl Index for str {
    #[inline]
    fn step(&self) -> Step<'_> {
        Step::Key(self)
    }
}

impl Index for String {
    #[inline]
    fn step(&self) -> Step<'_> {
        Step::Key(self)
    }
}

impl<T: Index + ?Sized> Index for &T {
    #[inline]
    fn step(&self) -> Step<'_> {
        T::step(self)
    }
}

/// Anything that is absent reads as null.
impl<I: Index> ops::Index<I> for Value {
    type Output = Value;

    #[inline]
    fn index(&self, index: I) -> &Value {
        self.get(index).unwrap_or(&Value::Null)
    }
}

/// Adds a missing member, and turns null into an object first. Panics for any other type or a missing item.
impl<I: Index> ops::IndexMut<I> for Value {
    fn index_mut(&mut self, index: I) -> &mut Value {
        self.get_or_create(index.step())
    }
}

/// Panics if the member is absent.
impl<K: AsRef<str> + ?Sized> ops::Index<&K> for Map {
    type Output = Value;

    fn index(&self, key: &K) -> &Value {
        self.get(key).expect("the JSON object has no such member")
    }
}

impl<K: AsRef<str> + ?Sized> ops::IndexMut<&K> for Map {
    fn index_mut(&mut self, key: &K) -> &mut Value {
        self.get_mut(key).expect("the JSON object has no such member")
    }
}
