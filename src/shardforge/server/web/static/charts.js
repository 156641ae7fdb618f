// Rates and latencies over the last hour, drawn by uPlot.

import { $, setText } from "./page.js";

const HEIGHT = 160;
const CHARTS = {
  "#chart-rates": [["statements", "statements", "--blue"], ["commits", "commits", "--good"], ["errors", "errors", "--bad"]],
  "#chart-latency": [["p50", "median", "--blue"], ["p99", "99 %", "--warn"]],
  "#chart-sessions": [["connections", "open", "--blue"]],
};
const plots = new Map();

const colour = (name) => () => getComputedStyle(document.documentElement).getPropertyValue(name);
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB");

function newPlot(place, lines) {
  const axis = { stroke: colour("--quiet"), grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false } };
  // Without the pointer, the legend shows the newest value.
  const value = (plot, pointed, series, index) => {
    const shown = index === null ? plot.data[series].at(-1) : pointed;
    return shown === null || shown === undefined ? "–" : (series ? short.format : clock)(shown);
  };
  const options = {
    width: place.clientWidth,
    height: HEIGHT,
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { range: (_, first, last) => [Math.min(first, last - 60), last] },
      y: { range: (_, __, most) => [0, most ? most * 1.1 : 1] },
    },
    axes: [
      { ...axis, size: 28, space: 80, values: (_, ticks) => ticks.map(clock) },
      { ...axis, size: 46, values: (_, ticks) => ticks.map(short.format) },
    ],
    series: [
      { label: "at", value },
      ...lines.map(([, label, stroke]) => ({ label, value, stroke: colour(stroke), width: 2, points: { show: false } })),
    ],
  };
  const plot = new uPlot(options, [[], ...lines.map(() => [])], place);
  new ResizeObserver(() => plot.setSize({ width: place.clientWidth, height: HEIGHT })).observe(place.parentElement);
  return plot;
}

export function showRates(rates) {
  setText($("#rates .note"), rates.time.length > 1 ? "" : "The first readings come within a few seconds.");
  for (const [selector, lines] of Object.entries(CHARTS)) {
    if (!plots.has(selector)) plots.set(selector, newPlot($(selector), lines));
    plots.get(selector).setData([rates.time, ...lines.map(([name]) => rates[name])]);
  }
}
