//! Which container has which device. No two that run at the same time have the same one, whatever a plugin prefers.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::pb::Allocation;

/// A container, through all its restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Its pod's UID.
    pub pod: String,
    pub container: String,
    /// It ends before the next of its pod begins, which takes its devices over: the scheduler has counted them once.
    pub is_init: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Holding {
    pub holder: Holder,
    pub resource: String,
    pub ids: Vec<String>,
    pub allocation: Allocation,
    /// Its plugin wants to hear of every start.
    pub pre_start: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    boot_id: String,
    /// All that a plugin has ever offered here: who asks for one waits for its plugin.
    pub resources: BTreeSet<String>,
    pub holdings: Vec<Holding>,
}

/// What a container can have.
pub struct Candidates {
    /// Its pod has them already, and they come first.
    pub inherited: Vec<String>,
    pub free: Vec<String>,
}

impl Ledger {
    /// As it was saved. After a boot nobody has anything: devices may be other files now.
    pub fn load(file: &Path, boot_id: String) -> Ledger {
        let kept = std::fs::read(file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let kept: Ledger = kept.unwrap_or_default();
        if kept.boot_id == boot_id { kept } else { Ledger { boot_id, holdings: Vec::new(), ..kept } }
    }

    pub fn save(&self, file: &Path) -> io::Result<()> {
        let fresh = file.with_extension("new");
        let mut out = std::fs::File::create(&fresh)?;
        out.write_all(&serde_json::to_vec(self)?)?;
        out.sync_all()?;
        std::fs::rename(fresh, file)?;
        // A resource that a power cut took would be no plugin's, and who asks for it would start without.
        std::fs::File::open(file.parent().unwrap_or(file))?.sync_all()
    }

    pub fn candidates(&self, pod: &str, resource: &str, healthy: &BTreeSet<String>) -> Candidates {
        let (mut taken, mut left) = (BTreeSet::new(), BTreeSet::new());
        for one in self.holdings.iter().filter(|one| one.resource == resource) {
            let set = if one.holder.pod == pod && one.holder.is_init { &mut left } else { &mut taken };
            set.extend(&one.ids);
        }
        let (inherited, free) =
            healthy.iter().filter(|id| !taken.contains(id)).cloned().partition(|id| left.contains(id));
        Candidates { inherited, free }
    }
}

impl Candidates {
    /// So many, as far as there are; of what the plugin prefers counts what is free.
    pub fn choose(self, count: usize, preferred: &BTreeSet<String>) -> Vec<String> {
        let (first, then): (Vec<_>, Vec<_>) = self.free.into_iter().partition(|id| preferred.contains(id));
        self.inherited.into_iter().chain(first).chain(then).take(count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_gets_which() {
        let ids = |letters: &str| letters.chars().map(String::from).collect::<BTreeSet<_>>();
        let check = |held: &[(&str, bool, &str)], preferred: &str, expect: &str| {
            let holding = |&(pod, is_init, letters): &(&str, bool, &str)| Holding {
                holder: Holder { pod: pod.into(), container: String::new(), is_init },
                resource: "r".into(),
                ids: ids(letters).into_iter().collect(),
                allocation: Allocation::default(),
                pre_start: false,
            };
            let ledger = Ledger { holdings: held.iter().map(holding).collect(), ..Ledger::default() };
            assert_eq!(ledger.candidates("own", "r", &ids("abcd")).choose(2, &ids(preferred)).concat(), expect);
        };
        check(&[], "", "ab");
        check(&[], "dx", "da");
        check(&[("other", false, "a"), ("other", true, "b")], "ab", "cd");
        check(&[("own", true, "d")], "bc", "db");
        check(&[("own", true, "cd"), ("own", false, "c")], "", "da");
        check(&[("other", false, "abc")], "", "d");
    }
}
