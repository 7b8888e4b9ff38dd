//! Allowlist of known violations and false positives for the source convention (tidy) checks. The lists of cycles and
//! long functions may only shrink.

/// Known import cycles. A cycle may lose files, and must be removed from the list when it is gone.
pub const CYCLES: &[&[&str]] = &[
    // One type whose methods are spread over several files, and whose fields have types from those files.
    &["agent/node/src/link/mod.rs", "agent/node/src/link/status.rs"],
    &["controller/apiserver/src/outbound/dialer/mod.rs", "controller/apiserver/src/outbound/dialer/service.rs"],
    &[
        "controller/reconcile/src/daemonset/eligibility.rs",
        "controller/reconcile/src/daemonset/mod.rs",
        "controller/reconcile/src/daemonset/pod.rs",
        "controller/reconcile/src/daemonset/node_slot.rs",
        "controller/reconcile/src/daemonset/status.rs",
    ],
    &["controller/scheduler/src/lib.rs", "controller/scheduler/src/pods.rs", "controller/scheduler/src/preempt.rs"],
    &["controller/store/src/kv/leases.rs", "controller/store/src/kv/mod.rs", "controller/store/src/kv/sweep.rs"],
    &["runtime/src/cgroup/layout.rs", "runtime/src/cgroup/mod.rs"],
    // Scaling a ReplicaSet and the rolling update strategy use each other's limits.
    &["controller/reconcile/src/deployment/rolling.rs", "controller/reconcile/src/deployment/replica_sets.rs"],
    // Recursive data: schemas contain schemas, and CEL functions evaluate CEL values.
    &[
        "proto/api/src/crd/constraints/mod.rs",
        "proto/api/src/crd/constraints/numbers.rs",
        "proto/api/src/crd/constraints/rules.rs",
    ],
    &["proto/api/src/schema/mod.rs", "proto/api/src/schema/parse.rs"],
    &[
        "proto/api/src/cel/check/functions.rs",
        "proto/api/src/cel/check/mod.rs",
        "proto/api/src/cel/library/addresses.rs",
        "proto/api/src/cel/library/authorizer.rs",
        "proto/api/src/cel/library/formats.rs",
        "proto/api/src/cel/library/lists.rs",
        "proto/api/src/cel/library/mod.rs",
        "proto/api/src/cel/library/objects.rs",
        "proto/api/src/cel/library/patterns.rs",
        "proto/api/src/cel/library/quantities.rs",
        "proto/api/src/cel/library/semver.rs",
        "proto/api/src/cel/library/strings.rs",
        "proto/api/src/cel/library/urls.rs",
        "proto/api/src/cel/macros.rs",
        "proto/api/src/cel/meter.rs",
        "proto/api/src/cel/mod.rs",
        "proto/api/src/cel/scope.rs",
    ],
];

/// Field accesses that look like Kubernetes fields but belong to other JSON, as (path prefix, fields). An empty field
/// list exempts all fields.
pub const NOT_KUBERNETES: &[(&str, &[&str])] = &[
    ("controller/dns/src/cloudflare.rs", &[]),
    // A field set of `managedFields`.
    ("controller/reconcile/src/deploy/edits.rs", &["f:stringData"]),
    // The output of `skiff backup`.
    ("cli/cluster/src/commands/backup/verify.rs", &[]),
    // The requests and responses of alert receivers.
    ("controller/alerts/src/format.rs", &[]),
    // Compose files.
    ("cli/compose/", &[]),
    ("cli/cluster/src/commands/compose/config.rs", &["services", "profiles"]),
    // An image's configuration.
    ("cli/projects/src/images/inspect.rs", &["Id", "rootfs"]),
    ("cli/projects/src/releases/migration.rs", &["Id"]),
    ("cli/projects/src/volumes/migration.rs", &["Volumes"]),
    // OpenAPI and discovery documents.
    ("proto/api/src/openapi.rs", &[]),
    ("controller/apiserver/src/components/openapi/", &[]),
    ("controller/apiserver/src/handlers/endpoints/", &[]),
    ("proto/api/src/aggregation/resources.rs", &[]),
    ("controller/apiserver/src/components/aggregate/discovery.rs", &["serverRelativeURL"]),
    ("cli/operations/src/discovery.rs", &["singularResource", "responseKind.kind"]),
    // The Gateway API, whose kinds are defined on demand.
    ("controller/reconcile/src/external/gateway", &[]),
    ("controller/reconcile/src/external/acme.rs", &["tls.certificateRefs"]),
    ("controller/reconcile/src/external/sites.rs", &["spec.hostnames", "spec.parentRefs", "backendRefs"]),
    // A kubeconfig, and the agent's servers.json.
    ("cli/operations/src/user_kubeconfig.rs", &[]),
    ("cli/cluster/src/commands/cluster/create.rs", &[]),
    ("cli/operations/src/hosts/kubeconfig.rs", &[]),
    ("cli/machine/src/service/health.rs", &["servers"]),
    // Table responses of the API.
    ("cli/cluster/src/commands/get.rs", &["rows"]),
    ("cli/operations/src/output.rs", &["columnDefinitions", "rows", "object.metadata", "cells"]),
    // Webhook review requests and responses.
    ("proto/api/src/admission/review.rs", &["patch"]),
    ("proto/api/src/crd/conversion.rs", &["result.status", "result.message"]),
    ("tests/bench/src/api/webhook.rs", &["request.uid"]),
    // A container's OCI state, and kube-proxy's health response.
    ("runtime/src/hooks.rs", &["pid"]),
    ("agent/node/src/dataplane/node_health.rs", &["nodeEligible"]),
    // CNI plugin input and output.
    ("agent/network/src/cni/", &[]),
    // Traefik's Middleware.
    ("controller/reconcile/src/external/harmless.rs", &[]),
    // JWT claims.
    ("agent/pods/src/steps/token_renewal.rs", &["iat"]),
    ("controller/apiserver/src/components/auth/authenticate.rs", &["jti"]),
    ("controller/apiserver/src/config/jwt.rs", &["kid"]),
    ("tests/fuzz/src/bin/jwt.rs", &["iss", "exp"]),
    ("controller/apiserver/src/components/auth/oidc/", &[]),
    ("controller/apiserver/src/outbound/dialer/kubeconfig.rs", &[]),
    ("controller/apiserver/src/handlers/subresources/token.rs", &["warnafter", "node", "node.uid"]),
    ("lib/identity/src/kubeconfig.rs", &[]),
    ("cli/operations/src/new_kubeconfig.rs", &["certificate-authority-data"]),
    ("controller/server/src/images/inspection.rs", &["rootfs"]),
    ("controller/server/src/credentials/renew.rs", &["clusters", "cluster"]),
    ("controller/server/src/state/mod.rs", &["clusters", "cluster"]),
    ("lib/client/src/kubeconfig/", &[]),
    ("lib/client/src/api.rs", &["as-groups", "as-user-extra"]),
    ("lib/client/src/capabilities.rs", &["gitVersion"]),
    ("lib/client/src/join.rs", &["expiration"]),
    ("runtime/oci/src/auth/credential_helper.rs", &["credHelpers", "credsStore"]),
    ("runtime/oci/src/registry/distribution.rs", &["errors"]),
    ("tests/bench/src/containers.rs", &[]),
    ("agent/node/src/pods/streams.rs", &["Width", "Height"]),
    // The kubelet's configuration.
    ("cli/operations/src/doctor/from_pods.rs", &["kubeletconfig.clusterDomain"]),
    // The kubelet's summary.
    ("agent/node/src/kubelet/io.rs", &[]),
    // Volume snapshots, which are custom resources.
    ("controller/csi/src/snapshots.rs", &[]),
    ("controller/csi/src/reclaim.rs", &["status.readyToUse", "spec.source.volumeHandle"]),
    (
        "controller/csi/src/provision.rs",
        &[
            "spec.sourceVolumeMode",
            "spec.volumeSnapshotRef.uid",
            "status.boundVolumeSnapshotContentName",
            "status.readyToUse",
            "status.restoreSize",
            "status.snapshotHandle",
        ],
    ),
    // The kubelet's resource usage summary.
    ("agent/node/src/kubelet/summary.rs", &[]),
    // The field sets of `managedFields`.
    ("controller/view/src/address_manager.rs", &["f:status.f:loadBalancer.f:ingress"]),
    // Admission requests and JSON Patch operations.
    ("proto/api/src/admission/conditions.rs", &["requestResource"]),
    ("proto/api/src/admission/mutating.rs", &["op"]),
    // A Gateway.
    ("cli/operations/src/drill/survey.rs", &["spec.listeners"]),
    // Messages between the demo's programs.
    ("cli/machine/src/commands/demo/traffic.rs", &[]),
    ("cli/machine/src/commands/web.rs", &["dns"]),
];
