//! Simulated nodes. After random delays they start bound pods, report them ready, and stop deleted ones. Pods can fail,
//! and one machine may never return.

use crate::clients::kind;
use crate::invariants::replaced;
use crate::members::is_member;
use crate::rng::Rng;
use crate::world::{Event, World};
use crate::{claims, jobs};
use skiff_apiserver::{Client, DeleteOptions, PatchType, UserInfo};
use skiff_failover::fencing::{LAPSED_MS, LEASE, LEASE_MS, LEASED, LEASES};
use skiff_json::{Value, json};
use skiff_view::{Change, Key, Lease, Pod};
use std::collections::BTreeMap;

pub struct Node {
    pub name: String,
    pub zone: &'static str,
    /// Its machine is off, or cut off.
    pub down: bool,
    /// The time at which it went down.
    pub down_ms: i64,
    /// Its lease has expired and has not been renewed.
    needs_lease: bool,
    /// Its heartbeats have been missing for too long.
    pub silent: bool,
    is_registered: bool,
}

impl Node {
    /// Its lease has expired, which stops the pods that run under it.
    fn is_lease_expired(&self, now_ms: i64) -> bool {
        self.down && now_ms - self.down_ms >= LEASE_MS as i64
    }
}

pub struct Nodes {
    pub list: Vec<Node>,
    /// No node fails in this seed.
    pub steady: bool,
    /// The machine that never returns.
    dead: Option<usize>,
    addresses: u32,
    /// The termination time of each terminating pod, by UID.
    ends_ms: BTreeMap<String, i64>,
    /// The exit time and exit code of each running Job pod, by UID.
    pub programs: BTreeMap<String, (i64, i32)>,
}

/// A node's capacity in millicores and pods.
pub const CPU_MILLIS: i64 = 1000;
pub const PODS_MAX: i64 = 7;
/// How long to wait before removing the machine that never returns.
const GIVEN_UP_MS: i64 = 60_000;

impl Nodes {
    pub fn new(rng: &mut Rng) -> Nodes {
        let count = rng.between(2, 5) as usize;
        let node = |n: usize| Node {
            name: format!("n{n}"),
            zone: if n.is_multiple_of(2) { "east" } else { "west" },
            down: true,
            down_ms: 0,
            needs_lease: false,
            silent: false,
            is_registered: false,
        };
        let list = (0..count).map(node).collect();
        let steady = rng.chance(500);
        Nodes { list, steady, dead: None, addresses: 0, ends_ms: BTreeMap::new(), programs: BTreeMap::new() }
    }

    pub fn index(&self, name: &str) -> Option<usize> {
        self.list.iter().position(|node| node.name == name)
    }

    pub fn is_up(world: &World, node: usize) -> bool {
        !world.nodes.list[node].down
    }

    /// Schedules the node to sync a pod that changed.
    pub fn on_pod_change(world: &mut World, change: &Change) {
        let (Some(node), Some(pod)) = (&change.nodes[1], &change.after) else { return };
        let Some(index) = world.nodes.index(node) else { return };
        let key = change.key.clone();
        let uid = pod.uid.clone();
        let wait = 20 + world.rng.below(1500) as i64;
        world.after(wait, Event::Pod(index, key, uid));
    }

    fn client(world: &World, node: usize) -> Client {
        let name = format!("system:node:{}", world.nodes.list[node].name);
        world.api.client(UserInfo::new(name, ["system:nodes", "system:authenticated"])).with_manager("skiff-agent")
    }

    /// Performs the next step for a pod.
    pub async fn pod(world: &mut World, node: usize, key: &Key, uid: &str) {
        if world.nodes.list[node].down {
            return;
        }
        let Some(pod) = world.truth.pods.get(key).filter(|p| p.identity.uid == uid).cloned() else {
            return;
        };
        if pod.is_deleting() {
            return Nodes::end(world, node, key, uid).await;
        }

        Nodes::follow_lease(world, node, key, &pod).await;
        if pod.is_suspected {
            let conditions = json!([{"type": skiff_failover::suspicion::SUSPECTED, "status": "False"}]);
            Nodes::report_pod_status(world, node, key, uid, json!({"conditions": conditions}), "confirms").await;
        }
        if jobs::is_job_pod(&pod) && pod.is_ready() && !pod.is_finished() {
            return jobs::works(world, node, key, &pod).await;
        }

        let is_here = claims::are_here(&world.truth, &world.nodes.list[node].name, &pod);
        if pod.is_finished() || pod.is_ready() || !is_here {
            return;
        }
        if is_member(&pod) && !Nodes::starts(world, node, key, uid) {
            return;
        }
        let is_broken = Nodes::is_broken(world, key).await;
        if is_broken && pod.ip.is_some() {
            return;
        }

        world.nodes.addresses += 1;
        let new = format!("10.42.{}.{}", world.nodes.addresses / 250, world.nodes.addresses % 250 + 1);
        let address = pod.ip.as_deref().map_or(new, str::to_owned);
        let now = skiff_types::meta::format_time(world.now());
        let ready = if is_broken { "False" } else { "True" };
        let condition = |name: &str, status: &str| json!({"type": name, "status": status, "lastTransitionTime": now});
        let mut status = json!({"phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
            "conditions": [condition("Initialized", "True"), condition("ContainersReady", ready), condition("Ready", ready)]});
        if pod.ip.is_none() {
            status["startTime"] = json!(now);
        }
        Nodes::report_pod_status(world, node, key, uid, status, "runs").await;
    }

    /// Arms or releases a pod's lease, and confirms it.
    async fn follow_lease(world: &mut World, node: usize, key: &Key, pod: &Pod) {
        let uid = &pod.identity.uid;
        world.members.set_leased(uid, pod.lease != Lease::None);
        if pod.lease == Lease::Requested {
            let object = world.admin.find(&kind("", "pods"), &key.namespace, &key.name).await.ok().flatten();
            let request = object.unwrap_or_default()["metadata"]["annotations"][LEASE].take();
            let conditions = json!([{"type": LEASED, "status": "True", "message": request}]);
            Nodes::report_pod_status(world, node, key, uid, json!({"conditions": conditions}), "leases").await;
        }
    }

    /// Whether a member may start on its node. If not yet, a retry is scheduled.
    fn starts(world: &mut World, node: usize, key: &Key, uid: &str) -> bool {
        let name = &world.nodes.list[node].name;
        let is_granted = || world.leader.as_ref().is_some_and(|leader| leader.grants_lease(world.epoch, name));
        if world.nodes.list[node].needs_lease && !is_granted() {
            world.after(250, Event::Pod(node, key.clone(), uid.to_owned()));
            return false;
        }
        world.nodes.list[node].needs_lease = false;
        let now_ms = world.now_ms;
        let nodes = &world.nodes.list;
        world.members.starts(key, uid, node, |on| nodes[on].is_lease_expired(now_ms));
        true
    }

    /// Whether a pod has the version that never becomes ready.
    async fn is_broken(world: &World, key: &Key) -> bool {
        let pod = world.admin.find(&kind("", "pods"), &key.namespace, &key.name).await.ok().flatten();
        pod.is_some_and(|pod| pod["metadata"]["annotations"]["version"] == "broken")
    }

    /// Stops a pod, at once or after a shutdown delay.
    async fn end(world: &mut World, node: usize, key: &Key, uid: &str) {
        let takes = if world.rng.chance(300) { world.rng.between(2000, 6000) as i64 } else { 0 };
        let now_ms = world.now_ms;
        let ends = *world.nodes.ends_ms.entry(uid.to_owned()).or_insert(now_ms + takes);
        if now_ms < ends {
            return world.after(ends - now_ms, Event::Pod(node, key.clone(), uid.to_owned()));
        }

        world.members.ended(key, uid);
        jobs::stopped(world, node, key, uid).await;
        let options = DeleteOptions { grace_seconds: Some(0), uid: Some(uid.into()), ..Default::default() };
        let client = Nodes::client(world, node);
        let result = client.delete(&kind("", "pods"), &key.namespace, &key.name, &options).await;
        world.log(&format!("node {node} ended {key}: {:?}", result.err().map(|s| s.message)));
    }

    pub async fn report_pod_status(world: &mut World, node: usize, key: &Key, uid: &str, status: Value, what: &str) {
        let patch = json!({"metadata": {"uid": uid}, "status": status});
        let client = Nodes::client(world, node);
        let pods = kind("", "pods");
        let result = client.patch(&pods, &key.namespace, &key.name, "status", PatchType::Strategic, &patch).await;
        world.log(&format!("node {node} {what} {key}: {:?}", result.err().map(|s| s.message)));
    }

    /// Makes a random pod temporarily unready or permanently failed.
    pub async fn inject_pod_fault(world: &mut World) {
        if world.calm {
            return;
        }
        world.soon(6000, Event::PodFault);

        let up =
            |pod: &Pod| world.nodes.list.iter().position(|n| Some(n.name.as_str()) == pod.node.as_deref() && !n.down);
        let ready = world.truth.pods.iter().filter(|(_, pod)| pod.is_ready() && !pod.is_deleting());
        let ready: Vec<_> =
            ready.filter_map(|(key, pod)| Some((up(pod)?, key.clone(), pod.identity.uid.clone()))).collect();
        let chosen = world.rng.below(ready.len() as u64) as usize;
        let Some((node, key, uid)) = ready.get(chosen).cloned() else { return };

        let now = skiff_types::meta::format_time(world.now());
        let conditions = json!([{"type": "Ready", "status": "False", "lastTransitionTime": now}]);
        match world.rng.chance(500) {
            true => {
                Nodes::report_pod_status(
                    world,
                    node,
                    &key,
                    &uid,
                    json!({"conditions": conditions}),
                    "loses contact with",
                )
                .await
            }
            false => {
                world.members.ended(&key, &uid);
                let status = json!({"phase": "Failed", "reason": "Evicted", "conditions": conditions});
                Nodes::report_pod_status(world, node, &key, &uid, status, "gives up").await;
            }
        }
    }

    pub fn fail(world: &mut World, node: usize) {
        if world.calm || world.nodes.list[node].down {
            return;
        }
        // The failure is detected if heartbeats stay missing long enough.
        let silent = world.rng.chance(800);
        Nodes::go_down(world, node, silent);
        world.soon(12_000, Event::NodeRecovers(node));
        let next = world.rng.below(world.nodes.list.len() as u64) as usize;
        world.soon(20_000, Event::NodeFails(next));
        // Failures can be correlated across machines.
        if world.rng.chance(300) {
            world.soon(500, Event::NodeFails(next));
        }
    }

    fn go_down(world: &mut World, node: usize, silent: bool) {
        world.log(&format!("node {node} leaves"));
        let now_ms = world.now_ms;
        let state = &mut world.nodes.list[node];
        if !state.down {
            state.down_ms = now_ms;
        }
        state.down = true;
        state.silent = silent;
        world.after(500, Event::Judge);
        world.after(LAPSED_MS as i64, Event::Judge);
        world.checks.node_fault(now_ms);
    }

    /// Ends the faults. All nodes return, except sometimes one.
    pub async fn calm(world: &mut World) {
        if world.nodes.list.len() > 2 && world.rng.chance(600) {
            let node = world.rng.below(world.nodes.list.len() as u64) as usize;
            world.nodes.dead = Some(node);
            Nodes::go_down(world, node, true);
            world.after(GIVEN_UP_MS, Event::NodeRemoved(node));
        }
        for node in 0..world.nodes.list.len() {
            Nodes::recover(world, node).await;
        }
    }

    /// Deletes the dead node, whose pods must have been replaced by now.
    pub async fn removed(world: &mut World, node: usize) -> Result<(), crate::invariants::Violation> {
        let name = world.nodes.list[node].name.clone();
        replaced(&world.truth, &name)?;
        // Deleting a Node asserts that its machine is off.
        world.members.power_off(node);
        let result = world.admin.delete(&kind("", "nodes"), "", &name, &Default::default()).await;
        world.log(&format!("node {node} is given up: {:?}", result.err().map(|s| s.message)));
        world.after(100, Event::Judge);
        Ok(())
    }

    pub async fn recover(world: &mut World, node: usize) {
        if !world.nodes.list[node].down || world.nodes.dead == Some(node) {
            return;
        }

        let name = world.nodes.list[node].name.clone();
        let zone = world.nodes.list[node].zone;
        world.log(&format!("node {node} joins"));
        let nodes = kind("", "nodes");
        let client = Nodes::client(world, node);
        if !world.nodes.list[node].is_registered {
            let object = json!({"apiVersion": "v1", "kind": "Node",
                "metadata": {"name": name, "annotations": {LEASES: "true"}, "labels": {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}}});
            let created = client.create(&nodes, "", object).await;
            world.nodes.list[node].is_registered = created.is_ok();
            world.log(&format!("node {node} registers: {:?}", created.err().map(|s| s.message)));
        }

        Nodes::report(world, node).await;
        let now_ms = world.now_ms;
        let state = &mut world.nodes.list[node];
        let has_ended = world.play.has_members() && state.is_lease_expired(now_ms);
        state.needs_lease |= has_ended;
        state.down = false;
        state.silent = false;
        if has_ended {
            world.members.freeze(node);
        }
        world.after(100, Event::Judge);
        claims::check_disks(world);

        let pods: Vec<(Key, String, bool)> = world
            .truth
            .pods_on(&name)
            .map(|(key, pod)| {
                (key.clone(), pod.identity.uid.clone(), is_member(pod) && pod.lease == Lease::Armed && pod.is_ready())
            })
            .collect();
        for (key, uid, ran) in pods {
            if has_ended && ran {
                let conditions = json!([{"type": "Ready", "status": "False"}]);
                Nodes::report_pod_status(world, node, &key, &uid, json!({"conditions": conditions}), "has frozen")
                    .await;
            }
            world.soon(1000, Event::Pod(node, key, uid));
        }
    }

    /// The control plane marked a node Unknown. If the node is up, it reports its status again.
    pub fn on_node_change(world: &mut World, change: &Change) {
        let node = world.truth.nodes.get(&change.key);
        let conditions = node.iter().flat_map(|n| n.status.iter()).flat_map(|s| s.conditions.iter().flatten());
        let unknown = conditions.into_iter().any(|c| c.type_ == "Ready" && c.status == "Unknown");
        let index = world.nodes.list.iter().position(|n| n.name == change.key.name && !n.down);
        if let Some(index) = index.filter(|_| unknown) {
            world.soon(300, Event::NodeReports(index));
        }
    }

    /// A node reports that it is ready.
    pub async fn report(world: &mut World, node: usize) {
        let amounts = json!({"cpu": format!("{CPU_MILLIS}m"), "memory": "1Gi", "pods": PODS_MAX.to_string()});
        let now = skiff_types::meta::format_time(world.now());
        let client = Nodes::client(world, node);
        let name = world.nodes.list[node].name.clone();
        let patch = json!({"status": {"capacity": amounts, "allocatable": amounts,
            "conditions": [{"type": "Ready", "status": "True", "reason": "AgentReady", "lastHeartbeatTime": now, "lastTransitionTime": now}]}});
        let result = client.patch(&kind("", "nodes"), "", &name, "status", PatchType::Strategic, &patch).await;
        world.log(&format!("node {node} is ready: {:?}", result.err().map(|s| s.message)));
    }
}
