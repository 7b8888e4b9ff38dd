//! Schemas of API types: their fields, field types and list and map merge behaviour.
//!
//! Built-in types come from `schema/types.txt`, which is derived from the published OpenAPI documents and describes its
//! format in its header. It is parsed on first use into a few hundred kilobytes that borrow its names. CRD types use
//! the same [`TypeDef`], stored inline.

pub(crate) mod check;
pub(crate) mod missing_defaults;
mod normalize;
mod parse;
pub(crate) mod structural;

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

pub use check::UnknownField;
pub use check::{PROBLEMS_MAX, Step, Trail, changes};
pub use structural::NotStructural;

/// A name in a schema: borrowed for built-in types.
pub type Name = Cow<'static, str>;

/// The fields of one object type.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TypeDef {
    /// `core.v1.Pod`; empty for an inline type.
    pub name: Name,
    pub fields: Vec<Field>,
    /// Server-side apply treats the object as atomic, with a single owner.
    pub atomic: bool,
    /// Unknown fields are preserved (`x-kubernetes-preserve-unknown-fields`).
    pub open: bool,
}

/// One field of an object type.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    pub name: Name,
    pub shape: Shape,
    pub required: bool,
    /// How the field is serialized when it is unset.
    pub absent: Absent,
    /// A strategic merge patch retains only the keys listed in `$retainKeys`.
    pub retain_keys: bool,
    /// A strategic merge patch replaces the value instead of merging it.
    pub replaces: bool,
}

impl Field {
    /// Whether the value is exempt from normalization, because it belongs to a CRD schema.
    pub(crate) fn is_preserved(&self) -> bool {
        matches!(self.absent, Absent::Preserved { .. })
    }
}

/// The result of a typed round trip for a field that is absent, null or empty.
#[derive(Debug, Clone, PartialEq)]
pub enum Absent {
    /// Absent; a zero value (`""`, `0`, `false`) is dropped too.
    Omitted,
    /// Absent, but an explicit zero value is preserved.
    Optional,
    /// The zero value of its type is sent.
    Zero,
    /// `null` is sent.
    Null,
    /// Absent, but this default applies when the field is a list key.
    Default(skiff_json::Value),
    /// For CRD schemas: the value is preserved as written, and the default applies if it is missing.
    Preserved {
        default: Option<skiff_json::Value>,
        /// Whether `null` is a value. Otherwise it counts as missing.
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
    /// Null members are removed. Otherwise they become the zero value of their type.
    pub drops_null: bool,
}

/// A list and how it merges.
#[derive(Debug, Clone, PartialEq)]
pub struct ListShape {
    pub item: Shape,
    /// The list type for server-side apply.
    pub ownership: ListOwnership,
    /// How a strategic merge patch treats it.
    pub merge: ListMerge,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ListOwnership {
    Atomic,
    Set,
    /// Items are identified by these keys.
    Map(Vec<Name>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum ListMerge {
    Replace,
    /// Scalars: the union.
    Union,
    /// Objects, identified by this key.
    Key(Name),
}

/// A reference to a built-in or inline type.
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

// Types are recursive, so a derived Debug would not terminate.
impl std::fmt::Debug for TypeRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TypeRef({})", self.get().name)
    }
}

impl TypeDef {
    /// A type that accepts any object.
    pub fn any() -> TypeDef {
        TypeDef { open: true, ..TypeDef::default() }
    }

    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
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

/// Lookup functions for built-in types.
pub struct Schema;

static TABLE: LazyLock<parse::Table> = LazyLock::new(|| parse::parse(include_str!("../../schema/types.txt")));

impl Schema {
    /// The type of a built-in kind, by its full group name.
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

/// The type name prefix of each built-in group. No other group has types in the table, whatever its name.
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

/// Whether a group is built in, with its types in the table.
pub fn is_builtin_group(group: &str) -> bool {
    group.is_empty() || FAMILIES.iter().any(|(builtin, _)| *builtin == group)
}

/// The table name of a type (`core.v1.Pod`, `rbac.v1.Role`), or `None` if the group is not built in.
fn type_name(group: &str, version: &str, kind: &str) -> Option<String> {
    let (_, family) = FAMILIES.iter().find(|(builtin, _)| *builtin == group)?;
    Some(format!("{family}.{version}.{kind}"))
}

/// The OpenAPI name of a built-in type: `io.k8s.api.core.v1.Pod`.
pub(crate) fn full_name(table_name: &str) -> String {
    let prefix = match table_name.split('.').next().unwrap_or_default() {
        "meta" => "io.k8s.apimachinery.pkg.apis.",
        "apiextensions" => "io.k8s.apiextensions-apiserver.pkg.apis.",
        "apiregistration" => "io.k8s.kube-aggregator.pkg.apis.",
        "metrics" => "io.k8s.metrics.pkg.apis.",
        _ => "io.k8s.api.",
    };
    format!("{prefix}{table_name}")
}

/// The OpenAPI name of a kind: `io.k8s.api.core.v1.Pod`. Custom resources use the reversed group, as upstream:
/// `com.example.boats.v1.Boat`.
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
    fn looks_up_shapes_by_path() {
        let pod = Schema::builtin("", "v1", "Pod").expect("pods have a type");
        let ports = pod.at(&["spec", "containers", "ports"]).expect("the path exists");
        let Shape::List(list) = ports else { panic!("a list") };

        assert_eq!(list.ownership, ListOwnership::Map(vec!["containerPort".into(), "protocol".into()]));
        assert_eq!(list.merge, ListMerge::Key("containerPort".into()));
        assert_eq!(pod.at(&["metadata", "labels", "x"]), Some(&Shape::String));
        assert_eq!(pod.at(&["spec", "nothing"]), None);
    }
}
