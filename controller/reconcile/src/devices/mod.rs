//! ResourceClaim controllers, for the steps before and after scheduling. Source of the rules: Kubernetes documentation,
//! "Dynamic Resource Allocation".

mod claims;
mod templates;
#[cfg(test)]
mod tests;

pub(crate) use claims::Claims;
pub(crate) use templates::Templates;
