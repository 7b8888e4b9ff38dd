//! Serves the cluster's addresses to any authenticated client. It needs no quorum.

use crate::ServerState;
use crate::messaging::router::{Call, Router};
use crate::state::features::VirtualIpApi;
use crate::state::health_inputs::Inputs;
use skiff_health_controller::network;
use skiff_routes::addresses::{ClusterAddresses, Reach, VirtualIpStatus};
use std::net::{IpAddr, SocketAddr};

pub(crate) fn routes(router: &mut Router<VirtualIpApi>) {
    router.json(&skiff_routes::addresses::GET, async |Call { server, .. }| {
        let virtual_ip = server.virtual_ip.get().map(|ip| status(&server, &server.health_inputs, ip));
        if virtual_ip.as_ref().is_some_and(|status| status.reach == Reach::Pending) {
            server.health_inputs.refresh.notify_one();
        }
        Ok(ClusterAddresses { servers: server.servers(), virtual_ip })
    });
}

pub fn status(server: &ServerState, inputs: &Inputs, ip: IpAddr) -> VirtualIpStatus {
    let mut claims = server.virtual_ip.others(ip);
    claims.insert(server.store.id(), server.virtual_ip.own.borrow().clone());
    let mut members = server.store.members();
    members.sort_by(|a, b| a.name.cmp(&b.name));

    let api = SocketAddr::new(ip, server.options.listen.port()).to_string();
    let mut status = VirtualIpStatus { address: ip.to_string(), api, ..Default::default() };
    for member in members {
        let Some(claim) = claims.get(&member.id).filter(|claim| claim.address == status.address) else { continue };
        if claim.holds {
            status.holders.push(member.name.clone());
        }
        if !claim.problem.is_empty() {
            status.problems.push(format!("{}: {}", member.name, claim.problem));
        }
        if claim.rank > 0 {
            status.candidates.push(member.name);
        }
    }

    status.reach = network::reach(ip, &status.holders, &inputs.probes.borrow());
    status
}
