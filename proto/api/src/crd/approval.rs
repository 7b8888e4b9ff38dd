//! The `api-approved.kubernetes.io` annotation, which CRDs in protected Kubernetes groups must have.
//!
//! Source: Kubernetes API reference, `CustomResourceDefinition`, condition `KubernetesAPIApprovalPolicyConformant`.

use skiff_json::Value;
use skiff_types::meta;

pub const ANNOTATION: &str = "api-approved.kubernetes.io";
const SEE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

/// The approval state of a CRD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Approval {
    Missing,
    Invalid,
    Unapproved,
    Approved,
}

impl Approval {
    /// Returns `None` if the group is not protected.
    pub fn of(definition: &Value) -> Option<Approval> {
        let group = meta::str_at(definition, &["spec", "group"]);
        let is_in_domain =
            |domain: &str| group == domain || group.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
        if !["k8s.io", "kubernetes.io"].into_iter().any(is_in_domain) {
            return None;
        }

        let annotation = meta::annotation(definition, ANNOTATION).unwrap_or_default();
        Some(match annotation.split_once("://") {
            _ if annotation.is_empty() => Approval::Missing,
            _ if annotation.starts_with("unapproved") => Approval::Unapproved,
            Some((scheme, rest)) if !scheme.is_empty() && !rest.is_empty() => Approval::Approved,
            _ => Approval::Invalid,
        })
    }

    /// Status and reason of the condition.
    pub fn condition(self) -> (&'static str, &'static str) {
        match self {
            Approval::Missing => ("False", "MissingAnnotation"),
            Approval::Invalid => ("False", "InvalidAnnotation"),
            Approval::Unapproved => ("False", "UnapprovedAnnotation"),
            Approval::Approved => ("True", "ApprovedAnnotation"),
        }
    }

    /// The condition's message.
    pub fn message(self, definition: &Value) -> String {
        let annotation = meta::annotation(definition, ANNOTATION).unwrap_or_default();
        let requirement = format!("protected groups must have approval annotation {ANNOTATION:?}");
        match self {
            Approval::Missing => format!("{requirement}, {SEE}"),
            Approval::Invalid => {
                format!("{requirement}, whose value is a URL or starts with \"unapproved\", {SEE}")
            }
            Approval::Unapproved => format!("not approved: {annotation:?}"),
            Approval::Approved => format!("approved in {annotation}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn requires_approval_in_protected_groups() {
        let check = |group: &str, annotation: &str, expected: Option<Approval>| {
            let definition = json!({"metadata": {"annotations": {ANNOTATION: annotation}}, "spec": {"group": group}});
            assert_eq!(Approval::of(&definition), expected, "{group} {annotation:?}");
        };

        check("example.com", "", None);
        check("notk8s.io", "", None);
        check("k8s.io", "", Some(Approval::Missing));
        check("gateway.networking.k8s.io", "https://example.com/1", Some(Approval::Approved));
        check("sigs.kubernetes.io", "unapproved, for a test", Some(Approval::Unapproved));
        check("sigs.kubernetes.io", "yes", Some(Approval::Invalid));
        check("sigs.kubernetes.io", "https://", Some(Approval::Invalid));
    }
}
