//! CEL sets library: `sets.contains`, `sets.equivalent` and `sets.intersects`.

use cel::common::types::{CelBool, CelList};
use cel::{DeclarationError, Env, add_overload};

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    fn contains(a: &CelList<'_>, b: &CelList<'_>) -> CelBool {
        contains_all(a, b).into()
    }

    fn equivalent(a: &CelList<'_>, b: &CelList<'_>) -> CelBool {
        (contains_all(a, b) && contains_all(b, a)).into()
    }

    fn intersects(a: &CelList<'_>, b: &CelList<'_>) -> CelBool {
        a.inner().iter().any(|item| b.inner().iter().any(|other| item.equals(&**other))).into()
    }

    add_overload!(env, fn contains: (CelList, CelList) -> CelBool, name = "sets.contains")?;
    add_overload!(env, fn equivalent: (CelList, CelList) -> CelBool, name = "sets.equivalent")?;
    add_overload!(env, fn intersects: (CelList, CelList) -> CelBool, name = "sets.intersects")
}

fn contains_all(all: &CelList<'_>, some: &CelList<'_>) -> bool {
    some.inner().iter().all(|wanted| all.inner().iter().any(|item| item.equals(&**wanted)))
}
