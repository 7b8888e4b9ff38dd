//! `events.k8s.io`: the newer Event API.

mod event;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![event::kind()]
}
