//! The newer form of events.

mod event;

use super::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![event::kind()]
}
