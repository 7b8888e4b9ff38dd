//! Ranks the [kept layers](crate::data::kept_layers) that have no sandbox among the pods to evict.
//!
//! They are ephemeral storage, which an eviction deletes also if its pod runs. They may still be a stopped service's
//! only copy, so they are not garbage: a namespace's layers count as one pod of priority 0 without a request, and go
//! only when that pod would. Counting them together keeps a tenant from hiding many small ones behind a neighbour.

use crate::context::Context;
use crate::data::kept_layers;
use crate::pressure::ranking::Candidate;
use crate::pressure::signals::Resource;
use crate::pressure::thresholds::Shortage;
use crate::storage::disk_usage::disk_usage;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

/// The layers of one former pod.
struct Layers {
    namespace: String,
    dir: PathBuf,
    used: u64,
}

/// Measures the layers. An image that no pod uses counts against the first layers that protect it.
pub fn candidates(ctx: &Context, shortage: &Shortage, needed_images: &BTreeSet<String>) -> io::Result<Vec<Candidate>> {
    let mut counted = needed_images.clone();
    let mut measured = Vec::new();

    for (namespace, dir) in kept_layers::without_sandbox(ctx)? {
        let usage = disk_usage(&dir);
        let images = kept_layers::images(&dir)?.into_iter().filter(|id| counted.insert(id.clone()));
        let image_bytes: u64 = images.filter_map(|id| Some(ctx.deps.runtime.images().resolve(&id)?.size_bytes)).sum();

        let used =
            if shortage.signal.resource() == Resource::Inodes { usage.inodes } else { usage.bytes + image_bytes };
        measured.push(Layers { namespace, dir, used });
    }
    Ok(by_namespace(measured, shortage.threshold.saturating_sub(shortage.available)))
}

/// Each candidate names only its largest directories, as many as free what is `missing`.
fn by_namespace(mut measured: Vec<Layers>, missing: u64) -> Vec<Candidate> {
    measured.retain(|layers| layers.used > 0);
    measured.sort_by_key(|layers| Reverse(layers.used));

    let mut candidates = BTreeMap::<String, Candidate>::new();
    for Layers { namespace, dir, used } in measured {
        let candidate = candidates.entry(namespace.clone()).or_default();
        candidate.key.0 = namespace;
        if candidate.used <= missing {
            candidate.kept_layers.push(dir);
        }
        candidate.used += used;
    }
    candidates.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pressure::ranking::{Rule, select_victim};
    use crate::pressure::signals::Signal;

    #[test]
    fn layers_go_only_when_a_pod_of_their_size_would() {
        let shortage = Shortage { signal: Signal::NodeFs, threshold: 150, available: 50 };
        let victim = |layers: &[(&str, u64)], pod_used: u64| {
            let layers = layers.iter().map(|(namespace, used)| Layers {
                namespace: (*namespace).into(),
                dir: format!("{namespace}{used}").into(),
                used: *used,
            });
            let mut candidates = by_namespace(layers.collect(), 100);
            candidates.push(Candidate { uid: "pod".into(), used: pod_used, ..Candidate::default() });

            let victim = select_victim(&candidates, &shortage, Rule::AtThreshold)?;
            Some(victim.kept_layers.iter().fold(victim.uid.clone(), |text, dir| format!("{text} {}", dir.display())))
        };

        assert_eq!(victim(&[("a", 900), ("a", 20), ("b", 30)], 50).unwrap(), " a900");
        assert_eq!(victim(&[("a", 40), ("a", 60), ("a", 50), ("b", 90)], 120).unwrap(), " a60 a50");
        assert_eq!(victim(&[("a", 200)], 500).unwrap(), "pod");
        assert_eq!(victim(&[("a", 5), ("b", 0)], 1), None, "something else has filled the disk");
    }
}
