// The Apps page. An application is a namespace, which is what a Compose project gets.
import { projectOf, serviceOf } from "../../compose";
import { age, count, plain } from "../../format";
import { SEVERITY_TONES, useReport } from "../../health";
import type { KubeObject, Tone } from "../../kube";
import { href } from "../../router";
import { useNamespace } from "../../session";
import { mergedError, type Remote, useWatch } from "../../store";
import { Badge, Card, Empty, Load, Message, PageHeader } from "../../ui";
import { Overview } from "../map/overview";
import { useVolumes, type VolumeView } from "../volumes/model";
import { controllerOf, fields, type Kind, link, RESOURCES, rollout, type Workload } from "../workloads/model";
import { LongTable, StateBadge } from "../workloads/parts";
import "./apps.css";
import { dateAndTime, parseReleases, type Release } from "./model";
import { Plots } from "./plots";

const OUTCOME_TONES = new Map<string, Tone>([
  ["ready", "ok"],
  ["failed", "bad"],
  ["partial", "warn"],
  ["rolled-back", "warn"],
]);

interface Part {
  kind: Kind;
  workload: Workload;
}

const nameOf = ({ workload }: Part) => serviceOf(workload) ?? workload.metadata.name;
const ago = (time?: string) => (time ? `${age(time)} ago` : "Never");

function useParts(namespace: string): Remote<Part[]> {
  const lists = Object.entries({
    Deployment: useWatch<Workload>(RESOURCES.Deployment, namespace),
    StatefulSet: useWatch<Workload>(RESOURCES.StatefulSet, namespace),
    DaemonSet: useWatch<Workload>(RESOURCES.DaemonSet, namespace),
    Job: useWatch<Workload>(RESOURCES.Job, namespace),
    CronJob: useWatch<Workload>(RESOURCES.CronJob, namespace),
  });
  if (lists.some(([, { data, error }]) => !data && !error)) return {};

  const error = mergedError(lists.map(([, remote]) => remote));
  if (error) return { error };

  const parts = lists.flatMap(([kind, { data = [] }]) => data.map((workload) => ({ kind: kind as Kind, workload })));
  return { data: parts.filter(({ workload }) => controllerOf(workload)?.kind !== "CronJob") };
}

function serviceRow(part: Part) {
  const state = rollout(part.kind, part.workload);
  return (
    <tr key={part.workload.metadata.uid} class="nowrap">
      <td>
        <a href={link(part.kind, part.workload)}>{nameOf(part)}</a>
      </td>
      <td>
        <StateBadge state={state} />
      </td>
      <td>{`${state.meters.Ready ?? state.meters.Succeeded} of ${state.desired}`}</td>
    </tr>
  );
}

function scheduleRow(part: Part) {
  const { metadata, spec, status } = part.workload;
  return (
    <tr key={metadata.uid} class="nowrap">
      <td>
        <a href={link(part.kind, part.workload)}>{nameOf(part)}</a>
      </td>
      <td>{spec.suspend ? "Suspended" : <code>{plain(spec.schedule ?? "")}</code>}</td>
      <td>{ago(status?.lastScheduleTime)}</td>
      <td>{ago(status?.lastSuccessfulTime)}</td>
    </tr>
  );
}

function releaseRow({ number, outcome, time, cause, changes }: Release) {
  return (
    <tr>
      <td>{number}</td>
      <td>
        <Badge tone={OUTCOME_TONES.get(outcome) ?? "info"}>{plain(outcome.replace("-", " "))}</Badge>
      </td>
      <td class="nowrap">{dateAndTime(Date.parse(time) / 1000)}</td>
      <td class="prose">{plain(changes.join("; "))}</td>
      <td class="nowrap">{plain(cause.user)}</td>
    </tr>
  );
}

function Releases({ namespace, project }: { namespace: string; project: string }) {
  const selector = fields({ "metadata.name": `compose.${project}.releases` });
  const remote = useWatch<KubeObject & { data?: Record<string, string> }>("configmaps", namespace, selector);
  const all = parseReleases(remote.data?.[0]?.data?.["history.json"]);
  const label = `Releases of ${project}`;
  const columns = ["Release", "Status", "Time", "Changes", "User"];
  const none = <Empty title={all ? "No release is recorded" : "The list of releases is damaged"} />;
  return (
    <Card title={label}>
      <Load remote={remote} what="releases">
        {() => (all?.length ? <LongTable {...{ label, columns, all }} row={releaseRow} /> : none)}
      </Load>
    </Card>
  );
}

function backupRow({ uid, name, backup }: VolumeView) {
  return (
    <tr key={uid} class="nowrap">
      <td>{name}</td>
      <td>{backup ? <StateBadge state={backup} /> : "No data yet"}</td>
    </tr>
  );
}

function Backups({ namespace }: { namespace: string }) {
  const { data, volumesError, backupsProblem } = useVolumes(namespace);
  if (!data?.length) return null;

  const unknown = volumesError?.code === 403 ? "reading it needs the role cluster-admin" : backupsProblem;
  return (
    <Card title="Backups">
      <LongTable label="Backups" columns={["Volume", "Last good backup"]} all={data} row={backupRow} />
      {unknown && (
        <p class="muted">
          <Message text={`The state of backups is unknown: ${unknown}.`} />
        </p>
      )}
    </Card>
  );
}

function App({ namespace }: { namespace: string }) {
  const parts = useParts(namespace);
  const services = parts.data?.filter(({ kind }) => kind !== "CronJob") ?? [];
  const schedules = parts.data?.filter(({ kind }) => kind === "CronJob") ?? [];
  const projects = new Set(parts.data?.flatMap(({ workload }) => projectOf(workload) ?? []));
  const scheduleColumns = ["Job", "Schedule", "Last run", "Last success"];
  return (
    <div class="stack app">
      <PageHeader title={plain(namespace)} />
      <Overview report={useReport(namespace)} />
      <div class="grid app-parts">
        <Card title="Services">
          <Load remote={parts} what="services">
            {() => <LongTable label="Services" columns={["Service", "Status", "Pods"]} all={services} row={serviceRow} />}
          </Load>
        </Card>
        {[...projects].map((project) => (
          <Releases key={project} {...{ namespace, project }} />
        ))}
        {schedules.length > 0 && (
          <Card title="Schedules">
            <LongTable label="Schedules" columns={scheduleColumns} all={schedules} row={scheduleRow} />
          </Card>
        )}
        <Backups namespace={namespace} />
      </div>
      <Plots namespace={namespace} />
    </div>
  );
}

function List() {
  const selected = useNamespace();
  const parts = useParts(selected);
  const report = useReport(selected).data;
  const all = [...new Set(parts.data?.map(({ workload }) => workload.metadata.namespace ?? ""))].sort();

  const row = (namespace: string) => {
    const problems = report?.problems.filter(({ subject }) => subject.namespace === namespace);
    const worst = problems?.find(({ severity }) => severity === "critical") ?? problems?.[0];
    const sites = report?.sites.filter(({ subject }) => subject.namespace === namespace) ?? [];
    const tone = worst ? SEVERITY_TONES[worst.severity] : "ok";
    return (
      <tr key={namespace}>
        <td class="nowrap">
          <a href={href("apps", namespace)}>{namespace}</a>
        </td>
        <td>{problems ? <Badge tone={tone}>{count(problems.length, "problem")}</Badge> : "Unknown"}</td>
        <td class="prose">{plain(sites.map(({ address }) => address).join(", "))}</td>
      </tr>
    );
  };
  const none = (
    <Empty title="No applications">
      Deploy one with <code>skiff compose up</code>.
    </Empty>
  );
  return (
    <>
      <PageHeader title="Apps" />
      <Card title="Applications">
        <Load remote={parts} what="applications">
          {() => (all.length ? <LongTable label="Applications" columns={["Name", "Status", "Sites"]} {...{ all, row }} /> : none)}
        </Load>
      </Card>
    </>
  );
}

export function Apps({ path: [namespace] }: { path: string[] }) {
  return namespace ? <App key={namespace} namespace={namespace} /> : <List />;
}
