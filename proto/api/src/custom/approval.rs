//! Groups that are Kubernetes' own ask for a word that their kinds were looked at: an annotation says where they were approved, or why they were not.
//!
//! Source: Kubernetes API reference, `CustomResourceDefinition`, condition `KubernetesAPIApprovalPolicyConformant`; the words are upstream's.

use crate::meta;
use serde_json::Value;

pub const ANNOTATION: &str = "api-approved.kubernetes.io";
const SEE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

/// What a definition says of that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Approval {
    Missing,
    Invalid,
    Unapproved,
    Approved,
}

impl Approval {
    /// None where the group asks for none.
    pub fn of(definition: &Value) -> Option<Approval> {
        let group = meta::str_at(definition, &["spec", "group"]);
        let is_below = |own: &str| group == own || group.strip_suffix(own).is_some_and(|rest| rest.ends_with('.'));
        if !["k8s.io", "kubernetes.io"].into_iter().any(is_below) {
            return None;
        }
        let said = meta::annotation(definition, ANNOTATION).unwrap_or_default();
        Some(match said.split_once("://") {
            _ if said.is_empty() => Approval::Missing,
            _ if said.starts_with("unapproved") => Approval::Unapproved,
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

    /// The same in words.
    pub fn told(self, definition: &Value) -> String {
        let said = meta::annotation(definition, ANNOTATION).unwrap_or_default();
        let wanted = format!("protected groups must have approval annotation {ANNOTATION:?}");
        match self {
            Approval::Missing => format!("{wanted}, {SEE}"),
            Approval::Invalid => format!("{wanted} with either a URL or a reason starting with \"unapproved\", {SEE}"),
            Approval::Unapproved => format!("not approved: {said:?}"),
            Approval::Approved => format!("approved in {said}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn who_is_asked_and_what_counts() {
        let check = |group: &str, said: &str, expect: Option<Approval>| {
            let definition = json!({"metadata": {"annotations": {ANNOTATION: said}}, "spec": {"group": group}});
            assert_eq!(Approval::of(&definition), expect, "{group} {said:?}");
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
