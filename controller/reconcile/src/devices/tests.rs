//! Tests of the ResourceClaim lifecycle, from template to deletion.

use super::{Claims, Templates};
use crate::testing::{World, check, merge, object, owned_by};
use skiff_json::{Value, json};
use skiff_objects::devices::{PROTECTION, user};

fn merged(mut object: Value, more: Value) -> Value {
    merge(&mut object, more);
    object
}

fn claim(rest: Value) -> Value {
    object("resource.k8s.io/v1", "ResourceClaim", "c", rest)
}

#[test]
fn creates_claim_once() {
    let check = |what: &str, objects: &[Value], expected: &[&str]| {
        check(what, &World::of(objects.to_vec()), &Templates, "d/p", expected)
    };
    let pod = || {
        object("v1", "Pod", "p", json!({"spec": {"resourceClaims": [{"name": "g", "resourceClaimTemplateName": "t"}]}}))
    };
    let template = || object("resource.k8s.io/v1", "ResourceClaimTemplate", "t", json!({}));
    let claim_owned_by = |owner| {
        claim(
            json!({"metadata": {"ownerReferences": owned_by("v1", "Pod", owner), "annotations": {"resource.kubernetes.io/pod-claim-name": "g"}}}),
        )
    };
    let statuses = json!([{"name": "g", "resourceClaimName": "c"}]);
    let pod_with_status = || merged(pod(), json!({"status": {"resourceClaimStatuses": statuses}}));

    check(
        "no template",
        &[pod()],
        &["warning Pod d/p FailedResourceClaimCreation: PodResourceClaim g: resource claim template \"t\" not found"],
    );
    check("new", &[pod(), template()], &["create resourceclaims d/p-g-*"]);
    check(
        "the claim was created",
        &[pod(), claim_owned_by("p")],
        &[&format!("patch pods d/p/status status.resourceClaimStatuses={statuses}")],
    );
    check("the claim is in the pod's status", &[pod_with_status(), claim_owned_by("p")], &[]);
    check(
        "another pod's claim has the name",
        &[pod_with_status(), template(), claim_owned_by("q")],
        &["create resourceclaims d/p-g-*"],
    );
}

#[test]
fn devices_are_held_while_a_pod_may_use_them() {
    let check = |what: &str, objects: &[Value], expected: &[&str]| {
        check(what, &World::of(objects.to_vec()), &Claims, "d/c", expected)
    };
    let pod = |node: &str, phase: &str| {
        object(
            "v1",
            "Pod",
            "p",
            json!({"spec": {"nodeName": node, "resourceClaims": [{"resourceClaimName": "c"}]}, "status": {"phase": phase}}),
        )
    };
    let terminating = |object| merged(object, json!({"metadata": {"deletionTimestamp": "1970-01-01T00:16:39Z"}}));
    let protected = || claim(json!({"metadata": {"finalizers": [PROTECTION]}}));
    let on_n = json!({"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n"]}]}]}});
    let allocated = |uid| merged(protected(), json!({"status": {"allocation": on_n, "reservedFor": [user("p", uid)]}}));
    let freed = ["patch resourceclaims d/c/status status.allocation- status.devices- status.reservedFor-"];
    let finalizers = |all: Value| format!("update resourceclaims d/c metadata.finalizers={all}");

    check("in use", &[claim(json!({})), pod("", "")], &[&finalizers(json!([PROTECTION]))]);
    check("no longer in use", &[protected()], &[&finalizers(json!([]))]);
    check("deleted before it got any", &[terminating(protected()), pod("", "")], &[&finalizers(json!([]))]);
    check("about to be bound", &[allocated("p"), pod("", "")], &[]);
    check("still running", &[terminating(allocated("p")), terminating(pod("n", "Running"))], &[]);
    check("ended", &[allocated("p"), pod("n", "Failed")], &freed);
    check("gone", &[allocated("p")], &freed);
    check("a pod on another node", &[allocated("old"), pod("m", "")], &freed);
    check(
        "one that names its node",
        &[allocated("old"), pod("n", "")],
        &[&format!("patch resourceclaims d/c/status status.reservedFor=[{}]", user("p", "p"))],
    );
    check("allocated manually", &[claim(json!({"status": {"allocation": on_n}}))], &[]);

    let own = claim(json!({"metadata": {"ownerReferences": owned_by("v1", "Pod", "p")}}));
    check("made for a pod that has ended", &[own, pod("n", "Succeeded")], &["delete resourceclaims d/c"]);
}
