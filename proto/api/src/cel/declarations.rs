//! Variable declarations and required result types for the CEL expressions of admission policies and webhooks.
//!
//! Source: Kubernetes API reference, `Validation`, `AuditAnnotation`, `Mutation`; documentation, "Validation
//! expression".

use super::{Declarations, Type, VARIABLES, compile_typed};

/// The required result type of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedType {
    Bool,
    Text,
    TextOrNull,
    /// `Object{...}`
    Object,
    /// `[JSONPatch{...}]`
    JsonPatch,
}

impl ExpectedType {
    /// The error message if `actual` does not match.
    fn mismatch(self, actual: &Type<'_>) -> Option<String> {
        let is_named = |actual: &Type<'_>, expected: &str| matches!(actual, Type::Named(name) if name == expected);
        let (is_match, expected) = match self {
            ExpectedType::Bool => (*actual == Type::Bool, "bool"),
            ExpectedType::Text => (*actual == Type::String, "string"),
            ExpectedType::TextOrNull => (matches!(actual, Type::String | Type::Null), "one of [string null_type]"),
            ExpectedType::Object => (is_named(actual, "Object"), "Object"),
            ExpectedType::JsonPatch => (
                matches!(actual, Type::List(item) if **item == Type::Dyn || is_named(item, "JSONPatch")),
                "list(JSONPatch)",
            ),
        };
        (!is_match && *actual != Type::Dyn).then(|| format!("must evaluate to {expected} but got {actual}"))
    }
}

/// Compiles an expression and returns the error message, if any.
pub(crate) fn compile_error(text: &str, declarations: &Declarations<'_>, expected: ExpectedType) -> Option<String> {
    match compile_typed(text, declarations) {
        Ok((_, result_type)) => expected.mismatch(&result_type),
        Err(error) => Some(format!("compilation failed: {error}")),
    }
}

/// Variables available to admission policy expressions. Objects have type `dyn`, regardless of their schema.
pub(crate) fn policy_declarations<'s>() -> Declarations<'s> {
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

/// Variables available to webhook match conditions, which exclude `namespaceObject`.
pub(crate) fn webhook_declarations<'s>() -> Declarations<'s> {
    let mut declarations = policy_declarations();
    declarations.retain(|(name, _)| name != "namespaceObject");
    declarations
}

/// Declares a variable under `variables` and returns its compile error, if any.
pub(crate) fn add_variable(declarations: &mut Declarations<'_>, name: &str, text: &str) -> Option<String> {
    let (result_type, error) = match compile_typed(text, declarations) {
        Ok((_, result_type)) => (result_type, None),
        Err(error) => (Type::Dyn, Some(format!("compilation failed: {error}"))),
    };
    declarations.push((format!("{VARIABLES}.{name}"), result_type));
    error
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

/// Timestamps are strings at runtime, unlike in the upstream declaration, so they are declared as `dyn`.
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
