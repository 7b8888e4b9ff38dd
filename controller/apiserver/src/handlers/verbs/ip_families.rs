//! IP family selection for Services, from the request, the previous object and the cluster's ranges. Source: Kubernetes
//! documentation, "IPv4/IPv6 dual-stack".

use crate::components::call::Call;
use crate::config::Config;
use crate::config::service_cidr::{ServiceCidr, family};
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;

const SINGLE: &str = "SingleStack";
const REQUIRE: &str = "RequireDualStack";

/// Sets the IP families and family policy of a valid Service. Warns about a ServiceCIDR whose family the cluster lacks.
///
/// # Errors
/// 422: the Service requests a family that the cluster lacks, or contradicts itself.
pub fn assign_families(config: &Config, call: &mut Call, new: &mut Value, old: Option<&Value>) -> Result<(), Status> {
    let cluster_families = || config.service_cidrs().iter().map(ServiceCidr::family).collect::<Vec<_>>();
    if call.kind.is("networking.k8s.io", "ServiceCIDR") && old.is_none() {
        let ranges = meta::list_at(new, &["spec", "cidrs"])
            .iter()
            .filter_map(|range| range.as_str()?.parse::<ServiceCidr>().ok());
        for family in ranges.map(|range| range.family()).filter(|family| !cluster_families().contains(family)) {
            call.warn(format!(
                "spec.cidrs: the cluster has no {family} range (--service-cidr), so no Service will get such an address"
            ));
        }
    }

    if !call.kind.is("", "Service") || meta::str_at(new, &["spec", "type"]) == "ExternalName" {
        return Ok(());
    }

    let errors = complete(&cluster_families(), new, old);
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid("", "Service", meta::name(new), &errors)) }
}

#[derive(Default, PartialEq)]
struct IpFamilySpec {
    policy: String,
    families: Vec<Value>,
    ips: Vec<Value>,
}

impl IpFamilySpec {
    fn of(service: &Value) -> IpFamilySpec {
        IpFamilySpec {
            policy: meta::str_at(service, &["spec", "ipFamilyPolicy"]).to_owned(),
            families: meta::list_at(service, &["spec", "ipFamilies"]).to_vec(),
            ips: meta::list_at(service, &["spec", "clusterIPs"]).to_vec(),
        }
    }

    /// Omitted fields keep their old values. Setting `SingleStack` is enough to drop the second family.
    fn inherit(&mut self, old: &IpFamilySpec) {
        if self.policy.is_empty() {
            self.policy.clone_from(&old.policy);
        }
        if self.families.is_empty() {
            self.families.clone_from(&old.families);
        }
        for (current, previous) in [(&mut self.families, &old.families), (&mut self.ips, &old.ips)] {
            if self.policy == SINGLE && current == previous {
                current.truncate(1);
            } else if self.policy != SINGLE && previous.starts_with(current) {
                current.clone_from(previous);
            }
        }
    }

    /// Validates the settings against the `allowed` families.
    fn errors(&self, allowed: &[&str], old: &IpFamilySpec) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let mut reject_policy =
            |detail: &str| errors.push(FieldError::invalid("spec.ipFamilyPolicy", &*self.policy, detail));
        if self.policy == SINGLE && self.families.len() > 1 {
            let subject = if self.ips.len() > 1 { "cluster IPs" } else { "IP families" };
            reject_policy(&format!("several {subject} need the policy 'PreferDualStack' or 'RequireDualStack'"));
        } else if self.policy == REQUIRE && allowed.len() < 2 {
            reject_policy("this cluster is not configured for dual-stack services");
        }

        let is_unknown = |family: &Value| !allowed.iter().any(|allowed_family| family == allowed_family);
        for (index, family) in self.families.iter().enumerate().filter(|(_, family)| is_unknown(family)) {
            errors.push(FieldError::invalid(
                format!("spec.ipFamilies[{index}]"),
                family.clone(),
                "not configured on this cluster",
            ));
        }

        let mut reject_ips =
            |detail: &str| errors.push(FieldError::invalid("spec.clusterIPs", json!(self.ips), detail));
        if matches!(&self.ips[..], [first, second] if family_of(first) == family_of(second)) {
            reject_ips("can have one IPv4 and one IPv6 address at most");
        } else if self.ips.get(1).zip(old.ips.get(1)).is_some_and(|(current, previous)| current != previous) {
            reject_ips("may not change once set");
        }
        errors
    }
}

fn family_of(ip: &Value) -> Option<&'static str> {
    Some(family(ip.as_str()?.parse().ok()?))
}

fn complete(cluster_families: &[&str], service: &mut Value, old: Option<&Value>) -> Vec<FieldError> {
    // A headless Service without a selector may point anywhere.
    let is_unconstrained = meta::str_at(service, &["spec", "clusterIP"]) == "None"
        && meta::map_at(service, &["spec", "selector"]).is_none_or(|selector| selector.is_empty());
    let other_families =
        ["IPv4", "IPv6"].into_iter().filter(|family| is_unconstrained && !cluster_families.contains(family));
    let allowed: Vec<&str> = cluster_families.iter().copied().chain(other_families).collect();

    let mut requested = IpFamilySpec::of(service);
    let old = old.map(IpFamilySpec::of).unwrap_or_default();
    requested.inherit(&old);
    if requested.policy.is_empty() {
        requested.policy = if is_unconstrained && requested.families.len() != 1 { REQUIRE } else { SINGLE }.into();
    }

    // Unchanged settings stay valid even if the cluster's families changed.
    if requested != old {
        requested
            .families
            .extend(requested.ips.iter().skip(requested.families.len()).filter_map(family_of).map(Value::from));
        let errors = requested.errors(&allowed, &old);
        if !errors.is_empty() {
            return errors;
        }
        for family in allowed.into_iter().map(Value::from) {
            if requested.families.is_empty() || requested.policy != SINGLE && !requested.families.contains(&family) {
                requested.families.push(family);
            }
        }
    }

    let spec = &mut service["spec"];
    spec["ipFamilyPolicy"] = requested.policy.into();
    spec["ipFamilies"] = requested.families.into();
    if !requested.ips.is_empty() {
        spec["clusterIPs"] = requested.ips.into();
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a Service from a space-separated policy, families and addresses.
    fn service(spec_text: &str) -> Value {
        let words_where =
            |predicate: fn(&&str) -> bool| spec_text.split_whitespace().filter(predicate).collect::<Vec<_>>();
        let ips = words_where(|word| word.contains(['.', ':', 'N']));
        let policy = words_where(|word| word.ends_with("Stack"));
        let families = words_where(|word| word.starts_with("IPv"));
        json!({"spec": {"ipFamilyPolicy": policy.first(), "ipFamilies": families, "clusterIP": ips.first(), "clusterIPs": ips}})
    }

    #[test]
    fn families_derive_from_request_old_object_and_cluster() {
        let check = |cluster: &[&str], old: Option<&str>, new: &str, expected: Result<&str, &str>| {
            let mut found = service(new);
            let errors = format!("{:?}", complete(cluster, &mut found, old.map(service).as_ref()));
            match expected {
                Ok(spec_text) => assert_eq!((found, &*errors), (service(spec_text), "[]"), "{old:?} {new}"),
                Err(fragment) => assert!(errors.contains(fragment), "{old:?} {new}: {errors}"),
            }
        };

        let ipv4 = &["IPv4"];
        let ipv6 = &["IPv6"];
        let both = &["IPv4", "IPv6"];

        check(ipv6, None, "", Ok("SingleStack IPv6"));
        check(both, None, "", Ok("SingleStack IPv4"));
        check(both, None, "fd43::5", Ok("SingleStack IPv6 fd43::5"));
        check(ipv4, None, "PreferDualStack", Ok("PreferDualStack IPv4"));
        check(both, None, "PreferDualStack IPv6", Ok("PreferDualStack IPv6 IPv4"));
        check(ipv6, None, "None", Ok("RequireDualStack IPv6 IPv4 None"));
        check(ipv4, None, "RequireDualStack", Err("not configured for dual-stack"));
        check(ipv4, None, "IPv6", Err("not configured on this cluster"));
        check(both, None, "IPv4 IPv6", Err("several IP families"));
        check(both, None, "PreferDualStack 10.43.0.5 10.43.0.6", Err("one IPv4 and one IPv6 address at most"));

        let single = "SingleStack IPv4 10.43.0.5";
        let dual = "PreferDualStack IPv4 IPv6 10.43.0.5 fd43::5";
        check(both, Some(single), "PreferDualStack IPv4 10.43.0.5", Ok("PreferDualStack IPv4 IPv6 10.43.0.5"));
        check(ipv4, Some(single), "RequireDualStack IPv4 10.43.0.5", Err("not configured for dual-stack"));
        check(both, Some(dual), "SingleStack IPv4 IPv6 10.43.0.5 fd43::5", Ok(single));
        check(both, Some(dual), "10.43.0.5", Ok(dual));
        check(both, Some(dual), "10.43.0.5 fd43::6", Err("may not change"));
        check(ipv4, Some(dual), dual, Ok(dual));
    }
}
