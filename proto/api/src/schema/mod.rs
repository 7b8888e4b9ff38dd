//! The one schema engine: which fields a kind has, of which type, and how lists and maps merge.
//!
//! Built-in types come from `schema/types.txt` (facts distilled from the published OpenAPI documents; the file's head
//! describes its lines). It is parsed once, on first use, into borrowed names: a few hundred kilobytes, no copies.
//! A type that a user defines at run time is the same [`TypeDef`], held inline.

mod check;
pub(crate) mod constraints;
mod document;
mod lacking;
mod normalize;
mod parse;
mod structural;

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

pub use check::UnknownField;
pub use check::{PROBLEMS_MAX, Step, Trail};
pub use constraints::{Constraints, Pattern};
pub use document::Document;
pub use structural::NotStructural;

/// A name in a schema: borrowed for built-in types.
pub type Name = Cow<'static, str>;

/// The fields of one object type.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TypeDef {
    /// `core.v1.Pod`; empty for an inline type.
    pub name: Name,
    pub fields: Vec<Field>,
    /// One owner for the whole object in server-side apply.
    pub atomic: bool,
    /// Unknown fields are kept (`x-kubernetes-preserve-unknown-fields`).
    pub open: bool,
}

/// One field of an object type.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    pub name: Name,
    pub shape: Shape,
    pub required: bool,
    /// What the field is when it is absent.
    pub absent: Absent,
    /// A strategic merge patch keeps only the keys it lists in `$retainKeys`.
    pub retain_keys: bool,
    /// A strategic merge patch puts its value in the place of the old one.
    pub replaces: bool,
}

impl Field {
    /// Whether its value stays as it was written: it is of a type that was given as a schema.
    pub(crate) fn is_kept(&self) -> bool {
        matches!(self.absent, Absent::Kept { .. })
    }
}

/// What a typed round trip makes of a field that is absent, null or empty.
#[derive(Debug, Clone, PartialEq)]
pub enum Absent {
    /// Absent; a zero value (`""`, `0`, `false`) is dropped too.
    Omitted,
    /// Absent; a zero value that was set is kept.
    Optional,
    /// The zero value of its type is sent.
    Zero,
    /// `null` is sent.
    Null,
    /// Absent, and `default` in a list's key.
    Default(serde_json::Value),
    /// Whatever is there stays as it was written; a default is put where nothing is. For types that are given as a schema.
    Kept {
        default: Option<serde_json::Value>,
        /// `null` is a value; otherwise it is nothing.
        nullable: bool,
    },
}

/// The type of a value.
#[derive(Debug, Clone, PartialEq)]
pub enum Shape {
    Any,
    String,
    /// base64 in JSON.
    Bytes,
    Int32,
    Int64,
    Number,
    Bool,
    Time,
    MicroTime,
    Duration,
    Quantity,
    IntOrString,
    Object(TypeRef),
    Map(Box<MapShape>),
    List(Box<ListShape>),
}

/// A map with string keys.
#[derive(Debug, Clone, PartialEq)]
pub struct MapShape {
    pub value: Shape,
    pub atomic: bool,
    /// A member that is null is nothing, and goes. Elsewhere it is the zero value of its type.
    pub drops_null: bool,
}

/// A list and how it merges.
#[derive(Debug, Clone, PartialEq)]
pub struct ListShape {
    pub item: Shape,
    /// How server-side apply owns it.
    pub ownership: ListOwnership,
    /// How a strategic merge patch treats it.
    pub merge: ListMerge,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ListOwnership {
    Atomic,
    Set,
    /// Items are known by these keys.
    Map(Vec<Name>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum ListMerge {
    Replace,
    /// Scalars: the union.
    Union,
    /// Objects, known by this key.
    Key(Name),
}

/// Where a type is: in the built-in table, or here.
#[derive(Clone, PartialEq)]
pub enum TypeRef {
    Builtin(u16),
    Inline(Arc<TypeDef>),
}

impl TypeRef {
    pub fn get(&self) -> &TypeDef {
        match self {
            TypeRef::Builtin(index) => &TABLE.types[usize::from(*index)],
            TypeRef::Inline(def) => def,
        }
    }
}

// Types refer to each other in circles, so a derived Debug would not end.
impl std::fmt::Debug for TypeRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TypeRef({})", self.get().name)
    }
}

impl TypeDef {
    /// Whatever is sent is taken.
    pub fn of_anything() -> TypeDef {
        TypeDef { open: true, ..TypeDef::default() }
    }

    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|f| f.name == name)
    }

    /// The shape at `a.b.c`; lists are entered without an index, maps by any key.
    pub fn at(&self, path: &[&str]) -> Option<&Shape> {
        let (first, rest) = path.split_first()?;
        let mut shape = &self.field(first)?.shape;
        for key in rest {
            shape = shape.item().child(key)?;
        }
        Some(shape)
    }
}

impl Shape {
    /// The item of a list, else the shape itself.
    pub fn item(&self) -> &Shape {
        match self {
            Shape::List(list) => &list.item,
            other => other,
        }
    }

    /// The shape of a member.
    pub fn child(&self, key: &str) -> Option<&Shape> {
        match self {
            Shape::Object(def) => Some(&def.get().field(key)?.shape),
            Shape::Map(map) => Some(&map.value),
            _ => None,
        }
    }

    pub fn object(&self) -> Option<&TypeDef> {
        match self {
            Shape::Object(def) => Some(def.get()),
            _ => None,
        }
    }
}

/// Entry to the built-in types.
pub struct Schema;

static TABLE: LazyLock<parse::Table> = LazyLock::new(|| parse::parse(include_str!("../../schema/types.txt")));

impl Schema {
    /// The type of a kind of Kubernetes' own, by its full group.
    pub fn builtin(group: &str, version: &str, kind: &str) -> Option<Arc<TypeDef>> {
        let index = *TABLE.by_name.get(type_name(group, version, kind)?.as_str())?;
        Some(TABLE.types[usize::from(index)].clone())
    }

    /// By the name in the table: `core.v1.PodSpec`, `meta.v1.ObjectMeta`.
    pub fn by_name(name: &str) -> Option<&'static TypeDef> {
        let index = *TABLE.by_name.get(name)?;
        Some(&TABLE.types[usize::from(index)])
    }

    /// A reference to a type by its name in the table.
    pub fn reference(name: &str) -> Option<TypeRef> {
        TABLE.by_name.get(name).map(|index| TypeRef::Builtin(*index))
    }
}

/// The first part of the names of a group's types. Only these groups have types in the table, whatever others are called.
const FAMILIES: [(&str, &str); 23] = [
    ("", "core"),
    ("meta.k8s.io", "meta"),
    ("admissionregistration.k8s.io", "admissionregistration"),
    ("apiextensions.k8s.io", "apiextensions"),
    ("apiregistration.k8s.io", "apiregistration"),
    ("apps", "apps"),
    ("authentication.k8s.io", "authentication"),
    ("authorization.k8s.io", "authorization"),
    ("autoscaling", "autoscaling"),
    ("batch", "batch"),
    ("certificates.k8s.io", "certificates"),
    ("coordination.k8s.io", "coordination"),
    ("discovery.k8s.io", "discovery"),
    ("events.k8s.io", "events"),
    ("flowcontrol.apiserver.k8s.io", "flowcontrol"),
    ("metrics.k8s.io", "metrics"),
    ("networking.k8s.io", "networking"),
    ("node.k8s.io", "node"),
    ("policy", "policy"),
    ("rbac.authorization.k8s.io", "rbac"),
    ("resource.k8s.io", "resource"),
    ("scheduling.k8s.io", "scheduling"),
    ("storage.k8s.io", "storage"),
];

/// Whether a group is one of Kubernetes' own, whose types are in the table.
pub fn is_of_kubernetes(group: &str) -> bool {
    FAMILIES.iter().any(|(known, _)| *known == group)
}

/// `core.v1.Pod`, `rbac.v1.Role`; None for a group that is not Kubernetes' own.
fn type_name(group: &str, version: &str, kind: &str) -> Option<String> {
    let (_, family) = FAMILIES.iter().find(|(known, _)| *known == group)?;
    Some(format!("{family}.{version}.{kind}"))
}

/// The name clients know a built-in type by: `io.k8s.api.core.v1.Pod`.
pub(crate) fn full_name(short: &str) -> String {
    let prefix = match short.split('.').next().unwrap_or_default() {
        "meta" => "io.k8s.apimachinery.pkg.apis.",
        "apiextensions" => "io.k8s.apiextensions-apiserver.pkg.apis.",
        "apiregistration" => "io.k8s.kube-aggregator.pkg.apis.",
        "metrics" => "io.k8s.metrics.pkg.apis.",
        _ => "io.k8s.api.",
    };
    format!("{prefix}{short}")
}

/// The name by which clients know the type of a kind: `io.k8s.api.core.v1.Pod`; of a group that is not Kubernetes' own its labels in reverse,
/// `com.example.boats.v1.Boat`, as upstream publishes custom resources.
pub fn openapi_name(group: &str, version: &str, kind: &str) -> String {
    match type_name(group, version, kind) {
        Some(name) => full_name(&name),
        None => {
            let labels: Vec<&str> = group.split('.').rev().collect();
            format!("{}.{version}.{kind}", labels.join("."))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;

    #[test]
    fn every_kind_has_a_type() {
        for kind in kinds::builtin().served() {
            assert!(kind.schema().is_some(), "{}", kind.kind);
        }
    }

    #[test]
    fn navigation() {
        let pod = Schema::builtin("", "v1", "Pod").expect("pods have a type");
        let ports = pod.at(&["spec", "containers", "ports"]).expect("the path exists");
        let Shape::List(list) = ports else { panic!("a list") };
        assert_eq!(list.ownership, ListOwnership::Map(vec!["containerPort".into(), "protocol".into()]));
        assert_eq!(list.merge, ListMerge::Key("containerPort".into()));
        assert_eq!(pod.at(&["metadata", "labels", "x"]), Some(&Shape::String));
        assert_eq!(pod.at(&["spec", "nothing"]), None);
    }
}
