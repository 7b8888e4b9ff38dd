//! Creates the built-in StorageClass and IngressClass at startup, or removes them if their component is disabled.

use super::bootstrap;
use crate::client::{Client, Select};
use crate::components::call::delete_options::DeleteOptions;
use skiff_api::kinds;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::ingress;
use skiff_storage::local_volumes;
use skiff_types::meta;

struct Class {
    object: Value,
    default_annotation: &'static str,
    is_disabled: bool,
}

fn classes(client: &Client) -> [Class; 2] {
    let disabled = client.state.config.disabled;
    [
        Class {
            object: local_volumes::class(),
            default_annotation: "storageclass.kubernetes.io/is-default-class",
            is_disabled: disabled.local_path,
        },
        Class { object: ingress::class(), default_annotation: ingress::DEFAULT, is_disabled: disabled.ingress },
    ]
}

/// A new class becomes the default only if there is none. Existing classes are not modified.
pub async fn create_missing(client: &Client) -> Result<(), Status> {
    for mut class in classes(client).into_iter().filter(|class| !class.is_disabled) {
        let kind = kinds::builtin().of_object(&class.object).ok_or_else(Status::no_such_resource)?;
        let existing = client.list(&kind, &Select::all()).await?.items;
        if existing.iter().any(|other| meta::annotation(other, class.default_annotation) == Some("true")) {
            meta::set_annotation(&mut class.object, class.default_annotation, "false");
        }

        bootstrap::ensure(client, &kind.group, &kind.plural, "", class.object).await?;
    }
    Ok(())
}

/// A class of the same name with other settings stays. It is another controller's or the operator's, and enabling the
/// component would not bring back, for example, its `reclaimPolicy: Retain`.
pub async fn remove_disabled(client: &Client) -> Result<(), Status> {
    for class in classes(client).into_iter().filter(|class| class.is_disabled) {
        let kind = kinds::builtin().of_object(&class.object).ok_or_else(Status::no_such_resource)?;
        let name = meta::name(&class.object);
        let found = client.find(&kind, "", name).await?;
        let Some(found) = found.filter(|found| meta::equal_except(found, &class.object, &["metadata"])) else {
            continue;
        };

        let options = DeleteOptions { uid: Some(meta::uid(&found).into()), ..Default::default() };
        client.delete(&kind, "", name, &options).await?;
        tracing::info!("removed the {} {name}, because its component is disabled", kind.kind);
    }
    Ok(())
}
