//! Renders the content of configMap, secret, downwardAPI and projected volumes.

use crate::desired::DesiredState;
use crate::objects::Key;
use crate::spec::budget::Budget;
use crate::spec::fields::{DownwardContext, field};
use crate::spec::resources::{NodeCapacity, containers, inherit_limits, resource_field};
use crate::storage::atomic::{File, Files};
use crate::traits::TokenRequest;
use k8s_openapi::api::core::v1::{
    Container, DownwardAPIVolumeFile, KeyToPath, Pod, ServiceAccountTokenProjection, Volume,
};
use skiff_objects::messages;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The token requests for a pod's projected volumes.
pub fn token_requests(pod: &Pod) -> Vec<TokenRequest> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let sources = spec
        .volumes
        .iter()
        .flatten()
        .filter_map(|volume| volume.projected.as_ref())
        .flat_map(|projected| projected.sources.iter().flatten());
    let tokens = sources.filter_map(|source| source.service_account_token.as_ref());

    let account = spec.service_account_name.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| "default".into());
    tokens
        .map(|token| TokenRequest {
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            service_account: account.clone(),
            audience: token.audience.clone().unwrap_or_default(),
            expiration_seconds: token.expiration_seconds.unwrap_or(3600),
            pod_name: pod.metadata.name.clone().unwrap_or_default(),
            pod_uid: pod.metadata.uid.clone().unwrap_or_default(),
        })
        .collect()
}

/// The inputs for rendering.
pub struct Sources<'a> {
    pub pod: &'a Pod,
    pub desired: &'a DesiredState,
    pub situation: &'a DownwardContext,
    /// For resource fields.
    pub node: NodeCapacity,
    /// Tokens by audience and expiration.
    pub tokens: &'a BTreeMap<(String, i64), String>,
}

/// The files of one volume while they are collected.
struct Output<'a, 'b> {
    files: Files<'a>,
    default_mode: i32,
    budget: &'b Budget,
}

/// The selected keys of a ConfigMap or Secret.
struct Selection<'a> {
    name: &'a str,
    items: &'a [KeyToPath],
    optional: bool,
}

impl<'a> Selection<'a> {
    fn new(name: &'a str, items: Option<&'a [KeyToPath]>, optional: Option<bool>) -> Selection<'a> {
        Selection { name, items: items.unwrap_or_default(), optional: optional == Some(true) }
    }

    fn missing(&self, kind: &str) -> Result<(), String> {
        if self.optional { Ok(()) } else { Err(messages::missing_source(kind, self.name)) }
    }
}

impl<'a> Output<'a, '_> {
    fn add(
        &mut self,
        path: &'a str,
        bytes: Cow<'a, [u8]>,
        mode: Option<i32>,
        owner: Option<u32>,
    ) -> Result<(), String> {
        // Files and directories occupy entire pages, in memory and on disk.
        let page_bytes = skiff_daemon::memory::page_bytes();
        let pages = bytes.len().div_ceil(page_bytes).max(1) + path.matches('/').count();
        self.budget.charge(pages * page_bytes)?;
        self.files.insert(path, File { bytes, mode: mode.unwrap_or(self.default_mode) as u32, owner });
        Ok(())
    }

    /// Adds the selected keys of an object, or all `entries` if none is selected.
    fn select(
        &mut self,
        kind: &str,
        selection: &Selection<'a>,
        mut entries: impl Iterator<Item = (&'a String, &'a [u8])>,
        get: impl Fn(&str) -> Option<&'a [u8]>,
    ) -> Result<(), String> {
        if selection.items.is_empty() {
            return entries.try_for_each(|(key, bytes)| self.add(key, bytes.into(), None, None));
        }
        selection.items.iter().try_for_each(|item| match get(&item.key) {
            Some(bytes) => self.add(&item.path, bytes.into(), item.mode, None),
            None if selection.optional => Ok(()),
            None => Err(format!("{kind} {:?} references non-existent key: {}", selection.name, item.key)),
        })
    }
}

impl<'a> Sources<'a> {
    /// Renders a volume's files, charging each to `budget`.
    pub fn render(&self, volume: &'a Volume, budget: &Budget) -> Result<Files<'a>, String> {
        let mut output = Output { files: Files::new(), default_mode: 0o644, budget };
        if let Some(source) = &volume.config_map {
            output.default_mode = source.default_mode.unwrap_or(0o644);
            self.config_map(&mut output, &Selection::new(&source.name, source.items.as_deref(), source.optional))?;
        } else if let Some(source) = &volume.secret {
            output.default_mode = source.default_mode.unwrap_or(0o644);
            let name = source.secret_name.as_deref().unwrap_or_default();
            self.secret(&mut output, &Selection::new(name, source.items.as_deref(), source.optional))?;
        } else if let Some(source) = &volume.downward_api {
            output.default_mode = source.default_mode.unwrap_or(0o644);
            self.downward(&mut output, source.items.as_deref())?;
        } else if let Some(source) = &volume.projected {
            output.default_mode = source.default_mode.unwrap_or(0o644);
            for part in source.sources.iter().flatten() {
                if let Some(part) = &part.config_map {
                    self.config_map(&mut output, &Selection::new(&part.name, part.items.as_deref(), part.optional))?;
                } else if let Some(part) = &part.secret {
                    self.secret(&mut output, &Selection::new(&part.name, part.items.as_deref(), part.optional))?;
                } else if let Some(part) = &part.downward_api {
                    self.downward(&mut output, part.items.as_deref())?;
                } else if let Some(part) = &part.service_account_token {
                    self.token(&mut output, part)?;
                } else {
                    return Err("a projected source of a kind that this node cannot provide".into());
                }
            }
        }
        Ok(output.files)
    }

    fn key(&self, name: &str) -> Key {
        (self.pod.metadata.namespace.clone().unwrap_or_default(), name.to_owned())
    }

    fn config_map(&self, output: &mut Output<'a, '_>, selection: &Selection<'a>) -> Result<(), String> {
        let Some(map) = self.desired.config_maps.get(&self.key(selection.name)) else {
            return selection.missing("configmap");
        };
        let text = map.data.iter().flatten().map(|(key, value)| (key, value.as_bytes()));
        let binary = map.binary_data.iter().flatten().map(|(key, value)| (key, value.0.as_slice()));
        output.select("configmap", selection, text.chain(binary), |key| {
            let text = map.data.as_ref().and_then(|data| data.get(key)).map(String::as_bytes);
            text.or_else(|| Some(map.binary_data.as_ref()?.get(key)?.0.as_slice()))
        })
    }

    fn secret(&self, output: &mut Output<'a, '_>, selection: &Selection<'a>) -> Result<(), String> {
        let Some(secret) = self.desired.secrets.get(&self.key(selection.name)) else {
            return selection.missing("secret");
        };
        let entries = secret.data.iter().flatten().map(|(key, value)| (key, value.0.as_slice()));
        output.select("secret", selection, entries, |key| Some(secret.data.as_ref()?.get(key)?.0.as_slice()))
    }

    fn downward(&self, output: &mut Output<'a, '_>, items: Option<&'a [DownwardAPIVolumeFile]>) -> Result<(), String> {
        for item in items.unwrap_or_default() {
            let value = if let Some(reference) = &item.field_ref {
                field(self.pod, &reference.field_path, self.situation, true)?
            } else if let Some(reference) = &item.resource_field_ref {
                let name = reference.container_name.as_deref().unwrap_or_default();
                let container = containers(self.pod).find(|container| container.name == name);
                let container = container.ok_or_else(|| format!("container {name:?} not found"))?;
                resource_field(
                    &inherit_limits(container, self.pod),
                    &reference.resource,
                    reference.divisor.as_ref(),
                    self.node,
                )?
            } else {
                continue;
            };
            output.add(&item.path, value.into_bytes().into(), item.mode, None)?;
        }
        Ok(())
    }

    /// As in the kubelet, the token has mode 0600 if the pod specifies a user or group to own it.
    fn token(&self, output: &mut Output<'a, '_>, part: &'a ServiceAccountTokenProjection) -> Result<(), String> {
        let key = (part.audience.clone().unwrap_or_default(), part.expiration_seconds.unwrap_or(3600));
        let token = self.tokens.get(&key).ok_or_else(|| "no service account token was issued".to_owned())?;
        let owner = common_user(self.pod);
        let mode = owner.or(fs_group(self.pod)).map(|_| 0o600);
        output.add(&part.path, token.as_bytes().into(), mode, owner)
    }
}

/// The `runAsUser` of all containers, if they have the same one.
fn common_user(pod: &Pod) -> Option<u32> {
    let pod_user = pod.spec.as_ref()?.security_context.as_ref().and_then(|context| context.run_as_user);
    let user = |container: &Container| {
        container.security_context.as_ref().and_then(|context| context.run_as_user).or(pod_user)
    };
    let first = user(containers(pod).next()?)?;
    u32::try_from(first).ok().filter(|_| containers(pod).all(|container| user(container) == Some(first)))
}

/// The pod's `fsGroup`.
pub fn fs_group(pod: &Pod) -> Option<u32> {
    u32::try_from(pod.spec.as_ref()?.security_context.as_ref()?.fs_group?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use std::sync::Arc;

    #[test]
    fn volume_sources_are_rendered_to_files() {
        let mut desired = DesiredState::default();
        let map = json!({"data": {"a": "1", "b": "2"}, "binaryData": {"c": "AA=="}});
        desired.config_maps.insert(("n".into(), "cm".into()), Arc::new(skiff_json::from_value(map).unwrap()));
        let tokens = BTreeMap::from([(("api".to_owned(), 600), "token".to_owned())]);

        let check = |volume: skiff_json::Value, expected: Result<&[(&str, &str, u32)], &str>| {
            let mut volume = volume;
            volume["name"] = json!("v");
            let pod: Pod = skiff_json::from_value(
                json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"containers": [], "volumes": [volume]}}),
            )
            .unwrap();
            let situation = DownwardContext::default();
            let sources = Sources {
                pod: &pod,
                desired: &desired,
                situation: &situation,
                node: NodeCapacity::default(),
                tokens: &tokens,
            };
            let actual =
                sources.render(&pod.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0], &Budget::new("it", 1 << 20));

            match expected {
                Ok(files) => {
                    let files: Files<'_> = files
                        .iter()
                        .map(|(path, text, mode)| {
                            (*path, File { bytes: text.as_bytes().into(), mode: *mode, owner: None })
                        })
                        .collect();
                    assert_eq!(actual, Ok(files), "{volume}");
                }
                Err(part) => assert!(actual.as_ref().is_err_and(|error| error.contains(part)), "{actual:?}"),
            }
        };

        check(json!({"configMap": {"name": "cm"}}), Ok(&[("a", "1", 0o644), ("b", "2", 0o644), ("c", "\0", 0o644)]));
        check(
            json!({"configMap": {"name": "cm", "defaultMode": 256, "items": [{"key": "a", "path": "x/y", "mode": 511}, {"key": "b", "path": "z"}]}}),
            Ok(&[("x/y", "1", 0o777), ("z", "2", 0o400)]),
        );
        check(json!({"configMap": {"name": "no"}}), Err("configmap \"no\" not found"));
        check(json!({"configMap": {"name": "no", "optional": true}}), Ok(&[]));
        check(json!({"configMap": {"name": "cm", "items": [{"key": "no", "path": "x"}]}}), Err("non-existent key: no"));
        check(json!({"secret": {"secretName": "no"}}), Err("secret \"no\" not found"));
        check(
            json!({"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}}),
            Ok(&[("name", "p", 0o644)]),
        );
        check(
            json!({"projected": {"sources": [{"serviceAccountToken": {"audience": "api", "expirationSeconds": 600, "path": "t"}},
                {"configMap": {"name": "cm", "items": [{"key": "a", "path": "a"}]}}]}}),
            Ok(&[("a", "1", 0o644), ("t", "token", 0o644)]),
        );
    }

    #[test]
    fn a_token_has_an_owner_only_if_all_containers_share_one() {
        let check = |pod: Option<i64>, own: [Option<i64>; 2], expected: Option<u32>| {
            let [main, init] = own.map(|user| json!([{"securityContext": {"runAsUser": user}}]));
            let spec = json!({"securityContext": {"runAsUser": pod}, "containers": main, "initContainers": init});
            assert_eq!(common_user(&skiff_json::from_value(json!({"spec": spec})).unwrap()), expected, "{spec}");
        };

        check(Some(5), [None, None], Some(5));
        check(None, [Some(6), Some(6)], Some(6));
        check(Some(5), [None, Some(0)], None);
        check(None, [Some(6), None], None);
    }
}
