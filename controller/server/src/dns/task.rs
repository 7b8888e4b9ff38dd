//! The leader's task: syncs every zone, and stores the status.

use super::stored;
use super::sync::ZoneSync;
use super::wanted::{Survey, Wanted};
use crate::state::Leader;
use crate::state::features::DnsRecords;
use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use skiff_daemon::tasks::TaskResult;
use skiff_dns_records::Provider;
use skiff_reconcile::{EventNote, MANAGER};
use skiff_routes::dns::{Failure, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);
/// Events must not delay the withdrawal of a machine.
const EVENTS_PER_ROUND_MAX: usize = 20;
const RESTORED: &str = "this cluster was restored or recovered, and the original may still serve; run \
    `skiff dns enable` to take over its records, or `skiff dns disable`";

pub async fn run(leader: Leader<DnsRecords>) -> TaskResult {
    leader.leading.wait_for_view().await?;
    let mut providers = leader.server.dns.provider.subscribe();

    loop {
        let current = providers.borrow_and_update().clone();
        let Some((revision, provider)) = current else {
            providers.changed().await?;
            continue;
        };

        tokio::select! {
            changed = providers.changed() => changed?,
            failed = reconcile(&leader, &provider, revision) => failed?,
        }
    }
}

async fn reconcile(leader: &Leader<DnsRecords>, provider: &Provider, revision: u64) -> TaskResult {
    let server = &leader.server;
    let settings = &provider.settings;
    let cache_time = SignedDuration::from_secs(i64::from(settings.ttl_seconds + settings.propagation_seconds));
    let mut zones: Vec<_> = settings.zones.iter().cloned().map(ZoneSync::new).collect();
    let mut survey = Survey::default();
    let mut status = stored::status(server).await?;

    loop {
        // A leader that is cut off sees the other machines as lost, and must not withdraw them.
        let wanted = survey.wanted(leader, settings).await?;
        server.store.barrier().await?;

        let mut next = Status { revision, ..Status::default() };
        let mut error = Some(RESTORED.to_owned());
        if provider.owner.cluster_id == server.store.cluster_id() {
            let rounds: Vec<_> = zones.iter_mut().map(|zone| zone.round(provider, &wanted.hosts)).collect();
            let observed = join_all(rounds).await;
            next.records = status.records.clone();
            next.records.retain(|name, _| wanted.hosts.contains_key(name));
            next.records.extend(observed.into_iter().flatten());
            error = zones.iter().find_map(|sync| Some(format!("{}: {}", sync.zone, sync.error.as_ref()?)));
        }

        let now = Timestamp::now();
        next.failure =
            error.map(|error| Failure { since: status.failure.as_ref().map_or(now, |first| first.since), error });
        next.withdrawn = withdrawn(&wanted, &status, &next, now + cache_time);
        if next != status {
            stored::write_status(server, &next, leader.leading.term).await?;
            report_obstacles(leader, &wanted, &status, &next).await;
            status = next;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Tenants cannot read the status, so a name's object gets an event.
async fn report_obstacles(leader: &Leader<DnsRecords>, wanted: &Wanted, before: &Status, after: &Status) {
    let notes = after.records.iter().filter_map(|(name, state)| {
        let is_new = before.records.get(name).is_none_or(|known| known.obstacle != state.obstacle);
        let obstacle = state.obstacle.as_ref().filter(|_| is_new)?;
        Some(EventNote {
            message: format!("{name} gets no DNS record: {obstacle}"),
            ..wanted.hosts.get(name)?.note.clone()?
        })
    });
    let notes: Vec<_> = notes.take(EVENTS_PER_ROUND_MAX).collect();

    let client = leader.leading.client(MANAGER);
    for note in &notes {
        leader.leading.events.record(&client, note, "dns").await;
    }
}

/// The leaving machines that no record lists any longer, except where nothing else serves. Caches have a record that
/// has changed in this round until `expiry`.
fn withdrawn(wanted: &Wanted, before: &Status, after: &Status, expiry: Timestamp) -> BTreeMap<String, Timestamp> {
    let lists = |status: &Status, addresses: &BTreeSet<IpAddr>| {
        wanted.hosts.iter().any(|(name, host)| {
            let has_others = !host.addresses.is_empty() && host.addresses.is_disjoint(addresses);
            has_others
                && status
                    .records
                    .get(name)
                    .is_some_and(|state| state.is_owned && !state.addresses.is_disjoint(addresses))
        })
    };

    let mut withdrawn = BTreeMap::new();
    for (machine, addresses) in wanted.leaving.iter().filter(|(_, addresses)| !lists(after, addresses)) {
        let known = before.withdrawn.get(machine).copied().unwrap_or_default();
        withdrawn.insert(machine.clone(), if lists(before, addresses) { expiry } else { known });
    }
    withdrawn
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_reconcile::records::Host;
    use skiff_routes::dns::NameStatus;

    #[test]
    fn a_machine_waits_only_for_records_that_can_do_without_it() {
        let set = |digits: &str| digits.bytes().map(|digit| IpAddr::from([192, 0, 2, digit])).collect::<BTreeSet<_>>();
        let status = |digits: &str| {
            let state = NameStatus { addresses: set(digits), is_owned: true, ..NameStatus::default() };
            Status { records: [("a".into(), state)].into(), ..Status::default() }
        };

        for (serving, before, after, expected) in [
            ("2", "12", "12", None),
            ("2", "12", "2", Some(Timestamp::MAX)),
            ("9", "9", "9", Some(Timestamp::UNIX_EPOCH)),
            ("1", "1", "1", Some(Timestamp::UNIX_EPOCH)),
        ] {
            let hosts = [("a".into(), Host { addresses: set(serving), ..Host::default() })].into();
            let wanted = Wanted { hosts, leaving: [("s1".into(), set("1"))].into() };

            let found = withdrawn(&wanted, &status(before), &status(after), Timestamp::MAX);
            assert_eq!(found.get("s1").copied(), expected, "{serving} {before} {after}");
        }
    }
}
