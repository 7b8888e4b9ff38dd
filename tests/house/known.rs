//! What is not yet as it should be, and what only looks so. The lists of circles and of long functions may only shrink.

/// Files that need each other in a circle. A circle may lose files, and must be taken out when it is none.
pub const CIRCLES: &[&[&str]] = &[];

/// Functions that are too long, with how many lines they may have.
pub const LONG: &[(&str, &str, usize)] = &[];

/// Fields that are named in the same way as those of Kubernetes' objects, but are of something else: where, and which (all, when none is named).
pub const ELSEWHERE: &[(&str, &[&str])] = &[
    // OpenAPI and discovery documents.
    ("api/src/openapi.rs", &[]),
    ("controller/apiserver/src/endpoints/", &[]),
    ("api/src/aggregation/resources.rs", &[]),
    ("controller/apiserver/src/aggregate/survey.rs", &["serverRelativeURL"]),
    ("src/commands/kube/discovery.rs", &["singularResource", "responseKind.kind"]),
    // The Gateway API, whose kinds are defined on demand.
    ("controller/reconcile/src/outside/gateway", &[]),
    ("controller/apiserver/src/admission/host_claims.rs", &["spec.controllerName"]),
    ("controller/reconcile/src/outside/acme.rs", &["tls.certificateRefs"]),
    // Tables, as the API prints lists.
    ("src/commands/kube/get.rs", &["rows"]),
    ("src/commands/kube/output.rs", &["columnDefinitions", "rows", "object.metadata", "cells"]),
    // Reviews, which webhooks are asked and answer with.
    ("api/src/admission/review.rs", &["patch"]),
    ("api/src/custom/conversion.rs", &["result.status", "result.message"]),
    ("src/commands/bench/api/webhook.rs", &["request.uid"]),
    // What CNI plugins read and answer.
    ("agent/network/src/cni/", &[]),
    // The claims of tokens.
    ("controller/apiserver/src/auth/authenticate.rs", &["jti"]),
    ("controller/apiserver/src/auth/oidc/", &[]),
    ("controller/apiserver/src/reach/kubeconfig.rs", &[]),
    ("controller/apiserver/src/sub/token.rs", &["warnafter", "node", "node.uid"]),
    ("src/client.rs", &["current-context", "cluster", "as-groups", "as-user-extra"]),
    ("src/server/join.rs", &["expiration"]),
    ("runtime/src/image/credential_helper.rs", &["credHelpers", "credsStore"]),
    ("runtime/src/image/distribution.rs", &["errors"]),
    ("src/commands/bench/containers.rs", &[]),
    ("src/agent/streams.rs", &["Width", "Height"]),
    // The kubelet's configuration.
    ("src/commands/kube/doctor/from_pods.rs", &["kubeletconfig.clusterDomain"]),
    // The kubelet's summary.
    ("src/agent/kubelet/io.rs", &[]),
    // Snapshots of volumes, whose kinds users define.
    ("controller/drivers/src/snapshots.rs", &[]),
    ("controller/drivers/src/reclaim.rs", &["status.readyToUse", "spec.source.volumeHandle"]),
    (
        "controller/drivers/src/provision.rs",
        &[
            "spec.sourceVolumeMode",
            "spec.volumeSnapshotRef.uid",
            "status.boundVolumeSnapshotContentName",
            "status.readyToUse",
            "status.restoreSize",
            "status.snapshotHandle",
        ],
    ),
    // What a kubelet tells of its node's use.
    ("src/agent/kubelet/summary.rs", &[]),
    // Requests of admission, and the steps of JSON patches.
    ("api/src/admission/conditions.rs", &["requestResource"]),
    ("api/src/admission/mutating.rs", &["op"]),
    // What the demo's own programs say to each other.
    ("src/commands/demo/traffic.rs", &[]),
    ("src/workload/web.rs", &["dns"]),
];
