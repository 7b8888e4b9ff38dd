//! Addresses that members have reported directly, which apply until the replicated member list catches up.

use crate::types::MemberId;
use std::collections::HashMap;

#[derive(Default)]
pub struct ReportedAddresses(HashMap<MemberId, Report>);

struct Report {
    address: String,
    /// The member's replicated address at the time of the report.
    replaces: Option<String>,
}

impl ReportedAddresses {
    pub fn insert(&mut self, id: MemberId, address: String, recorded: Option<String>) {
        self.0.insert(id, Report { address, replaces: recorded });
    }

    /// Returns the address to dial. A report expires when the `recorded` address changes.
    pub fn resolve(&mut self, id: MemberId, recorded: Option<String>) -> Option<String> {
        let Some(report) = self.0.get(&id) else { return recorded };
        if report.replaces == recorded {
            return Some(report.address.clone());
        }

        self.0.remove(&id);
        recorded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_applies_until_the_record_changes() {
        let mut addresses = ReportedAddresses::default();
        addresses.insert(1, "new".into(), Some("old".into()));

        for (id, recorded, expect) in [(2, "old", "old"), (1, "old", "new"), (1, "newer", "newer"), (1, "old", "old")] {
            assert_eq!(addresses.resolve(id, Some(recorded.into())).as_deref(), Some(expect));
        }
    }
}
