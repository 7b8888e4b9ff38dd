//! The `json!` macro, which builds a value from JSON syntax with embedded expressions.

/// Builds a [`Value`](crate::Value). A key is an expression of a string type, and a value is `null`, an
/// array, an object, or any expression that can be serialized.
#[macro_export]
macro_rules! json {
    (null) => { $crate::Value::Null };
    ({}) => { $crate::Value::Object($crate::Map::new()) };
    ([$($items:tt)*]) => { $crate::Value::Array($crate::json_items!([] $($items)*)) };
    ({$($members:tt)+}) => {
        $crate::Value::Object({
            let mut map = $crate::Map::new();
            $crate::json_members!(map [] $($members)+);
            map
        })
    };
    ($other:expr) => { $crate::to_value(&$other).expect("the value has a JSON form") };
}

/// Moves one item at a time into the brackets. An item of a single token may be JSON syntax.
#[doc(hidden)]
#[macro_export]
macro_rules! json_items {
    ([$($done:expr,)*]) => { ::std::vec![$($done),*] };
    ([$($done:expr,)*] $item:tt $(, $($rest:tt)*)?) => {
        $crate::json_items!([$($done,)* $crate::json!($item),] $($($rest)*)?)
    };
    ([$($done:expr,)*] $item:expr $(, $($rest:tt)*)?) => {
        $crate::json_items!([$($done,)* $crate::json!($item),] $($($rest)*)?)
    };
}

/// Collects the tokens of a key in the brackets until a colon follows, and then inserts the member.
#[doc(hidden)]
#[macro_export]
macro_rules! json_members {
    ($map:ident []) => {};
    ($map:ident [$($key:tt)*] $last:tt : $value:tt $(, $($rest:tt)*)?) => {
        $map.set($($key)* $last, $crate::json!($value));
        $crate::json_members!($map [] $($($rest)*)?);
    };
    ($map:ident [$($key:tt)*] $last:tt : $value:expr $(, $($rest:tt)*)?) => {
        $map.set($($key)* $last, $crate::json!($value));
        $crate::json_members!($map [] $($($rest)*)?);
    };
    ($map:ident [$($key:tt)*] $next:tt $($rest:tt)+) => {
        $crate::json_members!($map [$($key)* $next] $($rest)+);
    };
}
