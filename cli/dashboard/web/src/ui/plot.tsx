// A time series plot with axes and a legend.
import { useEffect } from "preact/hooks";
import type uPlot from "uplot";
import type { Tone } from "../kube";
import { type PlotOptions, usePlot } from "./uplot";

interface Props {
  label: string;
  /** Unix times in seconds. */
  times: number[];
  series: { label: string; values: (number | null)[]; tone?: Tone }[];
  format: (value: number) => string;
  /** The ends of the time axis. */
  range: [number, number];
}

/** The local time of day, with tenths of a second where they are not zero. */
function clock(seconds?: number): string {
  if (seconds == null) return "–";
  const time = new Date(Math.round(seconds * 10) * 100);
  return time.toTimeString().slice(0, 8) + (time.getMilliseconds() ? `.${time.getMilliseconds() / 100}` : "");
}

const options: PlotOptions<Props> = (props, style) => {
  const colour = (name: string) => style.getPropertyValue(`--${name}`);
  const format = (value: number) => props.current.format(value);
  const axis = {
    stroke: colour("muted"),
    font: `12px ${style.fontFamily}`,
    grid: { stroke: colour("line"), width: 1 },
    ticks: { show: false },
  };
  const series = props.current.series.map(({ label, tone = "info" }, index): uPlot.Series => ({
    label,
    stroke: colour(tone),
    fill: index ? undefined : `${colour(tone)}1a`,
    dash: index ? [6, 3 * index] : undefined,
    width: 2,
    value: (plot, value, at) => {
      const shown = plot.cursor.idx == null ? plot.data[at]?.at(-1) : value;
      return shown == null ? "–" : format(shown);
    },
  }));
  return {
    height: 160,
    padding: [8, 16, 0, 0],
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: () => props.current.range },
      y: { range: (_, _min, max) => [0, max * 1.1 || 1] },
    },
    axes: [
      { ...axis, size: 28, space: 100, values: (_, ticks) => ticks.map(clock) },
      { ...axis, size: 64, values: (_, ticks) => ticks.map(format) },
    ],
    series: [{ label: "Time", value: (plot, time) => clock(time ?? plot.data[0]?.at(-1)) }, ...series],
  };
};

export function Plot(props: Props) {
  const { element, plot } = usePlot(props, options, props.series.map(({ label }) => label).join());
  useEffect(() => {
    if (plot?.series.length !== props.series.length + 1) return;
    plot.setData([props.times, ...props.series.map(({ values }) => values)]);
  });
  return <div class="plot" ref={element} role="img" aria-label={props.label} />;
}
