//! Assigns each authorized request to a share of the memory budget.

use crate::components::auth::user::{MASTERS, SERVERS, SERVICE_ACCOUNTS, UserInfo};
use crate::protocol::memory_budget::{Account, Class, Connection, MemoryBudget, Owner};
use axum::body::Body;
use http::Request;

/// Opens the request's account, and adds it to the extensions for the handler.
pub fn open(budget: &MemoryBudget, user: &UserInfo, request: &mut Request<Body>) -> (Account, Connection) {
    let account = Account::new(budget, owner(user), request.version());
    request.extensions_mut().insert(account.clone());
    (account, request.extensions().get().cloned().unwrap_or_default())
}

/// A namespace's ServiceAccounts have one share, because a tenant can create any number of them.
fn owner(user: &UserInfo) -> Owner {
    let service_account = user.name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
    let (name, is_system) = match service_account {
        Some((namespace, _)) => (format!("{SERVICE_ACCOUNTS}:{namespace}"), namespace == "kube-system"),
        None => (user.name.clone(), user.is_in(MASTERS) || user.is_in(SERVERS) || user.node().is_some()),
    };
    Owner { name, class: if is_system { Class::System } else { Class::Tenant } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_has_one_share() {
        for (user, group, name, class) in [
            ("ann", "devs", "ann", Class::Tenant),
            ("root", MASTERS, "root", Class::System),
            ("system:node:a", "system:nodes", "system:node:a", Class::System),
            ("system:node:a", "devs", "system:node:a", Class::Tenant),
            ("system:serviceaccount:shop:a", SERVICE_ACCOUNTS, "system:serviceaccounts:shop", Class::Tenant),
            ("system:serviceaccount:kube-system:a", "", "system:serviceaccounts:kube-system", Class::System),
        ] {
            assert_eq!(owner(&UserInfo::new(user, [group])), Owner { name: name.into(), class });
        }
    }
}
