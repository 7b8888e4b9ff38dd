//! What an expression must come to where it stands, and the types of the names that admission's expressions have.
//!
//! Source: Kubernetes API reference, `Validation`, `AuditAnnotation`, `Mutation`; documentation, "Validation expression".

use super::{Names, Type, VARIABLES, typed};

/// What is wanted of an expression's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Bool,
    Text,
    TextOrNull,
    /// `Object{...}`
    Object,
    /// `[JSONPatch{...}]`
    Steps,
}

impl Form {
    /// What is told of a value of another type.
    fn refuses(self, found: &Type<'_>) -> Option<String> {
        let is_named = |found: &Type<'_>, wanted: &str| matches!(found, Type::Named(name) if name == wanted);
        let (is_right, wanted) = match self {
            Form::Bool => (*found == Type::Bool, "bool"),
            Form::Text => (*found == Type::String, "string"),
            Form::TextOrNull => (matches!(found, Type::String | Type::Null), "one of [string null_type]"),
            Form::Object => (is_named(found, "Object"), "Object"),
            Form::Steps => (
                matches!(found, Type::List(item) if **item == Type::Dyn || is_named(item, "JSONPatch")),
                "list(JSONPatch)",
            ),
        };
        (!is_right && *found != Type::Dyn).then(|| format!("must evaluate to {wanted} but got {found}"))
    }
}

/// What is wrong with an expression, in upstream's words.
pub(crate) fn problem(text: &str, names: &Names<'_>, form: Form) -> Option<String> {
    match typed(text, names) {
        Ok((_, found)) => form.refuses(&found),
        Err(why) => Some(format!("compilation failed: {why}")),
    }
}

/// The names by which expressions of admission see a write. What a schema could say of the object is anything here.
pub(crate) fn of_write<'s>() -> Names<'s> {
    let authorizer = |name: &str| Type::Named(format!("kubernetes.authorization.{name}"));
    [
        ("object", Type::Dyn),
        ("oldObject", Type::Dyn),
        ("request", request()),
        ("namespaceObject", namespace()),
        ("authorizer", authorizer("Authorizer")),
        ("authorizer.requestResource", authorizer("ResourceCheck")),
    ]
    .map(|(name, kind)| (name.to_string(), kind))
    .into()
}

/// The same for the conditions of webhooks, which do not know the namespace.
pub(crate) fn of_webhook<'s>() -> Names<'s> {
    let mut names = of_write();
    names.retain(|(name, _)| name != "namespaceObject");
    names
}

/// Adds a variable to `variables`; returns what is wrong with it.
pub(crate) fn add_variable(names: &mut Names<'_>, name: &str, text: &str) -> Option<String> {
    let (found, why) = match typed(text, names) {
        Ok((_, found)) => (found, None),
        Err(why) => (Type::Dyn, Some(format!("compilation failed: {why}"))),
    };
    names.push((format!("{VARIABLES}.{name}"), found));
    why
}

fn request<'s>() -> Type<'s> {
    let kind = Type::object(
        "kubernetes.GroupVersionKind",
        vec![("group", Type::String), ("version", Type::String), ("kind", Type::String)],
    );
    let resource = Type::object(
        "kubernetes.GroupVersionResource",
        vec![("group", Type::String), ("version", Type::String), ("resource", Type::String)],
    );
    let user = Type::object(
        "kubernetes.UserInfo",
        vec![
            ("username", Type::String),
            ("uid", Type::String),
            ("groups", Type::list(Type::String)),
            ("extra", Type::map(Type::list(Type::String))),
        ],
    );
    Type::object(
        "kubernetes.AdmissionRequest",
        vec![
            ("kind", kind.clone()),
            ("resource", resource.clone()),
            ("subResource", Type::String),
            ("requestKind", kind),
            ("requestResource", resource),
            ("requestSubResource", Type::String),
            ("name", Type::String),
            ("namespace", Type::String),
            ("operation", Type::String),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
}

/// Times are texts to an expression that is asked, though not in upstream's declaration: of them nothing is said.
fn namespace<'s>() -> Type<'s> {
    let metadata = Type::object(
        "kubernetes.NamespaceMetadata",
        vec![
            ("name", Type::String),
            ("generateName", Type::String),
            ("namespace", Type::String),
            ("labels", Type::map(Type::String)),
            ("annotations", Type::map(Type::String)),
            ("uid", Type::String),
            ("UID", Type::String),
            ("creationTimestamp", Type::Dyn),
            ("deletionGracePeriodSeconds", Type::Int),
            ("deletionTimestamp", Type::Dyn),
            ("generation", Type::Int),
            ("resourceVersion", Type::String),
            ("finalizers", Type::list(Type::String)),
        ],
    );
    let spec = Type::object("kubernetes.NamespaceSpec", vec![("finalizers", Type::list(Type::String))]);
    let status = Type::object(
        "kubernetes.NamespaceStatus",
        vec![("conditions", Type::list(Type::Dyn)), ("phase", Type::String)],
    );
    Type::object("kubernetes.Namespace", vec![("metadata", metadata), ("spec", spec), ("status", status)])
}
