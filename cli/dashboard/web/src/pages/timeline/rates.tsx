// The plot of Ingress requests and errors. It has no axes or padding of its own, so that it lines up with the phases.
import { useEffect, useRef, useState } from "preact/hooks";
import type uPlot from "uplot";
import { useCell } from "../../cell";
import { isDark } from "../../ui/theme";
import { type Axis, type Rates, total } from "./model";

const HEIGHT_PX = 120;

interface Props {
  rates: Rates;
  axis: Axis;
  /** The rate at the top. */
  max: number;
  /** Receives the index of the interval under the pointer. */
  onPoint: (index?: number) => void;
}

function options(library: typeof uPlot, props: { current: Props }, element: HTMLElement): uPlot.Options {
  const series = (tone: string, alpha: string): uPlot.Series => {
    const stroke = getComputedStyle(element).getPropertyValue(`--${tone}`);
    return {
      stroke,
      fill: stroke + alpha,
      width: 2,
      points: { show: false },
      paths: library.paths.stepped?.({ align: 1 }),
    };
  };
  const point = (plot: uPlot) => {
    const { rates, onPoint } = props.current;
    const left = plot.cursor.left ?? -1;
    onPoint(left < 0 ? undefined : Math.floor((plot.posToVal(left, "x") - rates.fromMs) / rates.stepMs));
  };
  return {
    width: element.clientWidth,
    height: HEIGHT_PX,
    padding: [0, 0, 1, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, points: { show: false } },
    scales: {
      x: { time: false, range: () => [props.current.axis.fromMs, props.current.axis.toMs] },
      y: { range: () => [0, props.current.max] },
    },
    axes: [{ show: false }, { show: false }],
    series: [{}, series("info", "1f"), series("bad", "80")],
    hooks: { setCursor: [point] },
  };
}

export function RatesPlot(props: Props) {
  const element = useRef<HTMLDivElement>(null);
  const latest = useRef(props);
  latest.current = props;
  const [plot, setPlot] = useState<uPlot>();
  const dark = useCell(isDark);
  const { rates, axis, max } = props;
  useEffect(() => {
    let created: uPlot | undefined;
    let isActive = true;
    const resize = new ResizeObserver(([{ contentRect }]) =>
      created?.setSize({ width: contentRect.width, height: HEIGHT_PX }),
    );
    void import("../../lazy/uplot").then(({ uPlot }) => {
      if (!isActive || !element.current) return;
      created = new uPlot(options(uPlot, latest, element.current), undefined, element.current);
      resize.observe(element.current);
      setPlot(created);
    });
    return () => {
      isActive = false;
      resize.disconnect();
      created?.destroy();
    };
  }, [dark]);
  useEffect(() => {
    // A last point ends the last interval.
    const [requests, errors] = [rates.requests, rates.errors].map((values) => [...values, values.at(-1) ?? 0]);
    plot?.setData([requests.map((_, index) => rates.fromMs + index * rates.stepMs), requests, errors]);
  }, [plot, rates, axis.fromMs, axis.toMs, max]);
  const label = `Ingress: ${total(rates, rates.requests)} requests, of which ${total(rates, rates.errors)} failed`;
  return <div class="tl-plot" ref={element} role="img" aria-label={label} />;
}
