// An incident's phases, Ingress rates and new pods, as rows over one time axis.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { count, duration } from "../../format";
import { href } from "../../router";
import { allPhases, type Axis, type Incident, type Phase, type Rates, STEPS, type Workload, completed, offset } from "./model";
import { RatesPlot } from "./rates";

const percent = (axis: Axis, ms: number) => (100 * (ms - axis.fromMs)) / (axis.toMs - axis.fromMs);

function Bar({ axis, phase, look = "" }: { axis: Axis; phase: Phase; look?: string }) {
  const [left, right] = [percent(axis, phase.fromMs), percent(axis, phase.toMs)];
  const [from, to] = [phase.fromMs, phase.toMs].map((ms) => offset(ms - axis.zeroMs));
  if (left > 100) return <span class="tl-later">at {to} →</span>;
  const style = { left: `${left}%`, width: `${Math.min(100, right) - left}%` };
  return (
    <span
      class={`tl-bar ${look}`}
      data-step={phase.step}
      style={style}
      title={`${STEPS[phase.step]}: ${from} to ${to}`}
    />
  );
}

function Row(props: { axis: Axis; label: ComponentChildren; value?: ComponentChildren; children?: ComponentChildren }) {
  return (
    <tr>
      <th scope="row">{props.label}</th>
      <td class="tl-track">
        {props.axis.ticks.map((ms) => (
          <i class={ms === props.axis.zeroMs ? "zero" : ""} style={{ left: `${percent(props.axis, ms)}%` }} />
        ))}
        {props.children}
      </td>
      <td>{props.value}</td>
    </tr>
  );
}

function Heading({ children }: { children: ComponentChildren }) {
  return (
    <tr class="tl-heading">
      <th scope="rowgroup" colSpan={3}>
        {children}
      </th>
    </tr>
  );
}

function PhaseRow({
  axis,
  phase,
  workload,
  isPending,
}: {
  axis: Axis;
  phase: Phase;
  workload?: Workload;
  isPending?: boolean;
}) {
  const pods = workload?.pods.flatMap((pod) => pod.phases.filter(({ step }) => step === phase.step)) ?? [];
  // The pods of a rollout take turns, so the whole span is much longer than any pod's part of it.
  const isSpread = !isPending && phase.toMs - phase.fromMs > 1.5 * phase.longestMs + 20;
  const label = (
    <span class="tl-label">
      <span class="tl-key" data-step={phase.step} />
      {STEPS[phase.step]}
      {workload && phase.count > 1 && <small>×{phase.count}</small>}
    </span>
  );
  return (
    <Row axis={axis} label={label} value={isPending ? <small>waiting</small> : duration(phase.longestMs)}>
      <span class="sr-only">
        {offset(phase.fromMs - axis.zeroMs)} to {offset(phase.toMs - axis.zeroMs)}
      </span>
      <Bar axis={axis} phase={phase} look={isPending ? "pending" : isSpread ? "span" : ""} />
      {isSpread && pods.map((one) => <Bar axis={axis} phase={one} />)}
    </Row>
  );
}

function Traffic({ axis, rates }: { axis: Axis; rates: Rates }) {
  const [index, setIndex] = useState<number>();
  const isShown = (_: number, at: number) => {
    const fromMs = rates.fromMs + at * rates.stepMs;
    return fromMs + rates.stepMs >= axis.fromMs && fromMs <= axis.toMs;
  };
  const peak = (values: number[]) => Math.max(0, ...values.filter(isShown));
  const isPointed = index !== undefined && index >= 0 && index < rates.requests.length;
  const value = (values: number[]) =>
    (isPointed ? values[index] : peak(values)).toFixed(peak(values) % 1 && peak(values) < 10 ? 1 : 0);
  const power = 10 ** Math.floor(Math.log10(peak(rates.requests) || 1)) / 2;
  const max = Math.ceil((1.05 * (peak(rates.requests) || 1)) / power) * power;
  const label = (
    <span class="tl-legend">
      <span class="tl-label">
        <span class="tl-key info" />
        Requests <b>{value(rates.requests)}/s</b>
      </span>
      <span class="tl-label">
        <span class="tl-key bad" />
        Failed <b>{value(rates.errors)}/s</b>
      </span>
      <small>{isPointed ? `at ${offset(rates.fromMs + index * rates.stepMs - axis.zeroMs)}` : "peak"}</small>
    </span>
  );
  const scale = (
    <span class="tl-scale">
      <small>{Number(max.toPrecision(3))}/s</small>
      <small>0</small>
    </span>
  );
  return (
    <Row axis={axis} label={label} value={scale}>
      <RatesPlot rates={rates} axis={axis} max={max} onPoint={setIndex} />
    </Row>
  );
}

function Pods({ axis, workload }: { axis: Axis; workload: Workload }) {
  const created = completed(workload, "creation");
  return (
    <tbody>
      <Heading>
        {created > workload.pods.length ? `First ${workload.pods.length} of ${count(created, "new pod")}` : "New pods"}
      </Heading>
      {workload.pods.map(({ name, node, phases }) => {
        const own = phases.filter(({ step }) => step !== "creation");
        const label = (
          <span class="tl-pod">
            <a class="clip" href={href("workloads", "Pod", workload.namespace, name)} title={name}>
              {name}
            </a>
            <small class="clip">{node}</small>
          </span>
        );
        return (
          <Row axis={axis} label={label} value={own.length > 0 && duration(own[own.length - 1].toMs - own[0].fromMs)}>
            {own.map((phase) => (
              <Bar axis={axis} phase={phase} />
            ))}
          </Row>
        );
      })}
    </tbody>
  );
}

export function Chart(props: { incident: Incident; workload?: Workload; pending?: Phase; axis: Axis }) {
  const { incident, workload, pending, axis } = props;
  // An old pod leaves a rollout after its successor serves.
  const isLast = ({ step }: Phase) => Number(incident.type === "rollout" && step === "withdrawal");
  const phases = allPhases(workload).sort((a, b) => isLast(a) - isLast(b));
  return (
    <table class="tl-chart" aria-label="Phases">
      <thead>
        <tr>
          <th scope="col">Phase</th>
          <th scope="col" class="tl-ticks">
            <span class="sr-only">Time</span>
            {axis.ticks.map((ms) => (
              <span aria-hidden="true" style={{ left: `${percent(axis, ms)}%` }}>
                {offset(ms - axis.zeroMs)}
              </span>
            ))}
          </th>
          <th scope="col">Duration</th>
        </tr>
      </thead>
      <tbody>
        {incident.phases.map((phase) => (
          <PhaseRow axis={axis} phase={phase} />
        ))}
        {phases.map((phase) => (
          <PhaseRow axis={axis} phase={phase} workload={workload} />
        ))}
        {pending && <PhaseRow axis={axis} phase={pending} workload={workload} isPending />}
      </tbody>
      {incident.traffic && (
        <tbody>
          <Heading>Ingress traffic of the cluster</Heading>
          <Traffic axis={axis} rates={incident.traffic} />
        </tbody>
      )}
      {!!workload?.pods.length && <Pods axis={axis} workload={workload} />}
    </table>
  );
}
