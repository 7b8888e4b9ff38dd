//! ComponentStatus: whether the parts of the control plane are well, in an old form. Answered, never stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("", "v1", "ComponentStatus", ComponentStatus)
        .plural("componentstatuses")
        .answered("get,list")
        .cluster()
        .short("cs")
}

struct ComponentStatus;

impl Rules for ComponentStatus {
    fn deprecation(&self) -> Option<&'static str> {
        Some("v1 ComponentStatus is deprecated in v1.19+")
    }
}
