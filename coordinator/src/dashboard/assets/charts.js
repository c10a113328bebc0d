// Draws a job's throughput and replication lag with uPlot.

import { element, formatTime } from "./dom.js";

/**
 * @typedef {object} Point
 * @property {number} at_ms
 * @property {number | null} rows_per_second
 * @property {number | null} changes_per_second
 * @property {number | null} lag_ms
 *
 * @typedef {object} Series
 * @property {string} label
 * @property {string} color The name of a CSS variable.
 * @property {(point: Point) => number | null} value
 */

const HEIGHT = 170;
const NUMBER = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @type {Record<string, Series[]>} */
const CHARTS = {
  "#throughput": [
    { label: "Copied or compared", color: "--busy", value: (point) => point.rows_per_second },
    { label: "Changes applied", color: "--good", value: (point) => point.changes_per_second },
  ],
  "#lag": [{ label: "Lag", color: "--warn", value: ({ lag_ms }) => lag_ms && lag_ms / 1000 }],
};

/** @type {Map<string, uPlot>} */
const plots = new Map();

/** @type {Point[]} */
let shown = [];

// A plot keeps the colors with which it was created.
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
  if (plots.size === 0) return;
  for (const plot of plots.values()) plot.destroy();
  plots.clear();
  drawCharts(shown);
});

/** @param {Point[]} points */
export function drawCharts(points) {
  shown = points;
  const times = points.map((point) => point.at_ms / 1000);
  for (const [selector, series] of Object.entries(CHARTS)) {
    const figure = element(selector, HTMLElement);
    const values = series.map(({ value }) => points.map(value));
    const known = values.flat().filter((value) => value !== null);
    figure.classList.toggle("empty", known.length < 2);
    const plot = plots.get(selector) ?? createPlot(figure, series);
    plots.set(selector, plot);
    plot.setData([times, ...values]);
  }
}

/**
 * @param {string} name
 * @returns {string}
 */
function color(name) {
  return getComputedStyle(document.documentElement).getPropertyValue(name);
}

/**
 * @param {HTMLElement} figure
 * @param {Series[]} series
 * @returns {uPlot}
 */
function createPlot(figure, series) {
  const lines = { stroke: color("--line"), width: 1 };
  const axis = { stroke: color("--muted"), grid: lines, ticks: lines };
  /** @type {uPlot.Options} */
  const options = {
    width: figure.clientWidth,
    height: HEIGHT,
    padding: [10, 26, 0, 0],
    cursor: { drag: { x: false }, y: false },
    hooks: { setCursor: [showNewestValues], draw: [showNewestValues] },
    scales: { y: { range: (_plot, _low, high) => [0, high * 1.15 || 1] } },
    axes: [
      { ...axis, size: 32, space: 90, values: (_, ticks) => ticks.map(formatTick) },
      { ...axis, values: (_, ticks) => ticks.map((tick) => NUMBER.format(tick)) },
    ],
    series: [
      { label: "Time", value: (_, time) => (time == null ? "–" : formatTime(time * 1000)) },
      ...series.map((line, at) => ({
        label: line.label,
        stroke: color(line.color),
        width: 2,
        dash: at > 0 ? [6, 3] : [],
        points: { show: false },
        /** @type {uPlot.Series.Value} */
        value: (_, value) => (value == null ? "–" : NUMBER.format(value)),
      })),
    ],
  };
  const plot = new uPlot(options, [[], ...series.map(() => [])], figure);
  const resize = () => plot.setSize({ width: figure.clientWidth, height: HEIGHT });
  const observer = new ResizeObserver(resize);
  observer.observe(figure);
  plot.hooks.destroy = [() => observer.disconnect()];
  return plot;
}

/**
 * Fills the legend while the pointer is not over the chart.
 * @param {uPlot} plot
 */
function showNewestValues(plot) {
  const count = plot.data[0].length;
  if (plot.cursor.idx == null && count > 0) plot.setLegend({ idx: count - 1 });
}

/**
 * @param {number} seconds
 * @returns {string}
 */
function formatTick(seconds) {
  const timeStyle = seconds % 60 === 0 ? "short" : "medium";
  return new Date(seconds * 1000).toLocaleTimeString(undefined, { timeStyle, hourCycle: "h23" });
}
