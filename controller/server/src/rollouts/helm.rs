//! Notices a new release of the Helm chart whose workload keeps a failed template.
//!
//! With Helm 3, an upgrade that only fixes a Secret, or follows the push of a missing image, does not write the
//! workload. It still deserves one more attempt.

use skiff_view::View;
use std::time::{Duration, Instant};

/// Helm records a release before it writes the objects, and another template makes the attempt unnecessary.
const RETRY_DELAY: Duration = Duration::from_secs(3);

pub struct ReleaseWatch {
    /// Helm stores each revision of a release in a Secret with this name and the number.
    prefix: String,
    first_seen: Option<u64>,
    changed: Option<Instant>,
}

impl ReleaseWatch {
    pub fn new(release: &str) -> ReleaseWatch {
        ReleaseWatch { prefix: format!("sh.helm.release.v1.{release}.v"), first_seen: None, changed: None }
    }

    pub fn observe(&mut self, view: &View, namespace: &str) {
        let names = view.secrets.namespace(namespace).map(|(key, _)| &key.name);
        let newest = names.filter_map(|name| name.strip_prefix(&self.prefix)?.parse::<u64>().ok()).max().unwrap_or(0);

        if newest > *self.first_seen.get_or_insert(newest) {
            self.changed.get_or_insert_with(Instant::now);
        }
    }

    pub fn is_retry_due(&self) -> bool {
        self.changed.is_some_and(|changed| changed.elapsed() >= RETRY_DELAY)
    }
}
