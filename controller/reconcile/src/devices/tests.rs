//! Tests of the ResourceClaim lifecycle, from template to deletion.

use super::{Claims, Templates};
use crate::testing::{World, check, merge, object, owned_by};
use skiff_json::{Value, json};
use skiff_objects::devices::{PROTECTION, user};

fn with(mut object: Value, more: Value) -> Value {
    merge(&mut object, more);
    object
}

fn claim(rest: Value) -> Value {
    object("resource.k8s.io/v1", "ResourceClaim", "c", rest)
}

#[test]
fn creates_claim_once() {
    let check = |what: &str, objects: &[Value], expect: &[&str]| {
        check(what, &World::of(objects.to_vec()), &Templates, "d/p", expect)
    };
    let pod = || {
        object("v1", "Pod", "p", json!({"spec": {"resourceClaims": [{"name": "g", "resourceClaimTemplateName": "t"}]}}))
    };
    let template = || object("resource.k8s.io/v1", "ResourceClaimTemplate", "t", json!({}));
    let of = |owner| {
        claim(
            json!({"metadata": {"ownerReferences": owned_by("v1", "Pod", owner), "annotations": {"resource.kubernetes.io/pod-claim-name": "g"}}}),
        )
    };
    let statuses = json!([{"name": "g", "resourceClaimName": "c"}]);
    let told = || with(pod(), json!({"status": {"resourceClaimStatuses": statuses}}));
    check(
        "no template",
        &[pod()],
        &["warning Pod d/p FailedResourceClaimCreation: PodResourceClaim g: resource claim template \"t\" not found"],
    );
    check("new", &[pod(), template()], &["create resourceclaims d/p-g-*"]);
    check("made", &[pod(), of("p")], &[&format!("patch pods d/p/status status.resourceClaimStatuses={statuses}")]);
    check("told", &[told(), of("p")], &[]);
    check("another's has the name", &[told(), template(), of("q")], &["create resourceclaims d/p-g-*"]);
}

#[test]
fn devices_are_held_while_a_pod_may_use_them() {
    let check = |what: &str, objects: &[Value], expect: &[&str]| {
        check(what, &World::of(objects.to_vec()), &Claims, "d/c", expect)
    };
    let pod = |node: &str, phase: &str| {
        object(
            "v1",
            "Pod",
            "p",
            json!({"spec": {"nodeName": node, "resourceClaims": [{"resourceClaimName": "c"}]}, "status": {"phase": phase}}),
        )
    };
    let ending = |object| with(object, json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
    let protected = || claim(json!({"metadata": {"finalizers": [PROTECTION]}}));
    let on_n = json!({"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n"]}]}]}});
    let given = |uid| with(protected(), json!({"status": {"allocation": on_n, "reservedFor": [user("p", uid)]}}));
    let freed = ["patch resourceclaims d/c/status status.allocation- status.devices- status.reservedFor-"];
    let finalizers = |all: Value| format!("update resourceclaims d/c metadata.finalizers={all}");
    check("wanted", &[claim(json!({})), pod("", "")], &[&finalizers(json!([PROTECTION]))]);
    check("no longer", &[protected()], &[&finalizers(json!([]))]);
    check("deleted before it got any", &[ending(protected()), pod("", "")], &[&finalizers(json!([]))]);
    check("about to be bound", &[given("p"), pod("", "")], &[]);
    check("still running", &[ending(given("p")), ending(pod("n", "Running"))], &[]);
    check("ended", &[given("p"), pod("n", "Failed")], &freed);
    check("gone", &[given("p")], &freed);
    check("a pod out of reach", &[given("old"), pod("m", "")], &freed);
    check(
        "one that names its node",
        &[given("old"), pod("n", "")],
        &[&format!("patch resourceclaims d/c/status status.reservedFor=[{}]", user("p", "p"))],
    );
    check("by hand", &[claim(json!({"status": {"allocation": on_n}}))], &[]);
    let own = claim(json!({"metadata": {"ownerReferences": owned_by("v1", "Pod", "p")}}));
    check("made for a pod that has ended", &[own, pod("n", "Succeeded")], &["delete resourceclaims d/c"]);
}
