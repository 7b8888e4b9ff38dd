// uPlot, as a file that loads with the first plot.
export { default as uPlot } from "uplot";
