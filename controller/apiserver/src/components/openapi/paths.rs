//! Generates the `paths` of an OpenAPI document from the kind registry. kubectl uses them to look up a path's kind and
//! parameters before it applies. Client generators derive class and method names from the tags and operation IDs.

use skiff_api::Kind;
use skiff_api::openapi::list_name;
use skiff_api::registry::Registry;
use skiff_api::schema::openapi_name;
use skiff_json::{Map, Value, json};

/// All paths of the kinds of one group and version.
pub fn of(kinds: &Registry, version: &str) -> Value {
    let mut paths = Map::new();
    for kind in kinds.served().iter().filter(|kind| kind.api_version() == version) {
        let root = match kind.group.as_str() {
            "" => format!("/api/{}", kind.version),
            group => format!("/apis/{group}/{}", kind.version),
        };
        let scope = if kind.namespaced { "/namespaces/{namespace}" } else { "" };
        let collection = format!("{root}{scope}/{}", kind.plural);
        let item = format!("{collection}/{{name}}");

        if kind.namespaced && kind.has_verb("list") {
            add_path(
                &mut paths,
                &format!("{root}/{}", kind.plural),
                kind,
                &[("get", "list")],
                &path_kind_of(kind),
                false,
            );
        }
        let collection_verbs = [("get", "list"), ("post", "create"), ("delete", "deletecollection")];
        add_path(&mut paths, &collection, kind, &collection_verbs, &path_kind_of(kind), kind.namespaced);
        let item_verbs = [("get", "get"), ("put", "update"), ("patch", "patch"), ("delete", "delete")];
        add_path(&mut paths, &item, kind, &item_verbs, &path_kind_of(kind), kind.namespaced);

        for subresource in &kind.subresources {
            let group = if subresource.group.is_empty() { kind.group.clone() } else { subresource.group.clone() };
            let version =
                if subresource.version.is_empty() { kind.version.clone() } else { subresource.version.clone() };
            let is_published = kinds.for_subresource(&group, &version, &subresource.kind).is_some();
            let path_kind = PathKind {
                group,
                version,
                kind: subresource.kind.clone(),
                verbs: subresource.verbs.clone(),
                is_published,
            };
            let path = format!("{item}/{}", subresource.name);
            if subresource.name == "proxy" {
                add_path(&mut paths, &path, kind, PROXY_METHODS, &path_kind, kind.namespaced);
                add_path(&mut paths, &format!("{path}/{{path}}"), kind, PROXY_METHODS, &path_kind, kind.namespaced);
                continue;
            }
            let verbs = [("get", "get"), ("put", "update"), ("patch", "patch"), ("post", "create")];
            add_path(&mut paths, &path, kind, &verbs, &path_kind, kind.namespaced);
        }
    }

    Value::Object(paths)
}

/// The methods that a proxy forwards, with the verbs that authorize them.
const PROXY_METHODS: &[(&str, &str)] = &[
    ("get", "get"),
    ("put", "update"),
    ("post", "create"),
    ("delete", "delete"),
    ("options", "get"),
    ("head", "get"),
    ("patch", "patch"),
];

/// The kind and verbs of a path.
struct PathKind {
    group: String,
    version: String,
    kind: String,
    verbs: Vec<String>,
    /// Whether its schema is in the document. Those of exec, proxy and similar paths are not.
    is_published: bool,
}

fn path_kind_of(kind: &Kind) -> PathKind {
    PathKind {
        group: kind.group.clone(),
        version: kind.version.clone(),
        kind: kind.kind.clone(),
        verbs: kind.verbs.clone(),
        is_published: true,
    }
}

fn add_path(
    paths: &mut Map,
    path: &str,
    kind: &Kind,
    verbs: &[(&str, &str)],
    path_kind: &PathKind,
    is_namespaced: bool,
) {
    let mut operations = Map::new();
    for (method, verb) in verbs.iter().filter(|(_, verb)| path_kind.verbs.iter().any(|supported| supported == verb)) {
        let mut operation = operation(path, kind, method, verb, path_kind);
        // Go clients drop an empty list when they write a document again, and upstream's round-trip test compares the
        // two.
        if let Some(members) = operation.as_object_mut() {
            members.retain(|_, member| *member != json!([]));
        }
        operations.insert(method.to_string(), operation);
    }
    if operations.is_empty() {
        return;
    }

    let mut parameters = Vec::new();
    if path.contains("{name}") {
        parameters.push(path_parameter("name", &format!("name of the {}", kind.kind)));
    }
    if path.contains("{path}") {
        parameters.push(path_parameter("path", "path to the proxied resource"));
    }
    if is_namespaced {
        parameters.push(path_parameter("namespace", "namespace of the object"));
    }
    if !parameters.is_empty() {
        operations.insert("parameters".into(), json!(parameters));
    }

    paths.insert(path.into(), Value::Object(operations));
}

fn path_parameter(name: &str, description: &str) -> Value {
    json!({"name": name, "in": "path", "required": true, "description": description, "schema": {"type": "string", "uniqueItems": true}})
}

fn query_parameter(name: &str) -> Value {
    let schema = match name {
        "limitBytes" | "ports" | "sinceSeconds" | "tailLines" => json!({"type": "integer"}),
        "follow" | "previous" | "stderr" | "stdin" | "stdout" | "timestamps" | "tty" => json!({"type": "boolean"}),
        "limit" | "timeoutSeconds" | "gracePeriodSeconds" => json!({"type": "integer", "uniqueItems": true}),
        "watch" | "allowWatchBookmarks" | "sendInitialEvents" | "force" => {
            json!({"type": "boolean", "uniqueItems": true})
        }
        _ => json!({"type": "string", "uniqueItems": true}),
    };
    json!({"name": name, "in": "query", "schema": schema})
}

/// The operation of a stream or proxy path.
fn connect_operation(path: &str, kind: &Kind, method: &str, path_kind: &PathKind) -> Value {
    let parameters: &[&str] = match path.rsplit('/').next() {
        Some("log") => &["container", "follow", "limitBytes", "previous", "sinceSeconds", "tailLines", "timestamps"],
        Some("exec") => &["command", "container", "stderr", "stdin", "stdout", "tty"],
        Some("attach") => &["container", "stderr", "stdin", "stdout", "tty"],
        Some("portforward") => &["ports"],
        _ => &[],
    };
    let (action, id_prefixes) =
        if path.ends_with("}/log") { ("get", ("read", "")) } else { ("connect", ("connect", method)) };
    json!({
        "operationId": operation_id(id_prefixes, path, kind),
        "parameters": parameters.iter().map(|name| query_parameter(name)).collect::<Vec<_>>(),
        "tags": [tag(kind)],
        "responses": {"200": {"description": "OK", "content": {"*/*": {"schema": {"type": "string"}}}}},
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind": {"group": path_kind.group, "version": path_kind.version, "kind": path_kind.kind},
    })
}

/// `core_v1`, `rbacAuthorization_v1`.
fn tag(kind: &Kind) -> String {
    let group = if kind.group.is_empty() { "core" } else { kind.group.trim_end_matches(".k8s.io") };
    let mut words = group.split(['.', '-']);
    format!("{}{}_{}", words.next().unwrap_or_default(), words.map(capitalize).collect::<String>(), kind.version)
}

/// An operation ID such as `deleteCoreV1CollectionNamespacedPod`, from the words before and after the group.
fn operation_id((before, after): (&str, &str), path: &str, kind: &Kind) -> String {
    let group: String = tag(kind).split('_').map(capitalize).collect();
    let (scope, suffix) = if path.contains("{namespace}") {
        ("Namespaced", "")
    } else {
        ("", if kind.namespaced { "ForAllNamespaces" } else { "" })
    };
    let subresource = capitalize(&path.split_once("{name}/").unwrap_or_default().1.replace("{path}", "WithPath"));
    format!("{before}{group}{}{scope}{}{subresource}{suffix}", capitalize(after), kind.kind)
}

/// A generated client only decodes responses whose codes are listed here.
fn responses(verb: &str, object: &Value) -> Value {
    let json_response = |description: &str, schema: &Value| json!({"description": description, "content": {"application/json": {"schema": schema}}});
    match verb {
        "create" | "update" | "patch" => {
            json!({"200": json_response("OK", object), "201": json_response("Created", object)})
        }
        // A Status, or the object being deleted.
        "delete" | "deletecollection" => json!({"200": json_response("OK", &json!({"type": "object"}))}),
        _ => json!({"200": json_response("OK", object)}),
    }
}

fn operation(path: &str, kind: &Kind, method: &str, verb: &str, path_kind: &PathKind) -> Value {
    if !path_kind.is_published || path.ends_with("{name}/log") {
        return connect_operation(path, kind, method, path_kind);
    }

    let list_parameters = [
        "allowWatchBookmarks",
        "continue",
        "fieldSelector",
        "labelSelector",
        "limit",
        "resourceVersion",
        "resourceVersionMatch",
        "sendInitialEvents",
        "timeoutSeconds",
        "watch",
    ];
    let parameters: &[&str] = match verb {
        "list" => &list_parameters,
        "create" | "update" => &["dryRun", "fieldManager", "fieldValidation"],
        "patch" => &["dryRun", "fieldManager", "fieldValidation", "force"],
        "delete" => &["dryRun", "gracePeriodSeconds", "propagationPolicy"],
        "deletecollection" => &["dryRun", "fieldSelector", "gracePeriodSeconds", "labelSelector", "propagationPolicy"],
        _ => &[],
    };

    let schema = match verb {
        "list" => list_name(kind),
        _ => openapi_name(&path_kind.group, &path_kind.version, &path_kind.kind),
    };
    let reference = json!({"$ref": format!("#/components/schemas/{schema}")});

    let id_prefixes = match verb {
        "get" => ("read", ""),
        "update" => ("replace", ""),
        "deletecollection" => ("delete", "collection"),
        verb => (verb, ""),
    };
    let mut operation = json!({
        "operationId": operation_id(id_prefixes, path, kind),
        "tags": [tag(kind)],
        "parameters": parameters.iter().map(|name| query_parameter(name)).collect::<Vec<_>>(),
        "responses": responses(verb, &reference),
        "x-kubernetes-action": action(method, verb),
        "x-kubernetes-group-version-kind": {"group": path_kind.group, "version": path_kind.version, "kind": path_kind.kind},
    });

    let media: &[&str] = match verb {
        // Clients choose their patch type from this list.
        "patch" if !kind.is_builtin() => {
            &["application/json-patch+json", "application/merge-patch+json", "application/apply-patch+yaml"]
        }
        "patch" => &[
            "application/json-patch+json",
            "application/merge-patch+json",
            "application/strategic-merge-patch+json",
            "application/apply-patch+yaml",
        ],
        "create" | "update" => &["*/*"],
        _ => &[],
    };
    if !media.is_empty() {
        let schema = if verb == "patch" { json!({"type": "object"}) } else { reference };
        let content: Map = media.iter().map(|media_type| (media_type.to_string(), json!({"schema": schema}))).collect();
        operation["requestBody"] = json!({"content": content, "required": true});
    }

    operation
}

fn action<'a>(method: &str, verb: &'a str) -> &'a str {
    match (method, verb) {
        ("post", _) => "post",
        ("put", _) => "put",
        (_, verb) => verb,
    }
}

fn capitalize(part: &str) -> String {
    let alphanumeric: String = part.chars().filter(char::is_ascii_alphanumeric).collect();
    let mut chars = alphanumeric.chars();
    chars.next().map(|first| first.to_ascii_uppercase().to_string() + chars.as_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::kinds;

    #[test]
    fn operation_ids_match_upstream() {
        let document =
            json!([of(kinds::builtin(), "v1"), of(kinds::builtin(), "rbac.authorization.k8s.io/v1")]).to_string();

        for name in [
            "listCoreV1PodForAllNamespaces",
            "deleteCoreV1CollectionNamespacedPod",
            "readCoreV1NamespacedPodLog",
            "replaceCoreV1NamespaceFinalize",
            "connectCoreV1PutNamespacedPodProxyWithPath",
            "createRbacAuthorizationV1ClusterRole",
            "rbacAuthorization_v1",
        ] {
            assert!(document.contains(&format!("\"{name}\"")), "{name}");
        }
    }

    #[test]
    fn has_parameters_that_kubectl_needs() {
        let paths = of(kinds::builtin(), "apps/v1");
        let path = &paths["/apis/apps/v1/namespaces/{namespace}/deployments"];
        assert_eq!(path["get"]["x-kubernetes-group-version-kind"]["kind"], "Deployment");

        let patch = &paths["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
        let parameters = patch["parameters"].as_array().into_iter().flatten();
        let names: Vec<&str> = parameters.filter_map(|p| p["name"].as_str()).collect();
        assert!(names.contains(&"fieldValidation") && names.contains(&"dryRun"));

        let core = of(kinds::builtin(), "v1");
        let proxy = &core["/api/v1/namespaces/{namespace}/pods/{name}/proxy/{path}"];

        for method in ["delete", "get", "head", "options", "patch", "post", "put"] {
            assert_eq!(proxy[method]["x-kubernetes-action"], "connect", "{method}");
        }
    }
}
