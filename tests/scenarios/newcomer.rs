//! Tests a new user's first CLI session: `skiff up`, an image, a Deployment with a Service, and `skiff down`, with
//! nothing left behind.

use crate::local::Local;
use anyhow::ensure;

pub fn brings_up_deploys_takes_down() -> anyhow::Result<()> {
    let local = Local::new("newcomer")?;
    let output = local.run(&["up", "--servers", "1", "--agents", "2", "--dir", local.dir()])?;
    ensure!(output.contains("export KUBECONFIG="), "{output}");

    let nodes = local.run(&["get", "nodes"])?;
    ensure!(nodes.matches(" Ready").count() == 2, "up returned before every node was Ready:\n{nodes}");

    local.demo_image()?;
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/demo/web.yaml");
    local.run(&["apply", "-f", manifest])?;
    local.until(&["get", "deployment", "web"], |d| d.contains("3/3"))?;
    let pods = local.run(&["get", "pods", "-o", "wide"])?;
    ensure!(pods.contains("a1") && pods.contains("a2"), "not spread over both nodes:\n{pods}");

    local.run(&["delete", "-f", manifest])?;
    local.until(&["get", "pods"], |pods| !pods.contains("web-"))?;

    local.wait_until_quiet()?;
    local.down()?;
    ensure!(!local.dir.exists(), "the folder is still there");
    Ok(())
}
