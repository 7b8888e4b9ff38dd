//! Impersonation modes, and the permissions that each requires.
//!
//! The `impersonate` verb allows everything that the target user may do. The constrained modes require two permissions
//! instead: one for the identity (`impersonate:MODE`) and one for the action (`impersonate-on:MODE:VERB`). They are
//! tried before the unconstrained mode.
//!
//! Source: Kubernetes documentation, "User impersonation", "Constrained impersonation"; KEP-5284.

use super::rbac::Attributes;
use super::user::{ANONYMOUS, AUTHENTICATED, MASTERS, NODE_USER_PREFIX, NODES, UNAUTHENTICATED, UserInfo};
use parking_lot::Mutex;
use skiff_types::meta::names;
use std::collections::{BTreeMap, HashMap};

const GROUP: &str = "authentication.k8s.io";
/// The extra field that holds the node of a service account token's pod.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";
/// Maximum number of users whose last mode is cached.
const CACHED_USERS_MAX: usize = 10_000;

/// The identity to impersonate. Fields that were not requested are empty.
#[derive(Debug, Default, PartialEq)]
pub struct ImpersonationTarget {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
}

/// A precondition for impersonation.
#[derive(Debug, PartialEq)]
pub enum Requirement {
    Permission(Attributes),
    /// Always denied, with this reason.
    Forbidden(Attributes, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A pod's service account impersonates the node that the pod runs on.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// A user that is neither a node nor a service account, with groups, UID and extra fields.
    UserInfo,
    /// The `impersonate` verb: any user, for any action.
    Unconstrained,
}

/// The node name in a node's user name.
fn node(user: &str) -> Option<&str> {
    user.strip_prefix(NODE_USER_PREFIX).filter(|name| names::dns1123_subdomain(name).is_empty())
}

/// The namespace and name in a service account's user name.
fn account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    let is_valid = names::dns1123_label(namespace).is_empty() && names::dns1123_subdomain(name).is_empty();
    is_valid.then_some((namespace, name))
}

impl Mode {
    /// In the order in which they are tried.
    pub const ALL: [Mode; 5] =
        [Mode::AssociatedNode, Mode::ArbitraryNode, Mode::ServiceAccount, Mode::UserInfo, Mode::Unconstrained];

    /// Its name in verbs.
    fn name(self) -> Option<&'static str> {
        match self {
            Mode::AssociatedNode => Some("associated-node"),
            Mode::ArbitraryNode => Some("arbitrary-node"),
            Mode::ServiceAccount => Some("serviceaccount"),
            Mode::UserInfo => Some("user-info"),
            Mode::Unconstrained => None,
        }
    }

    /// The verb that grants the identity.
    fn verb(self) -> String {
        self.name().map_or_else(|| "impersonate".into(), |name| format!("impersonate:{name}"))
    }

    /// That verb, for the audit log. `None` for the unconstrained mode.
    pub fn constraint(self) -> Option<String> {
        self.name().map(|_| self.verb())
    }

    /// Whether this mode applies to `user` and the target.
    pub fn applies_to(self, user: &UserInfo, target: &ImpersonationTarget) -> bool {
        let is_name_only = target.uid.is_empty() && target.groups.is_empty() && target.extra.is_empty();
        let node = node(&target.name);
        let is_account = account(&target.name).is_some();

        match self {
            Mode::AssociatedNode => {
                let node_names = user.extra.get(NODE_NAME).map(Vec::as_slice).unwrap_or_default();
                is_name_only && node.is_some_and(|node| node_names == [node]) && account(&user.name).is_some()
            }
            Mode::ArbitraryNode => is_name_only && node.is_some(),
            Mode::ServiceAccount => is_name_only && is_account,
            Mode::UserInfo => node.is_none() && !is_account,
            Mode::Unconstrained => true,
        }
    }

    /// The requirements for performing `request` as the target, in the order in which they are checked.
    pub fn requirements(self, target: &ImpersonationTarget, request: &Attributes) -> Vec<Requirement> {
        let mut requirements = Vec::new();
        if let Some(name) = self.name() {
            let verb = format!("impersonate-on:{name}:{}", request.verb);
            requirements.push(Requirement::Permission(Attributes { verb, ..request.clone() }));
        }
        requirements.push(Requirement::Permission(self.identity_permission(&target.name)));
        if !target.uid.is_empty() {
            requirements.push(Requirement::Permission(self.permission(GROUP, "uids", "", &target.uid)));
        }

        let group_permission = |name: &str| self.permission(self.group(), "groups", "", name);
        requirements.extend(
            self.forbidden_group(target).map(|(name, reason)| Requirement::Forbidden(group_permission(name), reason)),
        );
        requirements.extend(target.groups.iter().map(|name| Requirement::Permission(group_permission(name))));

        let extra_permission = |key: &str, value: &str| self.permission(GROUP, "userextras", key, value);
        requirements.extend(
            self.forbidden_extra(target).map(|reason| Requirement::Forbidden(extra_permission("", ""), reason)),
        );
        for (key, values) in &target.extra {
            requirements.extend(values.iter().map(|value| Requirement::Permission(extra_permission(key, value))));
        }
        requirements
    }

    /// The API group of users and groups. The `impersonate` verb uses the core group.
    fn group(self) -> &'static str {
        if self == Mode::Unconstrained { "" } else { GROUP }
    }

    fn permission(self, group: &str, resource: &str, subresource: &str, name: &str) -> Attributes {
        Attributes {
            verb: self.verb(),
            group: group.into(),
            version: "v1".into(),
            resource: resource.into(),
            subresource: subresource.into(),
            name: name.into(),
            ..Default::default()
        }
    }

    /// The permission to impersonate this user name.
    fn identity_permission(self, user: &str) -> Attributes {
        match (self, node(user), account(user)) {
            // The permission applies to whichever node runs the pod.
            (Mode::AssociatedNode, ..) => self.permission(GROUP, "nodes", "", "*"),
            (Mode::ArbitraryNode, Some(node), _) => self.permission(GROUP, "nodes", "", node),
            (_, _, Some((namespace, name))) => {
                Attributes { namespace: namespace.into(), ..self.permission(self.group(), "serviceaccounts", "", name) }
            }
            _ => self.permission(self.group(), "users", "", user),
        }
    }

    /// The first group that a constrained mode forbids, with the reason.
    fn forbidden_group(self, target: &ImpersonationTarget) -> Option<(&str, String)> {
        let is_forbidden = |name: &&String| name.is_empty() || *name == MASTERS;
        let group = target.groups.iter().find(is_forbidden).filter(|_| self != Mode::Unconstrained)?;
        let description = if group.is_empty() { "the empty string group" } else { "the system:masters group" };
        Some((group, format!("impersonating {description} is not allowed")))
    }

    /// The reason why a constrained mode forbids the extra fields, if any.
    fn forbidden_extra(self, target: &ImpersonationTarget) -> Option<String> {
        let problem_of = |(key, values): (&String, &Vec<String>)| {
            let problems = names::domain_prefixed_path(key);
            match () {
                () if key.is_empty() => Some("the empty string key in extra is not allowed".to_owned()),
                () if !problems.is_empty() => {
                    Some(format!("an invalid key in extra is not allowed: {key:?}: {}", problems.join(", ")))
                }
                () if key.to_lowercase() != *key => {
                    Some(format!("a non-lowercase key in extra is not allowed: {key:?}"))
                }
                () if values.iter().any(String::is_empty) => {
                    Some("the empty string value in extra is not allowed".to_owned())
                }
                () => None,
            }
        };

        let problem = target.extra.iter().find_map(problem_of).filter(|_| self != Mode::Unconstrained)?;
        Some(format!("impersonating {problem}"))
    }

    /// Builds the impersonated user, adding the implied groups of nodes and service accounts.
    pub fn user(self, target: ImpersonationTarget) -> UserInfo {
        let ImpersonationTarget { name, uid, mut groups, extra } = target;
        let account = account(&name).filter(|_| groups.is_empty());
        if let Some((namespace, account)) = account {
            groups = UserInfo::service_account(namespace, account, "").groups;
        } else if matches!(self, Mode::AssociatedNode | Mode::ArbitraryNode) {
            groups = vec![NODES.into()];
        }

        let mut user = UserInfo { name, uid, groups, extra };
        let implied_group = if user.name == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
        if !user.is_in(implied_group) && !user.is_in(UNAUTHENTICATED) {
            user.groups.push(implied_group.into());
        }

        user
    }
}

/// The mode that each user last used. Trying it first saves authorization checks, and makes a denial name the
/// permission that the user expects.
#[derive(Debug, Default)]
pub struct LastModes(Mutex<HashMap<String, Mode>>);

impl LastModes {
    /// All modes, in the order in which they are tried for a user.
    pub fn order(&self, user: &str) -> Vec<Mode> {
        let last_mode = self.0.lock().get(user).copied();
        last_mode.into_iter().chain(Mode::ALL.into_iter().filter(|mode| Some(*mode) != last_mode)).collect()
    }

    pub fn record(&self, user: &str, mode: Mode) {
        let mut entries = self.0.lock();
        if entries.len() >= CACHED_USERS_MAX && !entries.contains_key(user) {
            entries.clear();
        }
        entries.insert(user.to_owned(), mode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(name: &str, uid: &str, groups: &[&str], extra: &[(&str, &str)]) -> ImpersonationTarget {
        let extra = extra.iter().map(|(key, value)| ((*key).to_owned(), vec![(*value).to_owned()])).collect();
        ImpersonationTarget {
            name: name.into(),
            uid: uid.into(),
            groups: groups.iter().map(|g| (*g).to_owned()).collect(),
            extra,
        }
    }

    #[test]
    fn each_mode_requires_its_permissions() {
        let request = Attributes { verb: "list".into(), resource: "pods".into(), ..Default::default() };
        let mut agent = UserInfo::service_account("ops", "agent", "");
        agent.extra.insert(NODE_NAME.into(), vec!["n1".into()]);

        let describe = |requirement: &Requirement| match requirement {
            Requirement::Permission(a) => {
                let suffix = if a.subresource.is_empty() { String::new() } else { format!("/{}", a.subresource) };
                let group = if a.group.is_empty() { "core" } else { &a.group };
                format!("{} {group} {}{suffix} {}{}", a.verb, a.resource, a.namespace, a.name).trim_end().to_owned()
            }
            Requirement::Forbidden(_, reason) => reason.clone(),
        };

        let check = |mode: Mode, requested: ImpersonationTarget, expected: &[&str]| {
            let applies_to = mode.applies_to(&agent, &requested);
            let found = if applies_to { mode.requirements(&requested, &request) } else { Vec::new() };
            assert_eq!(found.iter().map(describe).collect::<Vec<_>>(), expected, "{mode:?} {requested:?}");
        };

        let by_name = |name: &str| target(name, "", &[], &[]);
        let own = "impersonate-on:associated-node:list core pods";
        let verb = "impersonate:associated-node";
        check(Mode::AssociatedNode, by_name("system:node:n1"), &[own, &format!("{verb} {GROUP} nodes *")]);
        check(Mode::AssociatedNode, by_name("system:node:n2"), &[]);

        let node = [
            "impersonate-on:arbitrary-node:list core pods",
            "impersonate:arbitrary-node authentication.k8s.io nodes n2",
        ];
        check(Mode::ArbitraryNode, by_name("system:node:n2"), &node);
        check(Mode::ArbitraryNode, target("system:node:n2", "", &[NODES], &[]), &[]);
        check(Mode::ArbitraryNode, by_name("ann"), &[]);

        let account = [
            "impersonate-on:serviceaccount:list core pods",
            "impersonate:serviceaccount authentication.k8s.io serviceaccounts opsbot",
        ];
        check(Mode::ServiceAccount, by_name("system:serviceaccount:ops:bot"), &account);
        check(Mode::UserInfo, by_name("system:serviceaccount:ops:bot"), &[]);
        check(Mode::UserInfo, by_name("system:node:n2"), &[]);

        let full_identity = target("ann", "7", &["devs"], &[("a.io/b", "c")]);
        let user = [
            "impersonate-on:user-info:list core pods",
            "impersonate:user-info authentication.k8s.io users ann",
            "impersonate:user-info authentication.k8s.io uids 7",
            "impersonate:user-info authentication.k8s.io groups devs",
            "impersonate:user-info authentication.k8s.io userextras/a.io/b c",
        ];
        check(Mode::UserInfo, full_identity, &user);

        let masters = Mode::UserInfo.requirements(&target("x", "", &[MASTERS], &[]), &request);
        assert!(
            masters
                .iter()
                .map(describe)
                .any(|message| message == "impersonating the system:masters group is not allowed")
        );

        let invalid_extra = Mode::UserInfo.requirements(&target("x", "", &[], &[("scopes", "view")]), &request);
        assert!(
            invalid_extra
                .iter()
                .map(describe)
                .any(|message| message.starts_with("impersonating an invalid key in extra"))
        );

        let legacy = [
            "impersonate core users x",
            "impersonate core groups system:masters",
            "impersonate authentication.k8s.io userextras/scopes view",
        ];
        check(Mode::Unconstrained, target("x", "", &[MASTERS], &[("scopes", "view")]), &legacy);
        check(
            Mode::Unconstrained,
            by_name("system:serviceaccount:ops:bot"),
            &["impersonate core serviceaccounts opsbot"],
        );
    }

    #[test]
    fn adds_implied_groups() {
        let check = |mode: Mode, name: &str, groups: &[&str], expected: &[&str]| {
            assert_eq!(mode.user(target(name, "", groups, &[])).groups, expected, "{mode:?} {name} {groups:?}");
        };

        check(Mode::ArbitraryNode, "system:node:n", &[], &[NODES, AUTHENTICATED]);
        check(Mode::Unconstrained, "system:node:n", &[], &[AUTHENTICATED]);

        let account = ["system:serviceaccounts", "system:serviceaccounts:a", AUTHENTICATED];
        check(Mode::ServiceAccount, "system:serviceaccount:a:b", &[], &account);
        check(Mode::Unconstrained, "system:serviceaccount:a:b", &["g"], &["g", AUTHENTICATED]);
        check(Mode::UserInfo, ANONYMOUS, &[], &[UNAUTHENTICATED]);
        check(Mode::UserInfo, "ann", &[UNAUTHENTICATED], &[UNAUTHENTICATED]);
    }

    #[test]
    fn last_successful_mode_is_tried_first() {
        let last = LastModes::default();
        assert_eq!(last.order("ann"), Mode::ALL);

        last.record("ann", Mode::Unconstrained);
        assert_eq!((last.order("ann")[0], last.order("ann").len()), (Mode::Unconstrained, Mode::ALL.len()));

        (0..CACHED_USERS_MAX).for_each(|n| last.record(&n.to_string(), Mode::UserInfo));
        assert!(last.0.lock().len() <= CACHED_USERS_MAX);
    }
}
