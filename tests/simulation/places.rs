//! Simulation scenario for scheduling: standalone pods with placement constraints, and nodes that may or may not accept
//! them.

use crate::clients::{self, kind};
use crate::objects::{self, app};
use crate::order::NAMESPACE;
use crate::world::World;
use skiff_api::status::Status;
use skiff_json::{Value, json};

const NAMES: [&str; 3] = ["web", "db", "queue"];

pub async fn begin(world: &mut World) {
    clients::ensure_namespace(world, NAMESPACE).await.ok();
}

pub async fn act(world: &mut World) {
    let name = world.rng.pick(&NAMES).unwrap_or("web");
    let (what, result) = match world.rng.below(100) {
        0..50 => ("creates pods", create(world, name).await),
        50..68 => ("deletes a pod", clients::delete_pod(world).await),
        68..86 => ("cordons", clients::cordon(world).await),
        _ => ("taints", clients::taint(world).await),
    };
    clients::report(world, what, name, result).await;
}

/// Creates several identical pods.
async fn create(world: &mut World, name: &str) -> Result<(), Status> {
    let pod = pod(world, name);
    for _ in 0..world.rng.between(1, 5) {
        world.admin.create(&kind("", "pods"), NAMESPACE, pod.clone()).await?;
    }
    Ok(())
}

fn pod(world: &mut World, name: &str) -> Value {
    let cpu = world.rng.pick(&[50, 100, 300, 450]).unwrap_or(50);
    let container = json!({"name": "c", "image": "i", "ports": [{"containerPort": 80}], "resources": {"requests": {"cpu": format!("{cpu}m")}}});
    let mut spec = json!({"terminationGracePeriodSeconds": 10, "containers": [container]});
    objects::add_constraints(&mut world.rng, app(name), &mut spec);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": format!("{name}-"), "labels": {"app": app(name)}}, "spec": spec})
}
