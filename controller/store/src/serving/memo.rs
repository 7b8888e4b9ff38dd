//! What the readers of an event make of it once, for all of them.
//!
//! One change may go to hundreds of watches that each ask the same of it (which labels has it, how does it look on the wire). The store knows nothing of such
//! questions; it only gives the answer a place beside the event, which all watches share.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// A place for one value of the readers' own type. Clones share what is in it at that time.
#[derive(Clone, Default)]
pub struct Memo(OnceLock<Arc<dyn Any + Send + Sync>>);

impl Memo {
    /// What is noted here; made now if nothing is. What a reader of another kind has noted stays, and this one gets its own each time.
    pub fn get_or_make<T: Any + Send + Sync>(&self, make: impl Fn() -> T) -> Arc<T> {
        let noted = self.0.get_or_init(|| Arc::new(make()));
        noted.clone().downcast().unwrap_or_else(|_| Arc::new(make()))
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
    fn it_is_made_once_for_readers_of_one_type() {
        let (memo, made) = (Memo::default(), Cell::new(0));
        let length = |text: &'static str| {
            memo.get_or_make(|| {
                made.set(made.get() + 1);
                text.len()
            })
        };
        assert_eq!((*length("four"), *length("whatever comes later"), made.get()), (4, 4, 1));
        assert_eq!(*memo.get_or_make(|| "another type"), "another type");
        assert_eq!((*length(""), made.get()), (4, 1));
    }
}
