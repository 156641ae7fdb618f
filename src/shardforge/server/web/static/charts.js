// Draws the rates and latencies of the last hour with uPlot.

import { $, duration, setText } from "./page.js";

const HEIGHT = 160;
const START_SECONDS = 10; // the start times of nodes that start together differ by less than this
const CHARTS = {
  "#chart-rates": [["statements", "statements", "--blue"], ["commits", "commits", "--good"], ["errors", "errors", "--bad"]],
  "#chart-latency": [["p50", "median", "--blue"], ["p99", "99 %", "--warn"]],
  "#chart-sessions": [["connections", "open", "--blue"]],
};
const plots = new Map();

let lastRates = null;

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name);
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB");

// A sample without neighbours draws no line, so it is shown as a dot.
const isolated = (plot, series) => {
  const values = plot.data[series];
  return values.flatMap((value, at) => (value !== null && (values[at - 1] ?? null) === null && (values[at + 1] ?? null) === null ? [at] : []));
};

function newPlot(place, lines) {
  const format = place.id === "chart-latency" ? (ms) => duration(ms / 1000) : short.format;
  const axis = { stroke: colour("--quiet"), grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false } };
  // When the pointer is not over the chart, the legend shows the newest value.
  const value = (plot, pointed, series, index) => {
    const shown = index === null ? plot.data[series].at(-1) : pointed;
    return shown === null || shown === undefined ? "–" : (series ? format : clock)(shown);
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
      { ...axis, size: 56, values: (_, ticks) => ticks.map(format) },
    ],
    series: [
      { label: "at", value },
      ...lines.map(([, label, stroke]) => ({ label, value, stroke: colour(stroke), width: 2, points: { show: false, filter: isolated, size: 6, fill: colour(stroke) } })),
    ],
  };
  return new uPlot(options, [[], ...lines.map(() => [])], place);
}

export function showRates(rates) {
  lastRates = rates;
  const isYounger = rates.own_since > rates.time[0] + START_SECONDS;
  const before = isYounger ? `This node started at ${clock(rates.own_since)}. Before that, only the nodes that have run since are counted.` : "";
  setText($("#rates .note"), rates.time.length > 1 ? before : "The first samples will arrive within a few seconds.");
  for (const [selector, lines] of Object.entries(CHARTS)) {
    if (!plots.has(selector)) plots.set(selector, newPlot($(selector), lines));
    plots.get(selector).setData([rates.time, ...lines.map(([name]) => rates[name])]);
  }
}

for (const selector of Object.keys(CHARTS)) {
  new ResizeObserver(() => plots.get(selector)?.setSize({ width: $(selector).clientWidth, height: HEIGHT })).observe($(selector).parentElement);
}

// A canvas keeps the colours that it was drawn with, so redraw the charts when the colour scheme changes.
matchMedia("(prefers-color-scheme: dark)").onchange = () => {
  plots.forEach((plot) => plot.destroy());
  plots.clear();
  if (lastRates) showRates(lastRates);
};
