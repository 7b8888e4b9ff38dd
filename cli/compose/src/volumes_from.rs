//! `volumes_from`: gives a service the volumes and bind mounts of other services.

use crate::fields::Fields;
use crate::names::dns_label;
use crate::output::{Context, Draft, HOSTNAME};
use anyhow::{bail, ensure};
use skiff_json::Value;
use skiff_types::meta;
use std::path::Path;

/// The services that a service takes mounts from, and whether these become read-only.
pub fn sources(fields: &mut Fields) -> anyhow::Result<Vec<(String, bool)>> {
    let path = fields.at("volumes_from");
    let parse = |entry: &String| match entry.split_once(':') {
        None => Ok((entry.clone(), false)),
        Some((name, mode @ ("ro" | "rw"))) => Ok((name.to_owned(), mode == "ro")),
        Some(_) => bail!("{path}: {entry:?} is not SERVICE[:ro]; name a service of this project"),
    };
    fields.texts("volumes_from")?.iter().map(parse).collect()
}

/// `earlier` has the pods of the services that it depends on. The service's own mounts win, then the last source's.
pub fn convert(context: &mut Context<'_>, draft: &mut Draft, earlier: &[Draft]) -> anyhow::Result<()> {
    let path = draft.fields.at("volumes_from");
    for (name, is_read_only) in sources(&mut draft.fields)?.into_iter().rev() {
        let label = dns_label(&name);
        let found = earlier.iter().find_map(|pod| {
            let mut containers = pod.guests.iter().chain([&pod.container]);
            Some((pod, containers.find(|container| container["name"] == label.as_str())?))
        });
        let Some((source, container)) = found else {
            bail!("{path}: {name} does not start before this service; list its volumes under `volumes`")
        };

        for mount in meta::list_at(container, &["volumeMounts"]) {
            let target = Path::new(meta::str_at(mount, &["mountPath"]));
            let is_at_target = |mount: &Value| Path::new(meta::str_at(mount, &["mountPath"])) == target;
            let is_taken = meta::list_at(&draft.container, &["volumeMounts"]).iter().any(is_at_target);
            let volume = meta::list_at(&source.pod, &["volumes"]).iter().find(|found| found["name"] == mount["name"]);
            // As in Docker, a tmpfs is not shared.
            let Some(volume) = volume.filter(|volume| !is_taken && volume.get("emptyDir").is_none()) else { continue };

            let shown = target.display();
            ensure!(
                volume.get("ephemeral").is_none(),
                "{path}: each pod of {name} has its own {shown}; name the volume"
            );
            if volume.get("configMap").or(volume.get("secret")).is_some() {
                context.warn(format!("{path}: {shown} of {name} is a copy, which is not shared; mount it here too"));
                continue;
            }
            if let Some(node) = volume.get("hostPath").and(source.pod["nodeSelector"][HOSTNAME].as_str()) {
                draft.select_nodes(HOSTNAME, node)?;
            }

            let mut mount = mount.clone();
            if is_read_only {
                mount["readOnly"] = true.into();
            }
            crate::volumes::add(draft, volume.clone(), mount, false);
        }
    }
    Ok(())
}
