//! The `Controller` trait, which every reconciler implements.

use crate::action::{Action, Context, Plan};
use skiff_view::{Change, Key, Resource, View};

/// The resources that a controller watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    Everything,
    /// Group and plural of each resource, in any version.
    Only(&'static [(&'static str, &'static str)]),
}

impl Reads {
    pub fn matches(self, resource: &Resource) -> bool {
        match self {
            Reads::Everything => true,
            // The plural comes first: most groups are empty, and with AVX-512, glibc compares an empty `String` slowly.
            Reads::Only(list) => {
                list.iter().any(|(group, plural)| *plural == resource.plural && *group == resource.group)
            }
        }
    }
}

/// A stateless controller. Each one has its own module in this crate, with its tests.
pub trait Controller: Send + Sync {
    /// A unique lowercase name, used in metrics, logs and the service account lookup.
    fn name(&self) -> &'static str;

    fn reads(&self) -> Reads;

    /// The keys affected by a change to a resource that it [reads](Controller::reads). A key usually names the
    /// controller's own object. Allocations from a shared pool, such as addresses, use a single key, because a key is
    /// never reconciled concurrently.
    fn keys(&self, view: &View, change: &Change) -> Vec<Key>;

    /// All keys. They are reconciled at startup and on each resync.
    fn all(&self, view: &View) -> Vec<Key>;

    /// The next writes for a key, computed from the view alone. No state is carried between plans.
    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan;

    /// Whether a rejection of this write should be reported to users through [`Controller::on_rejected`]. Any other
    /// becomes an event of the object.
    fn reports_rejection(&self, _rejected: &Action) -> bool {
        false
    }

    /// The writes that show a rejection on the owner, so users can see why it makes no progress. Called when the API
    /// rejects a write selected by [`Controller::reports_rejection`], or a namespace finalization.
    ///
    /// It is called on every rejection and must not repeat what is already reported. The default reports nothing.
    fn on_rejected(&self, _context: &Context<'_>, _key: &Key, _reason: &str) -> Vec<Action> {
        Vec::new()
    }
}
