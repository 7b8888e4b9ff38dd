//! CEL sets library: `sets.contains`, `sets.equivalent` and `sets.intersects`.

use cel::common::types::{CelBool, CelList};
use cel::{DeclarationError, Env, add_overload};

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    fn contains(left: &CelList<'_>, right: &CelList<'_>) -> CelBool {
        contains_all(left, right).into()
    }

    fn equivalent(left: &CelList<'_>, right: &CelList<'_>) -> CelBool {
        (contains_all(left, right) && contains_all(right, left)).into()
    }

    fn intersects(left: &CelList<'_>, right: &CelList<'_>) -> CelBool {
        left.inner().iter().any(|item| right.inner().iter().any(|other| item.equals(&**other))).into()
    }

    add_overload!(env, fn contains: (CelList, CelList) -> CelBool, name = "sets.contains")?;
    add_overload!(env, fn equivalent: (CelList, CelList) -> CelBool, name = "sets.equivalent")?;
    add_overload!(env, fn intersects: (CelList, CelList) -> CelBool, name = "sets.intersects")
}

fn contains_all(superset: &CelList<'_>, subset: &CelList<'_>) -> bool {
    subset.inner().iter().all(|wanted| superset.inner().iter().any(|item| item.equals(&**wanted)))
}
