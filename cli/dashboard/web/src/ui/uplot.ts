// Mounts a uPlot that follows its container's width and the theme.
import { useEffect, useRef, useState } from "preact/hooks";
import type uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { useCell } from "../cell";
import { isDark } from "./theme";

/** Builds a plot's options, except the width. `props.current` stays up to date for the plot's callbacks. */
export type PlotOptions<P> = (
  props: { current: P },
  style: CSSStyleDeclaration,
  library: typeof uPlot,
) => Omit<uPlot.Options, "width">;

/** Returns the ref for the container, and the plot once it has loaded. A new `key` rebuilds the plot. */
export function usePlot<P>(props: P, options: PlotOptions<P>, key = "") {
  const element = useRef<HTMLDivElement>(null);
  const latest = useRef(props);
  latest.current = props;
  const [plot, setPlot] = useState<uPlot>();
  const dark = useCell(isDark);
  useEffect(() => {
    const container = element.current;
    let created: uPlot | undefined;
    let isActive = true;
    const resize = new ResizeObserver(([{ contentRect }]) => {
      created?.setSize({ width: contentRect.width, height: created.height });
    });
    const mount = ({ uPlot }: typeof import("../lazy/uplot")) => {
      if (!isActive || !container) return;
      const chosen = options(latest, getComputedStyle(container), uPlot);
      created = new uPlot({ ...chosen, width: container.clientWidth }, undefined, container);
      resize.observe(container);
      setPlot(created);
    };
    // The import fails only if skiff dashboard has stopped, which the page reports.
    import("../lazy/uplot").then(mount, () => undefined);
    return () => {
      isActive = false;
      resize.disconnect();
      created?.destroy();
    };
  }, [options, dark, key]);
  return { element, plot };
}
