// The plot of Ingress requests and errors. It has no axes or padding of its own, so that it lines up with the phases.
import { useEffect } from "preact/hooks";
import type uPlot from "uplot";
import { type PlotOptions, usePlot } from "../../ui";
import { type Axis, type Rates, total } from "./model";

interface Props {
  rates: Rates;
  axis: Axis;
  /** The rate at the top. */
  max: number;
  /** Receives the index of the interval under the pointer. */
  onPoint: (index?: number) => void;
}

const options: PlotOptions<Props> = (props, style, library) => {
  const series = (tone: string, alpha: string): uPlot.Series => {
    const stroke = style.getPropertyValue(`--${tone}`);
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
    height: 120,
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
};

export function RatesPlot(props: Props) {
  const { element, plot } = usePlot(props, options);
  const { rates, axis, max } = props;
  useEffect(() => {
    // A last point ends the last interval.
    const [requests, errors] = [rates.requests, rates.errors].map((values) => [...values, values.at(-1) ?? 0]);
    plot?.setData([requests.map((_, index) => rates.fromMs + index * rates.stepMs), requests, errors]);
  }, [plot, rates, axis.fromMs, axis.toMs, max]);
  const label = `Ingress: ${total(rates, rates.requests)} requests, of which ${total(rates, rates.errors)} failed`;
  return <div class="tl-plot" ref={element} role="img" aria-label={label} />;
}
