//! A cache slot on each watch event, so that data derived from the event is computed once for all watchers.
//!
//! One change may go to hundreds of watches that derive the same data from it, such as its labels or wire encoding. The
//! store treats that data as opaque, and only provides a shared slot in the event.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// A slot for one value of any type. Clones share the value that it holds at that time.
#[derive(Clone, Default)]
pub struct Memo(OnceLock<Arc<dyn Any + Send + Sync>>);

impl Memo {
    /// Returns the cached value, computing it if the slot is empty. If it holds another type, the value is computed on
    /// every call.
    pub fn get_or_init<T: Any + Send + Sync>(&self, init: impl Fn() -> T) -> Arc<T> {
        let cached = self.0.get_or_init(|| Arc::new(init()));
        cached.clone().downcast().unwrap_or_else(|_| Arc::new(init()))
    }
}

impl fmt::Debug for Memo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.get().is_some() { "noted" } else { "empty" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn computes_value_once_per_type() {
        let memo = Memo::default();
        let init_calls = Cell::new(0);
        let length = |text: &'static str| {
            memo.get_or_init(|| {
                init_calls.set(init_calls.get() + 1);
                text.len()
            })
        };

        assert_eq!((*length("four"), *length("whatever comes later"), init_calls.get()), (4, 4, 1));
        assert_eq!(*memo.get_or_init(|| "another type"), "another type");
        assert_eq!((*length(""), init_calls.get()), (4, 1));
    }
}
