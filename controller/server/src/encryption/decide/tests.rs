//! Simulation tests of the distribution and rotation of encryption-at-rest keys, without a store. Every interleaving
//! must converge, and no server may encrypt with a key that another lacks.

use super::*;
use skiff_identity::encryption::EncryptionKey;
use skiff_identity::handover::{KeyRequest, respond as hand};
use std::collections::BTreeMap;

#[derive(Default)]
struct Server {
    keys: EncryptionKeys,
    request: Option<KeyRequest>,
    away: bool,
}

struct World {
    records: KeyRecords,
    servers: BTreeMap<MemberId, Server>,
    leader: MemberId,
    prefixes: Vec<String>,
    /// The key of each written value; `None` for plaintext.
    stored: Vec<Option<KeyId>>,
}

impl World {
    /// Creates servers of which the first `with` have the cluster's keys and the others none.
    fn new(servers: u64, with_keys: u64) -> World {
        let keys = EncryptionKeys::generate().unwrap();
        let new_server = |id| {
            (
                id,
                Server {
                    keys: if id <= with_keys { keys.clone() } else { EncryptionKeys::default() },
                    ..Server::default()
                },
            )
        };
        World {
            records: KeyRecords::default(),
            servers: (1..=servers).map(new_server).collect(),
            leader: servers,
            prefixes: vec!["/secrets/".into()],
            stored: vec![None],
        }
    }

    /// Runs one step of one server. Returns false if it was idle.
    fn step(&mut self, me: MemberId) -> bool {
        let members: Vec<_> = self.servers.keys().copied().collect();
        let server = self.servers.get_mut(&me).unwrap();
        // Any server that may encrypt does so at every step, under the current plan, as the store requires.
        if follows(self.records.plan.as_ref(), &server.keys) {
            self.stored.push(server.keys.current);
            self.stored.sort();
            self.stored.dedup();
        }

        let input = KeySyncInput {
            me,
            leads: self.leader == me,
            members: &members,
            records: &self.records,
            keys: &server.keys,
            request_key: server.request.as_ref().map(KeyRequest::public),
            prefixes: &self.prefixes,
        };
        let Some(action) = next(&input) else { return false };

        let records = &mut self.records;
        match action {
            KeyAction::Take(id) => {
                let given = records.given.remove(&(me, id)).unwrap();
                server.keys.add(server.request.take().unwrap().decrypt(&given).unwrap());
            }
            KeyAction::Drop(id) => drop(records.given.remove(&(me, id))),
            KeyAction::Request => server.request = Some(KeyRequest::new().unwrap()),
            KeyAction::Use(id) => server.keys.current = Some(id),
            KeyAction::Forget(id) => {
                assert!(!self.stored.contains(&Some(id)), "an object is still encrypted with {id}");
                server.keys.remove(id);
            }
            KeyAction::Report(held) => {
                if held.asks.is_none() {
                    server.request = None;
                }
                records.servers.insert(me, held);
            }
            KeyAction::Give { id, member, to } => {
                let given = hand(server.keys.get(id).unwrap(), &to).unwrap();
                records.given.insert((member, id), given);
            }
            KeyAction::Generate => server.keys.add(EncryptionKey::generate().unwrap()),
            KeyAction::Plan(plan) => {
                let begins = plan.in_use && records.plan.as_ref().is_some_and(|before| !before.in_use);
                records.plan = Some(plan.clone());
                // Every server can decrypt whatever is written from now on.
                assert!(!begins || self.servers.values().all(|s| s.keys.contains(plan.key)));
            }
            KeyAction::Replace(plan) => {
                assert!(!self.stored.contains(&Some(plan.key)));
                let key = EncryptionKey::generate().unwrap();
                server.keys.add(key.clone());
                records.plan = Some(KeyPlan { key: key.id, in_use: false, rewritten: Vec::new(), ..plan });
            }
            KeyAction::Rewrite(plan) => {
                self.stored = vec![Some(plan.key)];
                records.plan = Some(KeyPlan { rewritten: self.prefixes.clone(), ..plan });
            }
            KeyAction::Clear(member) => {
                records.servers.remove(&member);
                records.given.retain(|(m, _), _| *m != member);
            }
        }
        true
    }

    /// Runs steps in an order chosen by `seed` until all servers are idle.
    fn settle(&mut self, seed: u64) {
        let mut random = skiff_test_support::Random::new(seed);
        for _ in 0..5000 {
            let ids: Vec<_> = self.servers.iter().filter(|(_, s)| !s.away).map(|(id, _)| *id).collect();
            let first = random.index(ids.len());
            // Try the other servers only if the chosen one is idle.
            if !ids[first..].iter().chain(&ids[..first]).any(|id| self.step(*id)) {
                return;
            }
        }
        panic!("it does not come to rest: {:?}", self.records);
    }

    fn rotate(&mut self, by: MemberId) -> KeyId {
        let key = EncryptionKey::generate().unwrap();
        self.servers.get_mut(&by).unwrap().keys.add(key.clone());
        // Like the admin request, write the plan and the server's record together.
        self.records.servers.get_mut(&by).unwrap().keys.push(key.id);
        let plan = self.records.plan.as_mut().unwrap();
        (plan.key, plan.in_use, plan.rewritten) = (key.id, false, Vec::new());
        key.id
    }

    /// Asserts that all servers and all data use the plan's key.
    fn assert_done(&self) -> KeyId {
        let plan = self.records.plan.clone().unwrap();
        assert!(plan.in_use && plan.rewritten == self.prefixes, "{plan:?}");
        assert!(self.servers.values().all(|s| s.keys.current == Some(plan.key)), "{:?}", self.records);
        assert!(self.stored.iter().all(|key| *key == Some(plan.key)));
        assert!(self.records.given.is_empty() && self.records.servers.values().all(|held| held.asks.is_none()));
        plan.key
    }
}

#[test]
fn converges_on_one_key_from_any_state() {
    for seed in 0..50 {
        // A single server; one with joined servers; an older cluster without keys; one where a server lost its key
        // file.
        for (servers, with_keys) in [(1, 1), (3, 3), (1, 0), (3, 0), (3, 2), (3, 1)] {
            let mut world = World::new(servers, with_keys);
            world.settle(seed);
            world.assert_done();
        }
    }
}

#[test]
fn rotation_waits_for_down_but_not_removed_servers() {
    for seed in 0..50 {
        let mut world = World::new(3, 3);
        world.settle(seed);
        let old = world.assert_done();

        world.servers.get_mut(&2).unwrap().away = true;
        let new = world.rotate(1);
        world.settle(seed);
        assert!(!world.records.plan.as_ref().unwrap().in_use, "a server is away that could not read it");
        assert_eq!(world.servers[&1].keys.current, Some(old));

        if seed % 2 == 0 {
            world.servers.get_mut(&2).unwrap().away = false;
        } else {
            world.servers.remove(&2);
        }
        world.settle(seed);
        assert_eq!(world.assert_done(), new);
        assert!(world.servers.values().all(|s| s.keys.contains(old)), "old snapshots stay readable");

        world.records.plan.as_mut().unwrap().forgotten.push(old);
        world.settle(seed);
        assert!(world.servers.values().all(|s| !s.keys.contains(old)));
        world.assert_done();
    }
}

#[test]
fn server_with_old_keys_catches_up_before_writing() {
    for seed in 0..50 {
        let mut world = World::new(3, 3);
        world.settle(seed);
        let before = world.servers[&1].keys.clone();

        let new = world.rotate(1);
        world.settle(seed);
        if seed % 2 == 0 {
            world.records.plan.as_mut().unwrap().forgotten.extend(before.current);
            world.settle(seed);
        }

        world.servers.insert(4, Server { keys: before, ..Server::default() });
        assert!(!follows(world.records.plan.as_ref(), &world.servers[&4].keys));
        world.settle(seed);
        assert_eq!(world.assert_done(), new);
    }
}

#[test]
fn key_request_survives_restart() {
    let mut world = World::new(3, 3);
    world.settle(0);
    world.rotate(1);

    // Run until the response, which the restarted server can no longer decrypt.
    while !world.records.given.keys().any(|(member, _)| *member == 2) {
        let moved = [2, 1].iter().fold(false, |moved, id| moved | world.step(*id));
        assert!(moved, "{:?}", world.records);
    }

    world.servers.get_mut(&2).unwrap().request = None;
    world.settle(0);
    world.assert_done();
}

#[test]
fn encrypts_newly_listed_resource() {
    let mut world = World::new(1, 1);
    world.settle(0);

    world.prefixes.push("/configmaps/".into());
    world.stored.push(None);
    world.settle(0);
    world.assert_done();
}

#[test]
fn a_key_that_no_server_has_is_replaced() {
    let mut world = World::new(3, 3);
    world.settle(0);
    let lost = world.assert_done();

    world.stored = vec![None];
    for server in world.servers.values_mut() {
        server.keys = EncryptionKeys::default();
    }

    world.settle(0);
    assert_ne!(world.assert_done(), lost);
}
