// CPU and memory plots. The metrics API has no history, so the page collects samples while it is open.
import { useRef } from "preact/hooks";
import { query, type ApiError } from "../../api";
import { bytes, cores } from "../../format";
import { quantity, type KubeObject, type Pod } from "../../kube";
import { resourcePath, usePoll } from "../../store";
import { Card, Empty, Loading, Plot, Problem } from "../../ui";

const PERIOD_MS = 3000;
const SAMPLES_MAX = 300;

interface PodMetrics extends KubeObject {
  containers?: { usage: Record<string, string> }[];
}

interface Usage {
  samples: { time: number; cpu: number; memory: number }[];
  pods: Pod[];
  isLoading: boolean;
  error?: ApiError;
}

const sum = (values: number[]) => values.reduce((a, b) => a + b, 0);

/** Samples the total usage of `all`, which have the given labels. */
export function useUsage(all: Pod[], labels: Record<string, string> = {}): Usage {
  const pods = all.filter((pod) => pod.status?.phase === "Running");
  const labelSelector = Object.entries(labels)
    .map((pair) => pair.join("="))
    .join();
  const path = resourcePath("metrics.k8s.io/v1beta1/pods", pods[0]?.metadata.namespace) + query({ labelSelector });
  const { data, error } = usePoll<{ items: PodMetrics[] | null }>(pods.length ? path : null, PERIOD_MS);
  const { current: history } = useRef<{ last?: object; samples: Usage["samples"] }>({ samples: [] });
  if (data && data !== history.last) {
    history.last = data;
    const names = new Set(pods.map((pod) => pod.metadata.name));
    const used = data.items?.filter((one) => names.has(one.metadata.name)).flatMap((one) => one.containers ?? []) ?? [];
    const total = (resource: string) => sum(used.map(({ usage }) => quantity(usage[resource])));
    const sample = { time: Math.round(Date.now() / 1000), cpu: total("cpu"), memory: total("memory") };
    if (used.length) history.samples = [...history.samples, sample].slice(-SAMPLES_MAX);
  }
  return { samples: history.samples, pods, error, isLoading: pods.length > 0 && !data };
}

export function UsagePlots({ usage: { samples, pods, error, isLoading } }: { usage: Usage }) {
  if (!samples.length) {
    const title = pods.length ? "No metrics yet" : "No pod is running";
    const empty = <Empty title={title}>The plots start with the first sample from a running pod.</Empty>;
    const waiting = isLoading ? <Loading what="metrics" /> : empty;
    return <Card title="CPU and memory">{error ? <Problem error={error} what="metrics" /> : waiting}</Card>;
  }
  const times = samples.map(({ time }) => time);
  const end = times[times.length - 1];
  const containers = pods.flatMap((pod) => pod.spec.containers);
  const plot = (title: string, resource: "cpu" | "memory", unit: number, print: (value: number) => string) => {
    // Values are plotted in `unit`, so that the axis has round ticks.
    const format = (value: number) => print(value * unit);
    const requested = sum(containers.map(({ resources }) => quantity(resources?.requests?.[resource])));
    const limits = containers.map(({ resources }) => quantity(resources?.limits?.[resource]));
    const level = (label: string, value: number, tone: "muted" | "bad") =>
      value ? [{ label, tone, values: times.map(() => value / unit) }] : [];
    const values = samples.map((sample) => sample[resource] / unit);
    const series = [
      { label: "Used", values },
      ...level("Requested", requested, "muted"),
      ...level("Limit", limits.every(Boolean) ? sum(limits) : 0, "bad"),
    ];
    return (
      <Card title={title} actions={<strong>{format(values[values.length - 1])}</strong>}>
        <Plot label={`${title} use`} {...{ times, series, format }} range={[Math.min(times[0], end - 60), end]} />
      </Card>
    );
  };
  return (
    <div class="grid">
      {plot("CPU", "cpu", 1, cores)}
      {plot("Memory", "memory", 2 ** 20, bytes)}
    </div>
  );
}
