// A pod's page: why it is not ready, its usage and containers, its logs and a terminal.
import { useState } from "preact/hooks";
import { plain } from "../../format";
import { podState, type ContainerStatus, type Pod, type State } from "../../kube";
import { href } from "../../router";
import { usePoll } from "../../store";
import { Badge, Card, Empty, Load, Table } from "../../ui";
import { Logs } from "./logs";
import { link, pathOf } from "./model";
import { Details, Events, LongTable, Origin, Reasons, StateBadge } from "./parts";
import { Terminal } from "./terminal";
import { UsagePlots, useUsage } from "./usage";

const TABS = { "": "Overview", logs: "Logs", terminal: "Terminal" };

interface Evaluation {
  node: string;
  /** Null if the pod does not fit. */
  loadPerMille: number | null;
  against: string[];
}

/** The data of `skiff explain`. */
function Scheduling({ pod: { metadata } }: { pod: Pod }) {
  const nodes = usePoll<Evaluation[]>(`/local/explain/${metadata.namespace}/${metadata.name}`, 10_000);
  const row = ({ node, loadPerMille, against }: Evaluation) => (
    <tr key={node}>
      <td class="nowrap">{node}</td>
      <td>{loadPerMille === null ? <Badge tone="bad">Rejected</Badge> : <Badge tone="ok">Fits</Badge>}</td>
      <td class="prose">
        {loadPerMille === null ? plain(against.join(", ")) : `${loadPerMille / 10}% load with the pod`}
      </td>
    </tr>
  );
  const table = (all: Evaluation[]) => (
    <LongTable label="Nodes" columns={["Node", "Result", "Why"]} all={all} row={row} />
  );
  return (
    <Card title="Scheduling">
      <Load remote={nodes} what="the evaluation of each node">
        {(all) => (all.length ? table(all) : <Empty title="The cluster has no nodes" />)}
      </Load>
    </Card>
  );
}

function containerState({ ready, state: { running, terminated, waiting } = {} }: Partial<ContainerStatus> = {}): State {
  if (running) return ready ? { label: "Ready", tone: "ok" } : { label: "Not ready", tone: "warn" };
  if (terminated) return { label: terminated.reason ?? "Exited", tone: terminated.exitCode ? "bad" : "muted" };
  const label = waiting?.reason ?? "Waiting";
  return { label, tone: /Err|BackOff|Invalid/.test(label) ? "bad" : "info" };
}

function containersOf({ spec, status }: Pod) {
  const statuses = [...(status?.containerStatuses ?? []), ...(status?.initContainerStatuses ?? [])];
  return [...spec.containers, ...(spec.initContainers ?? [])].map((one) => ({
    ...one,
    isInit: !spec.containers.includes(one),
    status: statuses.find(({ name }) => name === one.name),
  }));
}

function Containers({ pod }: { pod: Pod }) {
  return (
    <Card title="Containers">
      <Table label="Containers" columns={["Name", "Status", "Image", "Restarts", "Last exit"]}>
        {containersOf(pod).map(({ name, image = "", isInit, status }) => {
          const last = status?.state?.terminated ?? status?.lastState?.terminated;
          return (
            <tr key={name} class="nowrap">
              <td>
                {name} {isInit && <span class="muted">(init)</span>}
              </td>
              <td>
                <StateBadge state={containerState(status)} />
              </td>
              <td class="mono">{plain(image)}</td>
              <td>{status?.restartCount}</td>
              <td>{last && plain(`Code ${last.exitCode} (${last.reason ?? "no reason"})`)}</td>
            </tr>
          );
        })}
      </Table>
    </Card>
  );
}

function ContainerTab({ pod, tab }: { pod: Pod; tab: "logs" | "terminal" }) {
  const [chosen, choose] = useState(pod.metadata.annotations?.["kubectl.kubernetes.io/default-container"]);
  const all = containersOf(pod);
  const { name, status } = all.find((one) => one.name === chosen) ?? all[0];
  const target = { pod: pathOf("pods", pod), container: name };
  const isRunning = status?.state?.running !== undefined;
  const picker = all.length > 1 && (
    <select aria-label="Container" value={name} onChange={(event) => choose(event.currentTarget.value)}>
      {all.map((one) => (
        <option>{one.name}</option>
      ))}
    </select>
  );
  const stopped = <Empty title="The container is not running">A terminal opens here once it runs.</Empty>;
  return (
    <Card title={`${TABS[tab]} of ${name}`} actions={picker}>
      {tab === "logs" && (
        <Logs
          key={name}
          {...target}
          namespace={pod.metadata.namespace ?? ""}
          name={pod.metadata.name}
          restarts={status?.restartCount ?? 0}
          isRunning={isRunning}
        />
      )}
      {tab === "terminal" && (isRunning ? <Terminal key={name} {...target} /> : stopped)}
    </Card>
  );
}

export function PodPage({ pod, tab }: { pod: Pod; tab: string }) {
  const usage = useUsage([pod], pod.metadata.labels);
  const { nodeName } = pod.spec;
  const shown = tab === "logs" || tab === "terminal" ? tab : "";
  return (
    <>
      <Origin kind="Pod" object={pod} state={podState(pod)} />
      <Reasons pod={pod} />
      <nav class="tabs" aria-label="Views of the pod">
        {Object.entries(TABS).map(([id, title]) => (
          <a href={link("Pod", pod) + (id && `/${id}`)} aria-current={id === shown ? "page" : undefined}>
            {title}
          </a>
        ))}
      </nav>
      {shown ? (
        <ContainerTab pod={pod} tab={shown} />
      ) : (
        <>
          {nodeName ? <UsagePlots usage={usage} /> : <Scheduling pod={pod} />}
          <Containers pod={pod} />
          <Events object={pod} />
          <Details object={pod}>
            <dt>Node</dt>
            <dd>{nodeName ? <a href={href("actions", nodeName)}>{nodeName}</a> : "None"}</dd>
            <dt>Address</dt>
            <dd>{pod.status?.podIP ?? "None"}</dd>
          </Details>
        </>
      )}
    </>
  );
}
