// Draws the plots of the history, and the heat maps, as SVG.

/** @import {ClusterEvent, HeatMap, Overview, Sample, Series} from "./types.js" */
import { UNKNOWN, count, duration, rate, rounded, serverName, size, timeOfDay } from "./format.js";
import { byId, empty, fill, html, svg } from "./elements.js";
import { EVENT_TONES, viewParameters } from "./view.js";

/** PD samples at least every 10 s. A longer gap interrupts the line of a plot. */
const SAMPLE_GAP_MS_MAX = 30_000;
/** The least time that a plot shows. */
const PLOT_MS_MIN = 60_000;
/** The colours of the stores in a plot. They repeat, and a line has its name as a tooltip. */
const SERIES_TONES = ["first", "second", "third", "fourth", "fifth"];

/** The height of a plot, and the margins for its axis labels, in pixels. */
const PLOT = { height: 160, top: 8, right: 4, bottom: 20, left: 50 };

/**
 * Returns ticks from 0 to at least `max`, at a step of 1, 2 or 5 times a power of 10.
 * @type {(max: number) => number[]}
 */
function valueTicks(max) {
  const power = 10 ** Math.floor(Math.log10(max / 4));
  const step = power * ([1, 2, 5].find((factor) => factor * power * 4 >= max) ?? 10);
  return Array.from({ length: Math.ceil(max / step) + 1 }, (_, index) => index * step);
}

/**
 * Returns at most `limit` round times between `from` and `to`, with their labels.
 * @type {(from: number, to: number, limit: number) => [number, string][]}
 */
function timeTicks(from, to, limit) {
  const minutes = [0.25, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 240];
  const step = 60_000 * (minutes.find((length) => (to - from) / 60_000 / length < limit) ?? 480);
  /** @type {[number, string][]} */
  const ticks = [];
  for (let at = Math.ceil(from / step) * step; at <= to; at += step) {
    ticks.push([at, timeOfDay(at).slice(0, step < 60_000 ? 8 : 5)]);
  }
  return ticks;
}

/**
 * Returns the SVG path of a series. It has a gap where samples or values are missing.
 * @type {(overview: Overview, series: Series, x: (unixMs: number) => number,
 *   y: (value: number) => number) => string}
 */
function seriesPath({ history, "step-ms": stepMs }, { read }, x, y) {
  const gapMsMax = Math.max(SAMPLE_GAP_MS_MAX, 2 * stepMs);
  let previousMs = -Infinity;

  const segments = history.map((sample) => {
    const at = sample["unix-ms"];
    const value = read(sample);
    const isJoined = at - previousMs <= gapMsMax;

    previousMs = value === null ? -Infinity : at;
    if (value === null) return "";

    // "h0" draws an isolated sample as a dot.
    const point = `${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
    return isJoined ? `L${point}` : `M${point}h0`;
  });
  return segments.join("");
}

/**
 * Returns a vertical line for each event that may explain a change in a plot.
 * @type {(events: ClusterEvent[], x: (unixMs: number) => number, bottom: number) => Element[]}
 */
function eventMarks(events, x, bottom) {
  const notable = events.filter(
    ({ severity, text }) => severity === "failure" || text.includes("PD leader"),
  );

  return notable.map(({ "unix-ms": at, severity, text }) => {
    const line = { class: `mark ${EVENT_TONES[severity]}`, d: `M${x(at)} ${PLOT.top}V${bottom}` };
    return svg("path", line, svg("title", {}, `${timeOfDay(at)} ${text}`));
  });
}

/**
 * Returns where the plots begin. Unless a length was chosen, a young cluster fills them.
 * @type {(overview: Overview) => number}
 */
function plotStart({ history, "from-ms": from, "to-ms": to }) {
  if (viewParameters().has("seconds")) return from;

  const firstSampleMs = history[0]?.["unix-ms"] ?? from;
  return Math.max(from, Math.min(firstSampleMs, to - PLOT_MS_MIN));
}

/**
 * @type {(id: string, overview: Overview, series: Series[], format: (value: number) => string,
 *   whenZero: string, ticksOf?: (max: number) => number[]) => void}
 */
function renderPlot(id, overview, series, format, whenZero, ticksOf = valueTicks) {
  const { history, "to-ms": to } = overview;
  const from = plotStart(overview);
  const last = history.at(-1);
  if (!last) return fill(id, empty("PD has no samples from this time."));

  const max = Math.max(
    0,
    ...history.flatMap((sample) => series.map(({ read }) => read(sample) ?? 0)),
  );
  if (max === 0) return fill(id, empty(whenZero));

  const right = byId(id).clientWidth - PLOT.right;
  const bottom = PLOT.height - PLOT.bottom;
  const values = ticksOf(max);
  /** @type {(unixMs: number) => number} */
  const x = (unixMs) => PLOT.left + ((right - PLOT.left) * (unixMs - from)) / (to - from);
  /** @type {(value: number) => number} */
  const y = (value) => bottom - ((bottom - PLOT.top) * value) / Math.max(...values);

  const valueAxis = values.flatMap((value) => {
    const label = value === 0 ? "0" : format(value);
    return [
      svg("path", { class: "grid", d: `M${PLOT.left} ${Math.round(y(value)) + 0.5}H${right}` }),
      svg("text", { x: PLOT.left - 6, y: y(value) + 4, "text-anchor": "end" }, label),
    ];
  });

  const times = timeTicks(from, to, (right - PLOT.left) / 75).filter(([at]) => x(at) < right - 12);
  const timeAxis = times.flatMap(([at, label]) => [
    svg("path", { class: "grid", d: `M${x(at)} ${bottom}v5` }),
    svg("text", { x: x(at), y: PLOT.height - 2, "text-anchor": "middle" }, label),
  ]);

  const lines = series.map((line) => {
    const path = { class: `series ${line.tone}`, d: seriesPath(overview, line, x, y) };
    return svg("path", path, svg("title", {}, line.name));
  });
  const legend = series.map(({ name, tone, read }) => {
    const value = read(last);
    return html("span", tone, `${name} `, html("b", "", value === null ? UNKNOWN : format(value)));
  });

  const shownEvents = overview.events.filter((event) => event["unix-ms"] >= from);
  const marks = eventMarks(shownEvents, x, bottom);
  const attributes = {
    height: PLOT.height,
    role: "img",
    "aria-label": summary(id, history, series, format),
  };
  const plot = svg("svg", attributes, ...valueAxis, ...timeAxis, ...marks, ...lines);
  fill(id, html("p", "legend", ...legend), plot);
}

/**
 * Returns the range of each series, for screen readers.
 * @type {(id: string, samples: Sample[], series: Series[],
 *   format: (value: number) => string) => string}
 */
function summary(id, samples, series, format) {
  const ranges = series.flatMap(({ name, read }) => {
    const values = samples.flatMap((sample) => read(sample) ?? []);
    if (values.length === 0) return [];
    return `${name} from ${format(Math.min(...values))} to ${format(Math.max(...values))}`;
  });
  return `${id}: ${ranges.join(", ")}`;
}

/**
 * Returns a series for each store in the history, also for one that has left the cluster since.
 * @type {(overview: Overview, field: "cpu-millicores" | "memory-mib") => Series[]}
 */
function seriesOfStores(overview, field) {
  const samples = overview.history;
  const ids = [...new Set(samples.flatMap((sample) => Object.keys(sample[field])))];

  /** @type {(storeId: string) => string} */
  const nameOf = (storeId) => serverName(overview, storeId);
  ids.sort((left, right) => nameOf(left).localeCompare(nameOf(right), "en", { numeric: true }));

  return ids.map((id, index) => ({
    name: nameOf(id),
    tone: SERIES_TONES[index % SERIES_TONES.length] ?? "first",
    read: (sample) => sample[field][id] ?? null,
  }));
}

/** @type {(max: number) => number[]} */
const wholeTicks = (max) => valueTicks(Math.max(max, 4));

/** @type {(overview: Overview) => void} */
export function renderPlots(overview) {
  /** @type {Series[]} */
  const throughput = [
    { name: "Reads", tone: "first", read: (sample) => sample["reads-per-second"] },
    { name: "Writes", tone: "second", read: (sample) => sample["writes-per-second"] },
  ];
  /** @type {Series[]} */
  const latency = [
    { name: "p50", tone: "first", read: (sample) => sample.p50 },
    { name: "p99", tone: "second", read: (sample) => sample.p99 },
  ];
  /** @type {Series[]} */
  const availability = [
    { name: "Stores up", tone: "first", read: (sample) => sample["stores-up"] },
  ];
  /** @type {Series[]} */
  const leaderless = [
    { name: "Regions", tone: "first", read: (sample) => sample["leaderless-regions"] },
  ];

  const noRequests = "No requests in this time.";
  renderPlot("throughput", overview, throughput, rate, noRequests);
  renderPlot("latency", overview, latency, duration, noRequests);
  renderPlot("availability", overview, availability, count, "No store was up.", wholeTicks);
  renderPlot("leaderless", overview, leaderless, count, "Every region had a leader.", wholeTicks);

  const notReported = "No store has reported it in this time.";
  const cpu = seriesOfStores(overview, "cpu-millicores");
  renderPlot("cpu", overview, cpu, (millicores) => rounded(millicores / 1000), notReported);

  const memory = seriesOfStores(overview, "memory-mib");
  renderPlot("memory", overview, memory, (mib) => size(mib * 2 ** 20), notReported);
}

/** The height of a row, and the width and length of its key, in pixels and characters. */
const HEAT = { row: 15, left: 124, keyLength: 17 };
/** PD samples the hot regions at this spacing. */
const HEAT_SPACING_MS = 10_000;

/** @type {(kind: "reads" | "writes", heatMap: HeatMap) => void} */
function renderHeatMap(kind, { starts, columns }) {
  const [id, first, last] = [`hot-${kind}`, columns[0], columns.at(-1)];
  const max = Math.max(0, ...columns.flatMap((column) => column[kind]));
  if (!first || !last || max === 0) return fill(id, empty(`No region has had many ${kind}.`));

  const [right, bottom] = [byId(id).clientWidth - PLOT.right, starts.length * HEAT.row];
  const to = last["unix-ms"];
  const from = Math.min(first["unix-ms"] - HEAT_SPACING_MS, to - 60_000);
  /** @type {(unixMs: number) => number} */
  const x = (unixMs) =>
    Math.round(HEAT.left + ((right - HEAT.left) * (unixMs - from)) / (to - from));
  const cells = columns.flatMap(({ "unix-ms": at, [kind]: values }, index) => {
    const left = x(columns[index - 1]?.["unix-ms"] ?? at - HEAT_SPACING_MS);
    return values.flatMap((value, row) => {
      if (value === 0) return [];
      const box = { x: left, y: row * HEAT.row, width: x(at) - left, height: HEAT.row - 1 };
      const title = svg(
        "title",
        {},
        `${rate(value)} from ${starts[row] || "−∞"}, ${timeOfDay(at)}`,
      );
      return [svg("rect", { ...box, class: "heat", opacity: 0.08 + (0.92 * value) / max }, title)];
    });
  });
  const keys = starts.map((key, row) => {
    // Neighbouring keys differ at their ends.
    const label = key.length > HEAT.keyLength ? `…${key.slice(1 - HEAT.keyLength)}` : key || "−∞";
    const place = { x: HEAT.left - 6, y: (row + 1) * HEAT.row - 4, "text-anchor": "end" };
    return svg("text", place, label, svg("title", {}, key));
  });
  const times = timeTicks(from, to, (right - HEAT.left) / 75).filter(([at]) => x(at) < right - 24);
  const timeAxis = times.map(([at, label]) =>
    svg("text", { x: x(at), y: bottom + PLOT.bottom - 4, "text-anchor": "middle" }, label),
  );
  const description = `${kind} by key range, with a peak of ${rate(max)}`;
  const attributes = { height: bottom + PLOT.bottom, role: "img", "aria-label": description };
  const legend = html("p", "legend", html("span", "", "Peak ", html("b", "", rate(max))));
  fill(id, legend, svg("svg", attributes, ...cells, ...keys, ...timeAxis));
}

/** @type {(heatMap: HeatMap) => void} Most clusters have no hot range, and then no maps. */
export function renderHeatMaps(heatMap) {
  const loads = heatMap.columns.flatMap(({ reads, writes }) => [...reads, ...writes]);
  byId("hot-ranges").hidden = loads.every((load) => load === 0);

  renderHeatMap("reads", heatMap);
  renderHeatMap("writes", heatMap);
}
