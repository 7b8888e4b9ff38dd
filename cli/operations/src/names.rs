//! Parses resource arguments such as `pods`, `pod web-1`, `pod/web-1 svc/web` and `pods,services`.

use crate::discovery::{Discovery, Resource};
use anyhow::{Context as _, bail};
use skiff_client::kinds::{Pod, PodExt as _, PodPhase, ResourceExt as _};
use skiff_client::{Api, Selector};
use skiff_json::Value;

/// A resource, and an object name unless the entire collection is selected.
pub type ResourceRef<'d> = (&'d Resource, Option<String>);

/// Resolves resource arguments. An empty list is an error.
pub fn resolve<'d>(discovery: &'d Discovery, arguments: &[String]) -> anyhow::Result<Vec<ResourceRef<'d>>> {
    let Some(first) = arguments.first() else {
        bail!("you must specify a resource; for example: pods, deployment/web, or svc web");
    };

    if arguments.iter().any(|argument| argument.contains('/')) {
        let resolve_one = |argument: &String| {
            let (kind, name) =
                argument.split_once('/').filter(|(kind, name)| !kind.is_empty() && !name.is_empty()).with_context(
                    || format!("{argument:?} is used with TYPE/NAME arguments, so it must be written as TYPE/NAME too"),
                )?;
            anyhow::Ok((discovery.find(kind)?, Some(name.to_owned())))
        };
        return arguments.iter().map(resolve_one).collect();
    }

    let mut kinds = Vec::new();
    for argument in first.split(',').filter(|argument| !argument.is_empty()) {
        kinds.extend(discovery.kinds(argument)?);
    }
    if arguments.len() == 1 {
        return Ok(kinds.into_iter().map(|kind| (kind, None)).collect());
    }
    Ok(kinds.into_iter().flat_map(|kind| arguments[1..].iter().map(move |name| (kind, Some(name.clone())))).collect())
}

/// Resolves arguments that must name exactly one object.
pub fn resolve_one<'d>(discovery: &'d Discovery, arguments: &[String]) -> anyhow::Result<(&'d Resource, String)> {
    match resolve(discovery, arguments)?.as_slice() {
        [(kind, Some(name))] => Ok((*kind, name.clone())),
        [(_, None)] => bail!("specify which one: TYPE/NAME or TYPE NAME"),
        _ => bail!("one object at a time"),
    }
}

/// Resolves `POD` or `TYPE/NAME` to a pod name. A workload or Service resolves to its first running pod.
pub async fn pod(api: &Api, argument: &str) -> anyhow::Result<String> {
    let Some((kind, name)) = argument.split_once('/') else { return Ok(argument.to_owned()) };
    let discovery = Discovery::load(api).await?;
    let resource = discovery.find(kind)?;
    if resource.kind == "Pod" {
        return Ok(name.to_owned());
    }
    let object = resource.objects(api, Some(&api.namespace)).get(name).await?;
    let pods = api.namespaced::<Pod>(&api.namespace).list(&pod_selector(argument, &object)?).await?;
    Ok(best_pod(&pods).with_context(|| format!("{argument} has no pods"))?.name().to_owned())
}

/// Selects the pods of the workload or Service that the user called `owner`.
pub fn pod_selector(owner: &str, object: &Value) -> anyhow::Result<Selector> {
    selector_of(object).map(Selector::labels).with_context(|| format!("{owner} selects no pods"))
}

/// Prefers a pod that runs, is not terminating, and is Ready.
pub fn best_pod(pods: &[Pod]) -> Option<&Pod> {
    pods.iter().min_by_key(|pod| (pod.phase() != PodPhase::Running, pod.is_being_deleted(), !pod.is_ready()))
}

/// The label selector of a workload or Service, as a query.
pub fn selector_of(object: &Value) -> Option<String> {
    let selector = &object["spec"]["selector"];
    let expressions = selector["matchExpressions"].as_array();
    let labels = selector["matchLabels"].as_object().or_else(|| selector.as_object().filter(|_| expressions.is_none()));

    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut pairs: Vec<String> =
        labels.into_iter().flatten().map(|(key, value)| format!("{key}={}", text(value))).collect();
    pairs.extend(expressions.into_iter().flatten().map(|expression| {
        let values: Vec<_> = expression["values"].as_array().into_iter().flatten().map(text).collect();
        match text(&expression["operator"]).to_lowercase().as_str() {
            "exists" => text(&expression["key"]),
            "doesnotexist" => format!("!{}", text(&expression["key"])),
            operator => format!("{} {operator} ({})", text(&expression["key"]), values.join(",")),
        }
    }));
    (!pairs.is_empty()).then(|| pairs.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::tests::sample;
    use skiff_json::json;

    #[test]
    fn arguments_resolve_to_resources_and_names() {
        let discovery = sample();
        let check = |arguments: &[&str], expected: Result<&[&str], &str>| {
            let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
            let found = resolve(&discovery, &arguments);
            let found = found.map_err(|e| e.to_string()).map(|list| {
                list.iter().map(|(r, n)| format!("{} {}", r.plural, n.as_deref().unwrap_or("*"))).collect::<Vec<_>>()
            });
            let expected = expected.map(|e| e.iter().map(ToString::to_string).collect()).map_err(String::from);

            assert_eq!(found, expected);
        };

        check(&["po"], Ok(&["pods *"]));
        check(&["po,no"], Ok(&["pods *", "nodes *"]));
        check(&["pod", "a", "b"], Ok(&["pods a", "pods b"]));
        check(&["pod/a", "deploy/b"], Ok(&["pods a", "deployments b"]));
        check(&["all"], Ok(&["pods *", "deployments *"]));
        check(&["pod/a", "b"], Err("\"b\" is used with TYPE/NAME arguments, so it must be written as TYPE/NAME too"));
        check(&["ship"], Err("the server doesn't have a resource type \"ship\""));
    }

    #[test]
    fn selector_is_read_from_workloads_and_services() {
        let check = |object: Value, expected: Option<&str>| assert_eq!(selector_of(&object).as_deref(), expected);
        check(json!({"spec": {"selector": {"matchLabels": {"a": "b", "c": "d"}}}}), Some("a=b,c=d"));
        check(json!({"spec": {"selector": {"app": "web"}}}), Some("app=web"));

        let expressions =
            json!([{"key": "a", "operator": "In", "values": ["b", "c"]}, {"key": "d", "operator": "Exists"}]);
        check(json!({"spec": {"selector": {"matchExpressions": expressions}}}), Some("a in (b,c),d"));
        check(json!({"spec": {}}), None);
    }
}
