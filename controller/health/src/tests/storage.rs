//! The incident to which a problem of replicated storage belongs.

use super::{World, check};
use skiff_storage::status::{Health, Status};

fn degrade(world: &mut World) {
    let status = Status { health: Health::Degraded, ..Status::default() };
    let problem = crate::storage::problem(&status, world.seen.now);
    world.server("s1", |health| health.problems.extend(problem));
}

#[test]
fn a_missing_copy_stays_part_of_its_machines_incident_while_it_catches_up() {
    let repair = |world: &mut World, seconds| {
        world.report("a1", |health| health.faults = vec!["its network is broken".into()]);
        degrade(world);
        world.evaluate();

        world.report("a1", |_| {});
        world.wait(seconds);
    };

    check(|world| repair(world, 10), &["Warning StorageDegraded Storage <- Machine a1"]);
    check(|world| repair(world, 40), &["Warning StorageDegraded Storage"]);
}
