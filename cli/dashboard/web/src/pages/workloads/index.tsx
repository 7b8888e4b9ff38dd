// The Workloads page: a list of workloads and pods, and the routes to the page of each.
import { useState } from "preact/hooks";
import { plain } from "../../format";
import { podState, type KubeObject, type Pod } from "../../kube";
import { href } from "../../router";
import { useNamespace } from "../../session";
import { mergedError, useWatch } from "../../store";
import { Card, Empty, Load, PageHeader, Search } from "../../ui";
import { WorkloadActions } from "../actions/workload";
import { controllerOf, fields, isKind, link, RESOURCES, rollout, type Kind, type Workload } from "./model";
import { Age, LongTable, PodTable, StateBadge } from "./parts";
import { PodPage } from "./pod";
import { WorkloadPage } from "./workload";

function row({ kind, workload }: { kind: Kind; workload: Workload }) {
  const state = rollout(kind, workload);
  const ready = state.meters.Ready ?? state.meters.Succeeded;
  return (
    <tr key={workload.metadata.uid} class="nowrap">
      <td>
        <a href={link(kind, workload)}>{workload.metadata.name}</a>
      </td>
      <td>
        <StateBadge state={state} />
      </td>
      <td>{ready !== undefined && `${ready} of ${state.desired}`}</td>
      <td>{kind}</td>
      <td>{workload.metadata.namespace}</td>
      <td>
        <Age since={workload.metadata.creationTimestamp} />
      </td>
    </tr>
  );
}

function List() {
  const namespace = useNamespace();
  const [filter, setFilter] = useState("");
  const pods = useWatch<Pod>("pods", namespace);
  const lists = Object.entries({
    Deployment: useWatch<Workload>(RESOURCES.Deployment, namespace),
    StatefulSet: useWatch<Workload>(RESOURCES.StatefulSet, namespace),
    DaemonSet: useWatch<Workload>(RESOURCES.DaemonSet, namespace),
    ReplicaSet: useWatch<Workload>(RESOURCES.ReplicaSet, namespace),
    Job: useWatch<Workload>(RESOURCES.Job, namespace),
    CronJob: useWatch<Workload>(RESOURCES.CronJob, namespace),
  }).map(([kind, remote]) => ({ kind: kind as Kind, ...remote }));
  const matches = ({ metadata }: KubeObject, ...more: string[]) =>
    [metadata.name, metadata.namespace, ...more].join(" ").toLowerCase().includes(filter.trim().toLowerCase());
  const workloads = lists
    .flatMap(({ kind, data = [] }) => data.map((workload) => ({ kind, workload })))
    .filter(({ workload }) => !isKind(controllerOf(workload)?.kind ?? ""))
    .filter(({ kind, workload }) => matches(workload, kind, rollout(kind, workload).label));
  const failed = lists.filter(({ error }) => error);
  const error = mergedError(lists);
  const isLoaded = workloads.length > 0 || (lists.every((one) => one.data ?? one.error) && !error);
  const remote = isLoaded ? { data: workloads } : { error };
  const none = (what: string) =>
    filter ? (
      <Empty title={`No ${what} match the filter`} />
    ) : (
      <Empty title={`No ${what} in ${namespace || "the cluster"}`}>
        Create some with <code>skiff apply</code>, or <a href={href("actions")}>apply YAML here</a>.
      </Empty>
    );
  const columns = ["Name", "Status", "Ready", "Kind", "Namespace", "Age"];
  return (
    <>
      <PageHeader title="Workloads">
        <Search label="Filter by name or status" value={filter} onInput={setFilter} />
      </PageHeader>
      <Card title="Controllers">
        <Load remote={remote} what="workloads">
          {(all) => (all.length ? <LongTable label="Controllers" {...{ columns, all, row }} /> : none("workloads"))}
        </Load>
        {isLoaded && failed.length > 0 && (
          <p class="muted">
            Not shown, because they cannot be listed: {failed.map(({ kind }) => `${kind}s`).join(", ")}.
          </p>
        )}
      </Card>
      <Card title="Pods">
        <Load remote={pods} what="pods">
          {(all) => {
            const shown = filter
              ? all.filter((pod) => matches(pod, podState(pod).label, pod.spec.nodeName ?? ""))
              : all;
            return shown.length ? <PodTable pods={shown} /> : none("pods");
          }}
        </Load>
      </Card>
    </>
  );
}

function Detail({ kind, namespace, name, tab }: { kind: Kind | "Pod"; namespace: string; name: string; tab: string }) {
  const remote = useWatch(kind === "Pod" ? "pods" : RESOURCES[kind], namespace, fields({ "metadata.name": name }));
  const object = remote.data?.[0];
  const page = () => {
    if (!object) {
      return (
        <Empty title={plain(`There is no ${kind} ${name} in ${namespace}`)}>
          It may have been deleted or replaced. <a href={href("workloads")}>See all workloads</a>
        </Empty>
      );
    }
    if (kind === "Pod") return <PodPage key={object.metadata.uid} pod={object as Pod} tab={tab} />;
    return <WorkloadPage key={object.metadata.uid} kind={kind} workload={object as Workload} tab={tab} />;
  };
  return (
    <>
      <PageHeader title={plain(name)}>
        {object && kind !== "Pod" && (
          <WorkloadActions key={object.metadata.uid} kind={kind} workload={object as Workload} />
        )}
      </PageHeader>
      <Load remote={remote} what={`this ${kind}`}>
        {page}
      </Load>
    </>
  );
}

export function Workloads({ path: [kind, namespace, name, tab = ""] }: { path: string[] }) {
  return name && (kind === "Pod" || isKind(kind)) ? <Detail {...{ kind, namespace, name, tab }} /> : <List />;
}
