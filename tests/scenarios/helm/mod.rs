//! Helm itself, with the chart beside this file: a release is installed, tested, upgraded, refused, rolled back and taken away. Helm 3 merges by itself, Helm 4 applies.

use crate::busybox;
use crate::kubectl::Kubectl;
use crate::local::Local;
use anyhow::{Context as _, ensure};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/helm/chart");

/// The programs that `SKIFF_HELM` names (paths with `:` between). Debian has none, so a run that must be complete may say that there is none: by an empty value.
pub fn all() -> Vec<String> {
    let named = std::env::var("SKIFF_HELM");
    assert!(named.is_ok() || std::env::var("CI").as_deref() != Ok("true"), "no Helm; name one by SKIFF_HELM");
    let found: Vec<String> = named.unwrap_or_default().split_terminator(':').map(str::to_owned).collect();
    if found.is_empty() {
        eprintln!("ignored: the scenario of Helm needs the program; name one by SKIFF_HELM");
    }
    found
}

pub fn releases(local: &Local) -> anyhow::Result<()> {
    busybox::image(local)?;
    for program in all() {
        // Helm finds its cluster and its namespace as kubectl does.
        release(&Kubectl::of(local, &program, "harbour"), &Kubectl::newest(local, "harbour")?).context(program)?;
    }
    Ok(())
}

fn release(helm: &Kubectl, k: &Kubectl) -> anyhow::Result<()> {
    let upgrade = |more: &str| format!("upgrade --install port '{CHART}' --wait --timeout 2m {more}");
    helm.says(&upgrade("--create-namespace"), &["STATUS: deployed", "REVISION: 1"])?;
    k.says("get deployment/web berth/north", &["1/1", "north"])?;
    let password = || k.run("get secret password -o jsonpath={.data.password}");
    let drawn = password()?;

    k.run("label deployment web by=hand")?;
    helm.says(&upgrade("--set greeting=moin,berth=false"), &["REVISION: 2"])?;
    helm.says("test port --logs --timeout 2m", &["Succeeded", "moin"])?;
    k.says("get deployment web --show-labels", &["by=hand"])?;
    k.refused("get berth north", &["not found"])?;
    ensure!(password()? == drawn, "the chart did not find its Secret");

    helm.refused(&upgrade("--set migration=false"), &["pre-upgrade hooks failed"])?;
    helm.says("rollback port 1 --wait --timeout 2m", &["success"])?;
    k.says("get deployment/web berth/north -o yaml", &["echo ahoy", "metres: 12"])?;
    helm.refused(&upgrade("--no-hooks --set metres=0"), &["should be greater than or equal to 1"])?;

    helm.says("uninstall port --wait --timeout 2m", &["uninstalled"])?;
    k.says("get deployments,services,secrets,berths", &["No resources found"])?;
    k.run("delete namespace/harbour crd/berths.harbour.example.com").map(drop)
}
