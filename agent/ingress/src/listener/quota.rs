//! Each site's share of a node's busy connections, so that one site's uploads, WebSockets or hanging pods cannot lock
//! out the others.
//!
//! A connection is charged to the site of its latest request, and only while a request is in flight. An idle one needs
//! no quota, because a full proxy closes it. The quota is a multiple of what is still free, so room always remains.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::time::Instant;

/// A site that is alone gets three quarters of the capacity.
const SITE_HELD_PER_FREE: usize = 3;
/// A tenant can create any number of sites. Together, they get seven eighths.
const NAMESPACE_HELD_PER_FREE: usize = 7;

/// A site: a host, or the route of a TCP port.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SiteName {
    pub namespace: String,
    pub name: String,
}

/// The busy connections of a site, of its namespace and of the node.
#[derive(Debug)]
pub struct SiteLoad {
    pub site: SiteName,
    of_site: AtomicUsize,
    of_namespace: Arc<AtomicUsize>,
    of_node: Arc<AtomicUsize>,
    /// When a search for slow connections on behalf of this site last found none.
    pub searched_at: Mutex<Option<Instant>>,
}

/// Counts one busy connection until dropped.
#[derive(Debug)]
pub struct Charge(Arc<SiteLoad>);

pub struct Quota {
    capacity: usize,
    busy: Arc<AtomicUsize>,
    sites: Mutex<BTreeMap<SiteName, Arc<SiteLoad>>>,
}

impl Quota {
    pub fn new(capacity: usize) -> Quota {
        Quota { capacity, busy: Arc::default(), sites: Mutex::default() }
    }

    /// The names come from routes and never from a request, so visitors create no entries.
    pub fn load_of(&self, namespace: &str, name: &str) -> Arc<SiteLoad> {
        let site = SiteName { namespace: namespace.into(), name: name.into() };
        let mut sites = self.sites.lock();
        if let Some(load) = sites.get(&site) {
            return load.clone();
        }

        let first_of_namespace = SiteName { namespace: namespace.into(), name: String::new() };
        let sibling = sites.range(first_of_namespace..).next().filter(|(other, _)| other.namespace == namespace);
        let load = Arc::new(SiteLoad {
            site: site.clone(),
            of_site: AtomicUsize::new(0),
            of_namespace: sibling.map(|(_, load)| load.of_namespace.clone()).unwrap_or_default(),
            of_node: self.busy.clone(),
            searched_at: Mutex::default(),
        });
        sites.insert(site, load.clone());
        load
    }

    /// Whether the site may have another busy connection.
    pub fn has_room(&self, load: &SiteLoad) -> bool {
        let free = self.capacity.saturating_sub(self.busy.load(Ordering::Relaxed));
        let (of_namespace, of_site) = load.busy();
        of_site < SITE_HELD_PER_FREE * free && of_namespace < NAMESPACE_HELD_PER_FREE * free
    }

    /// Forgets the sites that have no connection.
    pub fn prune(&self) {
        self.sites.lock().retain(|_, load| Arc::strong_count(load) > 1);
    }
}

impl SiteLoad {
    /// The busy connections of the namespace and of the site.
    pub fn busy(&self) -> (usize, usize) {
        (self.of_namespace.load(Ordering::Relaxed), self.of_site.load(Ordering::Relaxed))
    }

    fn counters(&self) -> [&AtomicUsize; 3] {
        [&self.of_site, &self.of_namespace, &self.of_node]
    }
}

impl Charge {
    pub fn new(load: Arc<SiteLoad>) -> Charge {
        for counter in load.counters() {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        Charge(load)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        for counter in self.0.counters() {
            counter.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_site_and_each_namespace_leaves_room_for_others() {
        let quota = Quota::new(800);
        let mut charges = Vec::new();
        let mut fill = |namespace: &str, name: &str| {
            let load = quota.load_of(namespace, name);
            while quota.has_room(&load) {
                charges.push(Charge::new(load.clone()));
            }
            quota.prune();
            load.busy().1
        };

        assert_eq!([fill("a", "shop"), fill("a", "blog"), fill("a", "wiki"), fill("b", "shop")], [600, 100, 0, 75]);

        charges.clear();
        quota.prune();
        assert_eq!((quota.busy.load(Ordering::Relaxed), quota.sites.lock().len()), (0, 0));
    }
}
