//! CEL function signatures for the type checker.
//!
//! Each line is one overload: `string.contains(string) bool`. `item` is the element type of the first list, `same` is
//! the type of the first value, `inner` is the type inside an optional, and `any` matches every type. A `/` follows a
//! namespace: `math/ceil` is `math.ceil(x)`.
//!
//! Source: the CEL specification, cel-go's extensions (strings, lists, math, sets), and the Kubernetes documentation of
//! its libraries.

use crate::cel::types::Type;
use std::collections::HashMap;
use std::sync::LazyLock;

const SIGNATURES: &str = "
_+_(int, int) int
_+_(uint, uint) uint
_+_(double, double) double
_+_(string, string) string
_+_(bytes, bytes) bytes
_+_(list, list) joined
_+_(timestamp, duration) timestamp
_+_(duration, timestamp) timestamp
_+_(duration, duration) duration
_-_(int, int) int
_-_(uint, uint) uint
_-_(double, double) double
_-_(timestamp, timestamp) duration
_-_(timestamp, duration) timestamp
_-_(duration, duration) duration
_*_(int, int) int
_*_(uint, uint) uint
_*_(double, double) double
_/_(int, int) int
_/_(uint, uint) uint
_/_(double, double) double
_%_(int, int) int
_%_(uint, uint) uint
-_(int) int
-_(double) double
!_(bool) bool
@not_strictly_false(bool) bool
@pairs(any) list
@map(list) map
@merged(list) map
list.@sortByAssociatedKeys(list) same
size(string) int
size(bytes) int
size(list) int
size(map) int
string.size() int
bytes.size() int
list.size() int
map.size() int
type(any) type
dyn(any) dyn
bool(bool) bool
bool(string) bool
int(int) int
int(uint) int
int(double) int
int(string) int
int(timestamp) int
int(duration) int
uint(uint) uint
uint(int) uint
uint(double) uint
uint(string) uint
double(double) double
double(int) double
double(uint) double
double(string) double
string(string) string
string(bool) string
string(int) string
string(uint) string
string(double) string
string(bytes) string
string(timestamp) string
string(duration) string
string(net.IP) string
string(net.CIDR) string
bytes(bytes) bytes
bytes(string) bytes
timestamp(string) timestamp
timestamp(int) timestamp
timestamp(timestamp) timestamp
duration(string) duration
duration(int) duration
duration(duration) duration
timestamp.getFullYear() int
timestamp.getFullYear(string) int
timestamp.getMonth() int
timestamp.getMonth(string) int
timestamp.getDayOfYear() int
timestamp.getDayOfYear(string) int
timestamp.getDayOfMonth() int
timestamp.getDayOfMonth(string) int
timestamp.getDate() int
timestamp.getDate(string) int
timestamp.getDayOfWeek() int
timestamp.getDayOfWeek(string) int
timestamp.getHours() int
timestamp.getHours(string) int
timestamp.getMinutes() int
timestamp.getMinutes(string) int
timestamp.getSeconds() int
timestamp.getSeconds(string) int
timestamp.getMilliseconds() int
timestamp.getMilliseconds(string) int
duration.getHours() int
duration.getMinutes() int
duration.getSeconds() int
duration.getMilliseconds() int
matches(string, string) bool
string.matches(string) bool
string.contains(string) bool
string.startsWith(string) bool
string.endsWith(string) bool
string.charAt(int) string
string.indexOf(string) int
string.indexOf(string, int) int
string.lastIndexOf(string) int
string.lastIndexOf(string, int) int
string.lowerAscii() string
string.upperAscii() string
string.replace(string, string) string
string.replace(string, string, int) string
string.split(string) list(string)
string.split(string, int) list(string)
string.substring(int) string
string.substring(int, int) string
string.trim() string
string.reverse() string
string.format(list) string
strings/quote(string) string
list.join() string
list.join(string) string
string.find(string) string
string.findAll(string) list(string)
string.findAll(string, int) list(string)
list.isSorted() bool
list.sum() item
list.min() item
list.max() item
list.indexOf(any) int
list.lastIndexOf(any) int
list.slice(int, int) same
list.flatten() list
list.flatten(int) list
list.distinct() same
list.reverse() same
list.sort() same
lists/range(int) list(int)
sets/contains(list, list) bool
sets/equivalent(list, list) bool
sets/intersects(list, list) bool
math/ceil(double) double
math/floor(double) double
math/round(double) double
math/trunc(double) double
math/isInf(double) bool
math/isNaN(double) bool
math/isFinite(double) bool
math/abs(any) same
math/sign(any) same
math/sqrt(any) double
math/bitAnd(any, any) same
math/bitOr(any, any) same
math/bitXor(any, any) same
math/bitNot(any) same
math/bitShiftLeft(any, int) same
math/bitShiftRight(any, int) same
optional/of(any) optional
optional/ofNonZeroValue(any) optional
optional/none() nothing
optional.hasValue() bool
optional.value() inner
optional.or(optional) same
optional.orValue(any) inner
isURL(string) bool
url(string) kubernetes.URL
kubernetes.URL.getScheme() string
kubernetes.URL.getHost() string
kubernetes.URL.getHostname() string
kubernetes.URL.getPort() string
kubernetes.URL.getEscapedPath() string
kubernetes.URL.getQuery() map
isQuantity(string) bool
quantity(string) kubernetes.Quantity
kubernetes.Quantity.sign() int
kubernetes.Quantity.isInteger() bool
kubernetes.Quantity.asInteger() int
kubernetes.Quantity.asApproximateFloat() double
kubernetes.Quantity.add(kubernetes.Quantity) same
kubernetes.Quantity.add(int) same
kubernetes.Quantity.sub(kubernetes.Quantity) same
kubernetes.Quantity.sub(int) same
kubernetes.Quantity.compareTo(kubernetes.Quantity) int
kubernetes.Quantity.isGreaterThan(kubernetes.Quantity) bool
kubernetes.Quantity.isLessThan(kubernetes.Quantity) bool
isIP(string) bool
ip(string) net.IP
ip/isCanonical(string) bool
net.IP.family() int
net.IP.isUnspecified() bool
net.IP.isLoopback() bool
net.IP.isLinkLocalMulticast() bool
net.IP.isLinkLocalUnicast() bool
net.IP.isGlobalUnicast() bool
isCIDR(string) bool
cidr(string) net.CIDR
net.CIDR.ip() net.IP
net.CIDR.masked() same
net.CIDR.prefixLength() int
net.CIDR.containsIP(string) bool
net.CIDR.containsIP(net.IP) bool
net.CIDR.containsCIDR(string) bool
net.CIDR.containsCIDR(net.CIDR) bool
isSemver(string) bool
isSemver(string, bool) bool
semver(string) kubernetes.Semver
semver(string, bool) kubernetes.Semver
kubernetes.Semver.major() int
kubernetes.Semver.minor() int
kubernetes.Semver.patch() int
kubernetes.Semver.compareTo(kubernetes.Semver) int
kubernetes.Semver.isGreaterThan(kubernetes.Semver) bool
kubernetes.Semver.isLessThan(kubernetes.Semver) bool
format/named(string) optional(kubernetes.NamedFormat)
format/dns1123Label() kubernetes.NamedFormat
format/dns1123Subdomain() kubernetes.NamedFormat
format/dns1035Label() kubernetes.NamedFormat
format/qualifiedName() kubernetes.NamedFormat
format/dns1123LabelPrefix() kubernetes.NamedFormat
format/dns1123SubdomainPrefix() kubernetes.NamedFormat
format/dns1035LabelPrefix() kubernetes.NamedFormat
format/labelValue() kubernetes.NamedFormat
format/uri() kubernetes.NamedFormat
format/uuid() kubernetes.NamedFormat
format/byte() kubernetes.NamedFormat
format/date() kubernetes.NamedFormat
format/datetime() kubernetes.NamedFormat
kubernetes.NamedFormat.validate(string) optional(list(string))
jsonpatch/escapeKey(string) string
kubernetes.authorization.Authorizer.path(string) kubernetes.authorization.PathCheck
kubernetes.authorization.Authorizer.group(string) kubernetes.authorization.GroupCheck
kubernetes.authorization.Authorizer.serviceAccount(string, string) same
kubernetes.authorization.GroupCheck.resource(string) kubernetes.authorization.ResourceCheck
kubernetes.authorization.ResourceCheck.subresource(string) same
kubernetes.authorization.ResourceCheck.namespace(string) same
kubernetes.authorization.ResourceCheck.name(string) same
kubernetes.authorization.ResourceCheck.fieldSelector(string) same
kubernetes.authorization.ResourceCheck.labelSelector(string) same
kubernetes.authorization.ResourceCheck.check(string) kubernetes.authorization.Decision
kubernetes.authorization.PathCheck.check(string) kubernetes.authorization.Decision
kubernetes.authorization.Decision.allowed() bool
kubernetes.authorization.Decision.reason() string
kubernetes.authorization.Decision.errored() bool
kubernetes.authorization.Decision.error() string
";

/// Function namespaces: prefixes that are not values. `math.greatest` and `math.least` are variadic.
const NAMESPACES: [&str; 8] = ["math", "lists", "sets", "strings", "format", "ip", "jsonpatch", "optional"];

struct Function {
    target: Option<&'static str>,
    args: Vec<&'static str>,
    result: &'static str,
}

static FUNCTIONS: LazyLock<HashMap<String, Vec<Function>>> = LazyLock::new(|| {
    let mut functions: HashMap<String, Vec<Function>> = HashMap::new();
    for line in SIGNATURES.lines().filter(|line| !line.is_empty()) {
        let Some((head, rest)) = line.split_once('(') else { continue };
        let Some((args, result)) = rest.split_once(") ") else { continue };
        let args = args.split(", ").filter(|arg| !arg.is_empty()).collect();
        let (target, name) = match head.rsplit_once('.') {
            Some((target, name)) => (Some(target), name.to_string()),
            None if head.starts_with('_') => (None, head.to_string()),
            None => (None, head.replace('/', ".")),
        };
        functions.entry(name).or_default().push(Function { target, args, result });
    }
    functions
});

pub(super) fn is_namespace(name: &str) -> bool {
    NAMESPACES.contains(&name)
}

/// Whether a function with this name exists, such as `sets.contains`.
pub(in crate::cel) fn is_function(name: &str) -> bool {
    FUNCTIONS.contains_key(name)
}

pub(super) enum Resolution<'s> {
    Returns(Type<'s>),
    /// The function exists, but no overload matches these types.
    NoOverload,
    Unknown,
}

/// Resolves a call to its result type.
pub(super) fn call<'s>(name: &str, target: Option<&Type<'s>>, args: &[Type<'s>]) -> Resolution<'s> {
    if matches!(name, "math.greatest" | "math.least" | "math.@max" | "math.@min") {
        let first = args.first().cloned().unwrap_or(Type::Dyn);
        return Resolution::Returns(if let Type::List(item) = first {
            item.or_dyn()
        } else if args.iter().all(|arg| *arg == first) {
            first
        } else {
            Type::Dyn
        });
    }

    let Some(overloads) = FUNCTIONS.get(name) else { return Resolution::Unknown };
    let matching: Vec<&Function> = overloads.iter().filter(|function| function.accepts(target, args)).collect();
    let mut results = matching.iter().map(|function| result(function.result, target.or(args.first()), args));
    match results.next() {
        None => Resolution::NoOverload,
        Some(first) => {
            Resolution::Returns(results.fold(first, |common, next| if common == next { common } else { Type::Dyn }))
        }
    }
}

impl Function {
    fn accepts(&self, target: Option<&Type<'_>>, args: &[Type<'_>]) -> bool {
        let is_target = match (self.target, target) {
            (Some(type_name), Some(kind)) => fits(type_name, kind),
            (None, None) => true,
            _ => false,
        };
        is_target
            && self.args.len() == args.len()
            && self.args.iter().zip(args).all(|(type_name, kind)| fits(type_name, kind))
    }
}

fn fits(type_name: &str, kind: &Type<'_>) -> bool {
    match kind {
        Type::Dyn => true,
        Type::List(_) => matches!(type_name, "list" | "any"),
        Type::Map(..) => matches!(type_name, "map" | "any"),
        Type::Optional(_) => matches!(type_name, "optional" | "any"),
        Type::Object(_) | Type::Schema(_) => type_name == "any",
        Type::Named(name) => type_name == name || type_name == "any",
        other => type_name == "any" || other.to_string() == type_name,
    }
}

fn result<'s>(type_name: &str, first: Option<&Type<'s>>, args: &[Type<'s>]) -> Type<'s> {
    let first = first.cloned().unwrap_or(Type::Dyn);
    match type_name {
        "any" | "dyn" => Type::Dyn,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "timestamp" => Type::Timestamp,
        "duration" => Type::Duration,
        "type" => Type::Meta,
        "list" => Type::list(Type::Dyn),
        "list(string)" => Type::list(Type::String),
        "list(int)" => Type::list(Type::Int),
        "map" => Type::Map(Box::new(Type::Dyn), Box::new(Type::Dyn)),
        "same" => first,
        "joined" => args.iter().skip(1).cloned().fold(first, Type::unify),
        "optional" => Type::optional(first),
        "nothing" => Type::optional(Type::Dyn),
        "optional(list(string))" => Type::optional(Type::list(Type::String)),
        "optional(kubernetes.NamedFormat)" => Type::optional(Type::Named("kubernetes.NamedFormat".into())),
        "item" | "inner" => match first {
            Type::List(inner) | Type::Optional(inner) => inner.or_dyn(),
            _ => Type::Dyn,
        },
        named => Type::Named(named.to_string()),
    }
}
