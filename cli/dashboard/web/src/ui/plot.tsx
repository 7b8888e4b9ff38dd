// A time series plot that follows its container's width and the theme.
import { useEffect, useRef, useState } from "preact/hooks";
import type uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { useCell } from "../cell";
import type { Tone } from "../kube";
import { isDark } from "./theme";

interface Props {
  label: string;
  /** Unix times in seconds. */
  times: number[];
  series: { label: string; values: (number | null)[]; tone?: Tone }[];
  format?: (value: number) => string;
  /** The ends of the time axis. They default to those of `times`. */
  range?: [number, number];
  height?: number;
}

/** The width of the value axis and the padding on the right, for content that must line up with the time axis. */
const LEFT_PX = 64;
const RIGHT_PX = 16;

/** The local time of day, with tenths of a second where they are not zero. */
function clock(seconds?: number): string {
  if (seconds == null) return "–";
  const time = new Date(Math.round(seconds * 10) * 100);
  return time.toTimeString().slice(0, 8) + (time.getMilliseconds() ? `.${time.getMilliseconds() / 100}` : "");
}

function options(props: { current: Props }, element: HTMLElement): uPlot.Options {
  const colour = (name: string) => getComputedStyle(element).getPropertyValue(`--${name}`);
  const format = (value: number) => (props.current.format ?? String)(value);
  const axis = {
    stroke: colour("muted"),
    font: `12px ${getComputedStyle(element).fontFamily}`,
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
    width: element.clientWidth,
    height: props.current.height ?? 160,
    padding: [8, RIGHT_PX, 0, 0],
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_, min, max) => props.current.range ?? [min, max] },
      y: { range: (_, _min, max) => [0, max * 1.1 || 1] },
    },
    axes: [
      { ...axis, size: 28, space: 100, values: (_, ticks) => ticks.map(clock) },
      { ...axis, size: LEFT_PX, values: (_, ticks) => ticks.map(format) },
    ],
    series: [{ label: "Time", value: (plot, time) => clock(time ?? plot.data[0]?.at(-1)) }, ...series],
  };
}

export function Plot(props: Props) {
  const element = useRef<HTMLDivElement>(null);
  const latest = useRef(props);
  latest.current = props;
  const [plot, setPlot] = useState<uPlot>();
  const dark = useCell(isDark);
  const labels = props.series.map(({ label }) => label).join();
  useEffect(() => {
    let created: uPlot | undefined;
    let isActive = true;
    const resize = new ResizeObserver(([{ contentRect }]) => {
      created?.setSize({ width: contentRect.width, height: created.height });
    });
    void import("../lazy/uplot").then(({ uPlot }) => {
      if (!isActive || !element.current) return;
      created = new uPlot(options(latest, element.current), undefined, element.current);
      resize.observe(element.current);
      setPlot(created);
    });
    return () => {
      isActive = false;
      resize.disconnect();
      created?.destroy();
    };
  }, [dark, labels]);
  useEffect(() => {
    if (plot?.series.length !== props.series.length + 1) return;
    plot.setData([props.times, ...props.series.map(({ values }) => values)]);
  });
  return <div class="plot" ref={element} role="img" aria-label={props.label} />;
}
