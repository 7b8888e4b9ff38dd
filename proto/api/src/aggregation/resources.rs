//! Converts a remote server's APIResourceList to aggregated discovery entries.

use skiff_json::{Map, Value, json};

/// The resources of a group version, each with its subresources.
pub fn entries(resource_list: &Value, group: &str, version: &str) -> Vec<Value> {
    let resources = resource_list["resources"].as_array().map(Vec::as_slice).unwrap_or_default();
    let name = |resource: &Value| resource["name"].as_str().unwrap_or_default().to_owned();
    let or_default =
        |value: &Value, default: &str| json!(value.as_str().filter(|text| !text.is_empty()).unwrap_or(default));
    let kind = |resource: &Value| {
        let group = or_default(&resource["group"], group);
        let version = or_default(&resource["version"], version);
        json!({"group": group, "version": version, "kind": resource["kind"]})
    };
    let verbs = |resource: &Value| if resource["verbs"].is_array() { resource["verbs"].clone() } else { json!([]) };

    let mut entries: Vec<(String, Map)> = Vec::new();
    for resource in resources.iter().filter(|resource| !name(resource).contains('/')) {
        let scope = if resource["namespaced"] == true { "Namespaced" } else { "Cluster" };
        let mut entry = Map::from_iter([
            ("resource".to_owned(), json!(name(resource))),
            ("responseKind".to_owned(), kind(resource)),
            ("scope".to_owned(), json!(scope)),
            ("singularResource".to_owned(), json!(resource["singularName"].as_str().unwrap_or_default())),
            ("verbs".to_owned(), verbs(resource)),
        ]);
        for key in ["shortNames", "categories"] {
            if let Some(names) = resource[key].as_array().filter(|names| !names.is_empty()) {
                entry.insert(key.to_owned(), json!(names));
            }
        }
        entries.push((name(resource), entry));
    }

    for resource in resources {
        let name = name(resource);
        let Some((parent, child)) = name.split_once('/') else { continue };
        let Some((_, entry)) = entries.iter_mut().find(|(name, _)| name == parent) else { continue };
        let subresource = json!({"subresource": child, "responseKind": kind(resource), "verbs": verbs(resource)});
        if let Some(list) = entry.entry("subresources").or_insert_with(|| json!([])).as_array_mut() {
            list.push(subresource);
        }
    }

    entries.into_iter().map(|(_, entry)| Value::Object(entry)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subresources_are_nested_under_their_resource() {
        let resource_list = json!({"resources": [
            {"name": "ships/status", "singularName": "", "namespaced": true, "kind": "Ship", "verbs": ["get"]},
            {"name": "ships", "singularName": "ship", "namespaced": true, "kind": "Ship", "verbs": ["get", "list"], "shortNames": ["sh"]},
            {"name": "ships/scale", "namespaced": true, "group": "autoscaling", "version": "v1", "kind": "Scale", "verbs": ["get"]},
            {"name": "lost/status", "kind": "Lost"},
        ]});
        let ship_kind = json!({"group": "sea", "version": "v1", "kind": "Ship"});
        let expected = json!([{
            "resource": "ships", "responseKind": ship_kind, "scope": "Namespaced", "singularResource": "ship", "verbs": ["get", "list"],
            "shortNames": ["sh"],
            "subresources": [
                {"subresource": "status", "responseKind": ship_kind, "verbs": ["get"]},
                {"subresource": "scale", "responseKind": {"group": "autoscaling", "version": "v1", "kind": "Scale"}, "verbs": ["get"]},
            ],
        }]);

        assert_eq!(json!(entries(&resource_list, "sea", "v1")), expected);
        assert_eq!(entries(&json!("odd"), "sea", "v1"), Vec::<Value>::new());
    }
}
