//! Decides from `deploy.update_config` and a service's data whether its old and new pods may run at once.

use crate::fields::Fields;
use crate::output::{Context, Draft, UpdateOrder};
use anyhow::bail;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::path::Path;

/// Files often share one `deploy` section among all services, and a lock file with a PID does not keep a second
/// container out of a database's folder.
const DATABASE_IMAGES: &str = "cassandra clickhouse-server cockroach couchdb elasticsearch etcd influxdb mariadb mongo \
    mongodb mysql neo4j opensearch percona pgvector postgis postgres postgresql rabbitmq redis timescaledb valkey";
const DATABASE_FOLDERS: [&str; 4] = ["/var/lib/postgresql", "/var/lib/mysql", "/var/opt/mssql", "/data/db"];

/// What two pods of a service would both use.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Shared {
    Nothing,
    Files,
    Database,
    /// A device, or a port of the node.
    Hardware,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Strategy {
    /// Kubernetes' default, which replaces a quarter at a time.
    Rolling,
    StartOne,
    StopOne,
    StopAll,
}

fn choose(order: Option<UpdateOrder>, shared: Shared, replicas: u32) -> Strategy {
    match (order, shared) {
        (_, Shared::Database | Shared::Hardware) => Strategy::StopAll,
        (Some(UpdateOrder::StartFirst), _) => Strategy::StartOne,
        (None, Shared::Nothing) => Strategy::Rolling,
        // The volume's node may have no room for a further pod.
        _ if replicas > 1 => Strategy::StopOne,
        _ => Strategy::StopAll,
    }
}

pub fn read_update_config(context: &mut Context<'_>, draft: &mut Draft, deploy: &mut Fields) -> anyhow::Result<()> {
    let mut update = deploy.mapping("update_config")?;
    match update.text("order")?.as_deref() {
        None => {}
        Some("stop-first") => draft.order = Some(UpdateOrder::StopFirst),
        // A guest with data may have decided already.
        Some("start-first") if !draft.is_global && draft.order != Some(UpdateOrder::StopFirst) => {
            draft.order = Some(UpdateOrder::StartFirst);
        }
        Some(_) => {
            update.rest.insert("order".into(), Value::Null);
        }
    }
    if draft.order.is_some() || draft.has_data {
        update.rest.retain(|key, value| key != "parallelism" || *value != 1);
    }

    match update.text("failure_action")?.as_deref() {
        Some("rollback") => draft.service.rolls_back = true,
        None | Some("pause") => {}
        Some("continue") => {
            update.rest.insert("failure_action".into(), Value::Null);
        }
        Some(other) => bail!("{}: {other:?} is not rollback, pause or continue", update.at("failure_action")),
    }

    for key in update.rest.keys() {
        context.warn(format!("{} is not supported and has no effect", update.at(key)));
    }
    Ok(())
}

fn is_database(container: &Value) -> bool {
    let last_part = meta::str_at(container, &["image"]).rsplit('/').next().unwrap_or_default();
    let name = last_part.split([':', '@']).next().unwrap_or_default();
    let is_its_folder = |mount: &Value| {
        let target = Path::new(meta::str_at(mount, &["mountPath"]));
        mount["readOnly"] != true && DATABASE_FOLDERS.iter().any(|folder| target.starts_with(folder))
    };

    DATABASE_IMAGES.split(' ').any(|known| known == name)
        || meta::list_at(container, &["volumeMounts"]).iter().any(is_its_folder)
}

fn shared_by(draft: &Draft) -> Shared {
    if draft.has_data && draft.guests.iter().chain([&draft.container]).any(is_database) {
        Shared::Database
    } else if draft.is_exclusive {
        Shared::Hardware
    } else if draft.has_data {
        Shared::Files
    } else {
        Shared::Nothing
    }
}

/// The `strategy` of the service's Deployment.
pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> Value {
    let shared = shared_by(draft);
    let strategy = choose(draft.order, shared, draft.replicas);

    if strategy == Strategy::StopAll {
        draft.service.could_start_first = draft.order.is_none() && shared == Shared::Files;
        draft.service.stops_for_steps =
            shared == Shared::Database || (draft.has_data && draft.order == Some(UpdateOrder::StopFirst));
    }
    if strategy == Strategy::StopAll && draft.order == Some(UpdateOrder::StartFirst) {
        let cause = match shared {
            Shared::Database => "two databases on the same files would damage them",
            _ => "two containers cannot share its devices or its ports of the node",
        };
        context.warn(format!("{} has no effect, because {cause}", draft.fields.at("deploy.update_config.order")));
    }

    match strategy {
        Strategy::Rolling => json!({"type": "RollingUpdate"}),
        Strategy::StartOne => json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}),
        Strategy::StopOne => json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}),
        Strategy::StopAll => json!({"type": "Recreate"}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use UpdateOrder::{StartFirst, StopFirst};

    #[test]
    fn pods_share_data_only_if_the_file_allows_it() {
        for (order, shared, replicas, expected) in [
            (None, Shared::Nothing, 1, Strategy::Rolling),
            (None, Shared::Files, 1, Strategy::StopAll),
            (None, Shared::Files, 2, Strategy::StopOne),
            (None, Shared::Database, 2, Strategy::StopAll),
            (Some(StartFirst), Shared::Files, 1, Strategy::StartOne),
            (Some(StartFirst), Shared::Database, 1, Strategy::StopAll),
            (Some(StartFirst), Shared::Hardware, 1, Strategy::StopAll),
            (Some(StopFirst), Shared::Nothing, 1, Strategy::StopAll),
            (Some(StopFirst), Shared::Nothing, 3, Strategy::StopOne),
        ] {
            assert_eq!(choose(order, shared, replicas), expected, "{order:?} {shared:?} {replicas}");
        }
    }
}
