//! The ComponentStatus API kind: deprecated health report of control plane components. Not stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "ComponentStatus", ComponentStatus)
        .plural("componentstatuses")
        .unstored("get,list")
        .cluster()
        .short("cs")
}

struct ComponentStatus;

impl Rules for ComponentStatus {
    fn deprecation(&self) -> Option<&'static str> {
        Some("v1 ComponentStatus is deprecated in v1.19+")
    }
}
