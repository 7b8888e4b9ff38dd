//! The cluster cache's interning pools for values that many objects share, such as pod specs and labels.

use crate::metadata::Labels;
use crate::owner::Owner;
use crate::pool::Pool;
use crate::spec::PodSpec;
use skiff_objects::object::Resource;

/// One pool per type, shared by a view and all its successors.
#[derive(Debug, Default)]
pub(crate) struct SharedParts {
    pub resources: Pool<Resource>,
    pub owners: Pool<[Owner]>,
    pub labels: Pool<Labels>,
    pub specs: Pool<PodSpec>,
    /// Node names, phases and reasons.
    pub strings: Pool<str>,
}
