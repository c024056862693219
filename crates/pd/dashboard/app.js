// Polls overview.json and renders it into index.html. src/http/dashboard.rs writes that document.
//
// Invariants:
// - A string from PD becomes a text node, never markup: `html` and `svg` create all elements.
// - At most one request is in flight, and none starts while the page is hidden.
// - Without a recent response the page shows no verdict, and marks the other data as old.

/**
 * @typedef {object} Overview
 * @property {string} cluster-id
 * @property {number} unix-ms
 * @property {Report} report
 * @property {string} zone-label
 * @property {Store[]} stores
 * @property {Member[]} members
 * @property {Region[]} regions
 * @property {Sample[]} history
 * @property {HeatMap} heat-map
 * @property {number} operator-count
 * @property {{region: string, reason: string, done: number, steps: number}[]} operators
 * @property {{key: string, holder: string, waiter: string, "wait-ms": number}[]} lock-waits
 * @property {Gc} gc
 */
/**
 * @typedef {{verdict: string, regions: number, problems: string[], notes: string[],
 *   next: string[]}} Report
 * @typedef {{id: string, address: string, zone: ?string, state: string, replicas: number,
 *   leaders: ?number, available: number, capacity: number}} Store
 * @typedef {{name: string, url: string, role: string, reachable: boolean}} Member
 * @typedef {{id: string, start: string, end: string, leader: ?string,
 *   replicas: {store: string, down: boolean}[], bytes: number}} Region
 * @typedef {{"unix-ms": number, "reads-per-second": number, "writes-per-second": number,
 *   p50: ?number, p99: ?number}} Sample
 * @typedef {{starts: string[],
 *   columns: {"unix-ms": number, reads: number[], writes: number[]}[]}} HeatMap
 * @typedef {{"safe-point-ms": number, "life-time-seconds": number,
 *   collector: {"who": string, client?: string}, "last-run": ?GcRun}} Gc
 * @typedef {{ended_at: number, result: string, error?: string, resolved_locks?: number,
 *   held_by?: {start_ts: string, primary: string, reason: string}}} GcRun
 * @typedef {{name: string, tone: string, field: keyof Sample}} Series
 * @typedef {{title: string, tone: string, icon: string, text: string}} Headline
 * @typedef {Node | string | null} Child
 */

/** The pause between a response and the next request. */
const REFRESH_MS = 3000;
/** The age at which a verdict is no longer shown. */
const STALE_MS = 10_000;
const REQUEST_TIMEOUT_MS = 15_000;
/** PD samples at least every 10 s. A longer gap interrupts the line of a plot. */
const SAMPLE_GAP_MS_MAX = 30_000;
/** PD reports low space above this fraction. */
const DISK_USED_MAX = 0.8;
/** Stands for a value that PD does not have. */
const UNKNOWN = "–";

const ICONS = {
  check: "M7 12.5l3.5 3.5L17 9",
  alert: "M12 6.5V13m0 4v.01",
  cross: "M8 8l8 8m0-8l-8 8",
  question: "M9 9.5a3 3 0 1 1 4.5 2.6c-1 .6-1.5 1-1.5 2m0 3.4v.01",
};

/** @type {Record<string, Headline>} */
const VERDICTS = {
  whole: {
    title: "Healthy",
    tone: "good",
    icon: ICONS.check,
    text: "No problems. Any one server may be stopped now.",
  },
  degraded: {
    title: "Degraded",
    tone: "warning",
    icon: ICONS.alert,
    text: "There is a problem, but all data stays available if one more server fails.",
  },
  "at-risk": {
    title: "At risk",
    tone: "risk",
    icon: ICONS.alert,
    text: "All data is available, but the failure of one more server can change that.",
  },
  down: {
    title: "Down",
    tone: "bad",
    icon: ICONS.cross,
    text: "Some data is unavailable, or clients may reach the wrong cluster.",
  },
};

/** @type {Record<string, string>} */
const STORE_TONES = { up: "good", leaving: "warning", stopping: "warning" };
/** @type {Record<string, string>} */
const GC_TONES = { finished: "good", held: "warning", failed: "bad" };

// Elements

/** @type {(tag: string, className: string, ...children: Child[]) => HTMLElement} */
function html(tag, className, ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children.filter((child) => child !== null));
  return element;
}

/** @type {(element: Element, attributes: Record<string, string | number>) => Element} */
function withAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, `${value}`);
  return element;
}

/**
 * @type {(tag: string, attributes: Record<string, string | number>,
 *   ...children: (Node | string)[]) => Element}
 */
function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  element.append(...children);
  return withAttributes(element, attributes);
}

/** @type {(id: string) => HTMLElement} */
function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no element ${id}`);
  return element;
}

/**
 * Makes the children of `parent` equal to `wanted`. Nodes are updated in place, so that a refresh
 * keeps the selection, the focus and scroll positions.
 * @type {(parent: Element, wanted: Node[]) => void}
 */
function patch(parent, wanted) {
  const present = [...parent.childNodes];
  for (const extra of present.slice(wanted.length)) extra.remove();
  wanted.forEach((node, index) => {
    const old = present[index];
    if (!old) {
      parent.append(node);
    } else if (old instanceof Element && node instanceof Element && old.tagName === node.tagName) {
      for (const name of old.getAttributeNames()) {
        if (!node.hasAttribute(name)) old.removeAttribute(name);
      }
      for (const { name, value } of node.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      patch(old, [...node.childNodes]);
    } else if (!old.isEqualNode(node)) {
      old.replaceWith(node);
    }
  });
}

/** @type {(id: string, ...children: Child[]) => void} */
function fill(id, ...children) {
  patch(byId(id), [...html("div", "", ...children).childNodes]);
}

/** @type {(text: string) => Element} */
const code = (text) => html("code", "", text);
/** @type {(text: string) => Element} */
const empty = (text) => html("p", "empty", text);
/** @type {(text: string, tone: string) => Element} */
const badge = (text, tone) => html("span", `badge ${tone}`, text);
/** @type {(left: Child, right: Child) => Element} */
const spread = (left, right) => html("div", "spread", left, right);

/** @type {(fraction: number, tone: string) => Element} */
function bar(fraction, tone) {
  const rect = svg("rect", { width: `${(fraction * 100).toFixed(1)}%`, height: "100%" });
  return svg("svg", { class: `bar ${tone}`, "aria-hidden": "true" }, rect);
}

/**
 * Returns a list of names and values, without the values that are null.
 * @type {(entries: Record<string, Child>) => Element}
 */
function facts(entries) {
  const present = Object.entries(entries).filter(([, value]) => value !== null);
  const pairs = present.map(([name, value]) => [html("dt", "", name), html("dd", "", value)]);
  return html("dl", "facts", ...pairs.flat());
}

/** @type {(items: Child[][], whenEmpty: string) => Element} */
function rows(items, whenEmpty) {
  if (items.length === 0) return empty(whenEmpty);
  return html("ul", "rows", ...items.map((item) => html("li", "", ...item)));
}

/** @type {(shown: number, total: number, noun: string) => Child} */
function truncationNote(shown, total, noun) {
  if (shown >= total) return null;
  return html("p", "muted footnote", `Showing ${shown} of ${count(total)} ${noun}.`);
}

// Numbers

/** @type {(value: number) => string} */
const count = (value) => value.toLocaleString("en-US");
/** @type {(value: number) => string} */
const rounded = (value) => value.toLocaleString("en-US", { maximumSignificantDigits: 3 });
/** @type {(unixMs: number) => string} */
const timeOfDay = (unixMs) => new Date(unixMs).toLocaleTimeString("en-GB");

/** @type {(perSecond: number) => string} */
function rate(perSecond) {
  if (perSecond < 10) return `${Number(perSecond.toFixed(1))}/s`;
  return perSecond < 1000 ? `${rounded(perSecond)}/s` : `${rounded(perSecond / 1000)}k/s`;
}

/** @type {(bytes: number) => string} */
function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${rounded(bytes / 1024 ** power)} ${units[power]}`;
}

/** @type {(seconds: number) => string} */
function duration(seconds) {
  if (seconds <= 0) return "0 s";
  if (seconds < 0.001) return `${rounded(seconds * 1e6)} µs`;
  if (seconds < 1) return `${rounded(seconds * 1e3)} ms`;
  if (seconds < 120) return `${rounded(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86_400)} days`;
}

/**
 * Returns an age by PD's clock, because the browser's clock may differ from it.
 * @type {(overview: Overview, unixMs: number) => string}
 */
function ago(overview, unixMs) {
  return `${duration(Math.round((overview["unix-ms"] - unixMs) / 1000))} ago`;
}

// Verdict

/** @type {(headline: Headline) => void} */
function renderHeadline({ title, tone, icon, text }) {
  const shapes = [svg("circle", { cx: 12, cy: 12, r: 12 }), svg("path", { d: icon })];
  const symbol = svg("svg", { viewBox: "0 0 24 24", "aria-hidden": "true" }, ...shapes);
  byId("verdict").className = `card verdict ${tone}`;
  fill("headline", symbol, html("div", "", html("h2", "", title), html("p", "", text)));
  document.title = `${title} · TiKV dashboard`;
}

/** @type {(title: string, tag: "ul" | "ol", texts: string[]) => Child} */
function findingList(title, tag, texts) {
  if (texts.length === 0) return null;
  const items = texts.map((text) => {
    // A command follows a colon and ends its text.
    const [, prose = text, command] = /^(.*: )((?:tikv|pd)-ctl .*)$/.exec(text) ?? [];
    return html("li", "", prose, command ? code(command) : null);
  });
  return html("div", "", html("h3", "", title), html(tag, "", ...items));
}

/** @type {(report: Report) => void} */
function renderVerdict({ verdict, problems, next, notes }) {
  const unknown = { title: verdict, tone: "neutral", icon: ICONS.question, text: "" };
  renderHeadline(VERDICTS[verdict] ?? unknown);
  fill(
    "findings",
    findingList("Problems", "ul", problems),
    findingList("What to do", "ol", next),
    findingList("Notes", "ul", notes),
  );
}

/** @type {(name: string, tone: string, ...value: Child[]) => Element} */
function tile(name, tone, ...value) {
  return html("div", `card ${tone}`, html("dt", "", name), html("dd", "", ...value));
}

/** @type {(name: string, part: number, total: number) => Element} */
function fractionTile(name, part, total) {
  return tile(name, part < total ? "bad" : "", `${part}`, html("small", "", ` of ${total}`));
}

/** @type {(overview: Overview) => void} */
function renderTotals({ stores, members, report, history }) {
  const reachable = members.filter((member) => member.reachable);
  const running = stores.filter(({ state }) => state === "up" || state === "leaving");
  const leaders = stores.reduce((sum, store) => sum + (store.leaders ?? 0), 0);
  // A store of an earlier version runs, but does not report its leaders.
  const hasAllLeaders = running.every((store) => store.leaders !== null);
  const last = history.at(-1);
  const requests = last ? rate(last["reads-per-second"] + last["writes-per-second"]) : UNKNOWN;
  fill(
    "totals",
    fractionTile("Stores running", running.length, stores.length),
    fractionTile("PD members up", reachable.length, members.length),
    tile("Regions", "", count(report.regions)),
    tile("Leaders", "", hasAllLeaders ? count(leaders) : UNKNOWN),
    tile("Requests", "", requests),
    tile("Latency, p99", "", last?.p99 ? duration(last.p99) : UNKNOWN),
  );
}

// Plots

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
  const steps = [15, 30, 60, 120, 300, 600].map((seconds) => seconds * 1000);
  const step = steps.find((ms) => (to - from) / ms < limit) ?? 900_000;
  /** @type {[number, string][]} */
  const ticks = [];
  for (let at = Math.ceil(from / step) * step; at <= to; at += step) {
    ticks.push([at, timeOfDay(at).slice(0, step < 60_000 ? 8 : 5)]);
  }
  return ticks;
}

/**
 * Returns the SVG path of a series. It has a gap where samples or values are missing.
 * @type {(samples: Sample[], field: keyof Sample, x: (unixMs: number) => number,
 *   y: (value: number) => number) => string}
 */
function seriesPath(samples, field, x, y) {
  let previousMs = -Infinity;
  const segments = samples.map(({ "unix-ms": at, [field]: value }) => {
    const isJoined = at - previousMs <= SAMPLE_GAP_MS_MAX;
    previousMs = value === null ? -Infinity : at;
    if (value === null) return "";
    const point = `${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
    // "h0" draws an isolated sample as a dot.
    return isJoined ? `L${point}` : `M${point}h0`;
  });
  return segments.join("");
}

/**
 * @type {(id: string, samples: Sample[], series: Series[],
 *   format: (value: number) => string) => void}
 */
function renderPlot(id, samples, series, format) {
  const [first, last] = [samples[0], samples.at(-1)];
  const max = Math.max(...samples.flatMap((it) => series.map(({ field }) => it[field] ?? 0)));
  if (!first || !last) return fill(id, empty("This PD leader has no samples yet."));
  if (max === 0) return fill(id, empty(`No requests since ${timeOfDay(first["unix-ms"])}.`));

  const [right, bottom] = [byId(id).clientWidth - PLOT.right, PLOT.height - PLOT.bottom];
  const to = last["unix-ms"];
  const from = Math.min(first["unix-ms"], to - 60_000);
  const values = valueTicks(max);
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
  const lines = series.map(({ tone, field }) =>
    svg("path", { class: `series ${tone}`, d: seriesPath(samples, field, x, y) }),
  );
  const legend = series.map(({ name, tone, field }) => {
    const value = last[field];
    return html("span", tone, `${name} `, html("b", "", value === null ? UNKNOWN : format(value)));
  });
  const summary = `${id} since ${timeOfDay(first["unix-ms"])}, with a peak of ${format(max)}`;
  const attributes = { height: PLOT.height, role: "img", "aria-label": summary };
  const plot = svg("svg", attributes, ...valueAxis, ...timeAxis, ...lines);
  fill(id, html("p", "legend", ...legend), plot);
}

/** @type {(overview: Overview) => void} */
function renderPlots({ history }) {
  /** @type {Series[]} */
  const throughput = [
    { name: "Reads", tone: "first", field: "reads-per-second" },
    { name: "Writes", tone: "second", field: "writes-per-second" },
  ];
  /** @type {Series[]} */
  const latency = [
    { name: "p50", tone: "first", field: "p50" },
    { name: "p99", tone: "second", field: "p99" },
  ];
  renderPlot("throughput", history, throughput, rate);
  renderPlot("latency", history, latency, duration);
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
  const x = (unixMs) => Math.round(HEAT.left + ((right - HEAT.left) * (unixMs - from)) / (to - from));
  const cells = columns.flatMap(({ "unix-ms": at, [kind]: values }, index) => {
    const left = x(columns[index - 1]?.["unix-ms"] ?? at - HEAT_SPACING_MS);
    return values.flatMap((value, row) => {
      if (value === 0) return [];
      const box = { x: left, y: row * HEAT.row, width: x(at) - left, height: HEAT.row - 1 };
      const title = svg("title", {}, `${rate(value)} from ${starts[row] || "−∞"}, ${timeOfDay(at)}`);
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
  const summary = `${kind} by key range, with a peak of ${rate(max)}`;
  const attributes = { height: bottom + PLOT.bottom, role: "img", "aria-label": summary };
  const legend = html("p", "legend", html("span", "", "Peak ", html("b", "", rate(max))));
  fill(id, legend, svg("svg", attributes, ...cells, ...keys, ...timeAxis));
}

// Stores, members and regions

/** @type {(store: Store) => Element} */
function storeCard({ id, address, state, replicas, leaders, available, capacity }) {
  const tone = STORE_TONES[state] ?? "bad";
  const used = capacity > 0 ? Math.max(1 - available / capacity, 0) : 0;
  return html(
    "li",
    `store ${tone}`,
    spread(html("b", "", `Store ${id}`), badge(state, tone)),
    html("code", "muted", address),
    facts({
      Replicas: count(replicas),
      Leaders: leaders === null ? UNKNOWN : count(leaders),
      "Disk free": capacity > 0 ? size(available) : UNKNOWN,
      "Disk used": capacity > 0 ? `${Math.round(used * 100)}% of ${size(capacity)}` : UNKNOWN,
    }),
    bar(used, used > DISK_USED_MAX ? "bad" : "first"),
  );
}

/** @type {(store: Store) => string} PD ignores the case of label values. */
const zoneOf = (store) => store.zone?.toLowerCase() ?? "";

/** @type {(overview: Overview) => void} */
function renderStores({ stores, "zone-label": label }) {
  if (stores.length === 0) return fill("stores", empty("No store has joined the cluster yet."));
  const zones = [...new Set(stores.map(zoneOf))];
  zones.sort((a, b) => Number(!a) - Number(!b) || a.localeCompare(b, "en", { numeric: true }));
  const groups = zones.map((zone) => {
    const cards = stores.filter((store) => zoneOf(store) === zone).map(storeCard);
    const title = [html("small", "", zone ? `${label} ` : `no ${label} label`), zone];
    return html("div", "zone", html("h3", "", ...title), html("ul", "", ...cards));
  });
  fill("stores", ...groups);
}

/** @type {(overview: Overview) => void} */
function renderMembers({ members }) {
  members.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const items = members.map(({ name, url, role, reachable }) => {
    const tone = role === "leader" ? "first" : "neutral";
    const state = reachable ? badge(role, tone) : badge(`${role}, unreachable`, "bad");
    return [spread(html("b", "", name), state), html("code", "muted", url)];
  });
  fill("members", rows(items, "PD reports no members."));
}

/** @type {(region: Region) => Element} */
function regionRow({ id, start, end, leader, replicas, bytes }) {
  const stores = replicas.map(({ store, down }) =>
    down ? badge(`${store} down`, "bad") : badge(store, store === leader ? "first" : "neutral"),
  );
  const cells = [
    leader ?? badge("none", "bad"),
    html("div", "replicas", ...stores),
    size(bytes),
    start ? code(start) : html("span", "muted", "−∞"),
    end ? code(end) : html("span", "muted", "+∞"),
  ];
  const head = withAttributes(html("th", "", id), { scope: "row" });
  return html("tr", "", head, ...cells.map((cell) => html("td", "", cell)));
}

/** @type {(overview: Overview) => void} */
function renderRegions({ regions, report }) {
  if (regions.length === 0) return fill("regions", empty("No region has reported to PD yet."));
  const titles = ["Region", "Leader store", "Replica stores", "Size", "Start key", "End key"];
  const heads = titles.map((title) => withAttributes(html("th", "", title), { scope: "col" }));
  const head = html("thead", "", html("tr", "", ...heads));
  const table = html("table", "", head, html("tbody", "", ...regions.map(regionRow)));
  // The table scrolls on a narrow screen, so the keyboard must be able to reach it.
  const scrollable = { tabindex: 0, role: "region", "aria-label": "Region table" };
  const scroll = withAttributes(html("div", "scroll", table), scrollable);
  fill("regions", scroll, truncationNote(regions.length, report.regions, "regions"));
}

// Operators, locks and GC

/** @type {(overview: Overview) => void} */
function renderOperators({ operators, "operator-count": total }) {
  const items = operators.map(({ region, reason, done, steps }) => [
    spread(
      html("span", "", html("b", "", `Region ${region}`), ` ${reason}`),
      badge(`${done}/${steps} steps`, "neutral"),
    ),
    bar(steps > 0 ? done / steps : 0, "first"),
  ]);
  const note = truncationNote(operators.length, total, "operators");
  fill("operators", rows(items, "No operator is running."), note);
}

/** @type {(overview: Overview) => void} */
function renderLocks(overview) {
  const items = overview["lock-waits"].map(({ key, holder, waiter, "wait-ms": waitMs }) => [
    spread(code(key), badge(`waiting for ${duration(waitMs / 1000)}`, "warning")),
    facts({ "Holder start_ts": code(holder), "Waiter start_ts": code(waiter) }),
  ]);
  const holder = overview.gc["last-run"]?.held_by;
  if (holder) {
    items.unshift([
      spread(html("b", "", "Transaction"), badge("holds GC back", "warning")),
      facts({
        start_ts: code(holder.start_ts),
        // The physical time is above the 18 logical bits.
        Started: ago(overview, Number(BigInt(holder.start_ts) >> 18n)),
        "Primary key (hex)": code(holder.primary),
        Reason: holder.reason,
      }),
    ]);
  }
  fill("locks", rows(items, "No lock waits, and no lock holds GC back."));
}

/** @type {(overview: Overview) => void} */
function renderGc(overview) {
  const { collector, "last-run": run, "safe-point-ms": safePointMs } = overview.gc;
  const { "who": kind, client: clientName } = collector;
  const isPd = kind === "placement driver";
  const client = clientName ? `client ${clientName}` : "a client";
  const result = run && badge(run.result, GC_TONES[run.result] ?? "neutral");
  const lastRun = run && html("span", "", `${ago(overview, run.ended_at * 1000)} `, result);
  const list = facts({
    "Safe point": safePointMs > 0 ? ago(overview, safePointMs) : "not set yet",
    "Advanced by": kind === "client" ? client : isPd ? "PD" : "none: GC is disabled",
    "Life time": isPd ? duration(overview.gc["life-time-seconds"]) : null,
    "Last run": lastRun ?? (isPd ? "none under this PD leader" : null),
    "Locks resolved": run?.resolved_locks === undefined ? null : count(run.resolved_locks),
    Error: run?.error ?? null,
  });
  fill("gc", list);
}

// Polling

/** @type {?{overview: Overview, receivedMs: number}} The last successful response. */
let latest = null;
/** Whether the last request failed. */
let hasFailed = false;
let isInFlight = false;
let refreshTimer = 0;

/** @type {(overview: Overview) => void} */
function render(overview) {
  // The plots need their width, so the page is shown first.
  byId("data").hidden = false;
  byId("data").className = "";
  fill("cluster", `Cluster ${overview["cluster-id"]}`);
  fill("updated", `Updated ${timeOfDay(Date.now())}`);
  renderVerdict(overview.report);
  renderTotals(overview);
  renderPlots(overview);
  renderHeatMap("reads", overview["heat-map"]);
  renderHeatMap("writes", overview["heat-map"]);
  renderStores(overview);
  renderMembers(overview);
  renderRegions(overview);
  renderOperators(overview);
  renderLocks(overview);
  renderGc(overview);
}

/**
 * Replaces the verdict with a banner, and marks the other data as old.
 * @type {(title: string, tone: string, text: string, ...advice: Child[]) => void}
 */
function renderBanner(title, tone, text, ...advice) {
  renderHeadline({ title, tone, icon: ICONS.question, text });
  const age = latest && `The data below is from ${timeOfDay(latest.receivedMs)}. `;
  const unknown = html("b", "", "The health of the cluster is unknown. ");
  fill("findings", html("p", "", unknown, age, ...advice));
  byId("data").className = "stale";
}

/** @type {(response: Response, body: string) => void} */
function renderErrorResponse(response, body) {
  if (response.type === "opaqueredirect") {
    // With TLS a follower redirects to the leader, and the page may not fetch from another origin.
    const link = withAttributes(html("a", "", "Open its dashboard."), { href: "../dashboard" });
    return renderBanner("The PD leader has changed", "risk", "Another member leads PD.", link);
  }
  const title = response.status === 503 ? "PD has no leader" : "PD returned an error";
  // PD's errors are JSON strings. Those of a proxy are not, and are left out.
  const isFromPd = body.startsWith('"');
  const text = `HTTP ${response.status}${isFromPd ? `: ${JSON.parse(body)}` : ""}`;
  renderBanner(isFromPd ? title : "PD does not respond", "bad", text, "Retrying.");
}

/**
 * Requests the overview, and renders it or the error response.
 * @type {() => Promise<void>}
 */
async function load() {
  const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
  const response = await fetch("overview.json", { signal, redirect: "manual" });
  const body = await response.text();
  hasFailed = !response.ok;
  if (hasFailed) return renderErrorResponse(response, body);
  /** @type {Overview} */
  const overview = JSON.parse(body);
  render(overview);
  latest = { overview, receivedMs: Date.now() };
}

/** @type {() => Promise<void>} */
async function refresh() {
  if (isInFlight || document.hidden) return;
  clearTimeout(refreshTimer);
  isInFlight = true;
  // The verdict expires during a slow request, and at once if the page was hidden for long.
  const expiresInMs = (latest?.receivedMs ?? Date.now()) + STALE_MS - Date.now();
  const expiry = setTimeout(() => {
    if (!hasFailed) renderBanner("Waiting for PD", "neutral", "PD has not responded yet.");
  }, expiresInMs);
  try {
    await load();
  } catch (error) {
    hasFailed = true;
    const text = `Failed to load the overview from ${location.host} (${error}).`;
    renderBanner("PD does not respond", "bad", text, "Retrying. Another PD member may respond.");
  } finally {
    clearTimeout(expiry);
    isInFlight = false;
    refreshTimer = setTimeout(refresh, REFRESH_MS);
  }
}

document.addEventListener("visibilitychange", refresh);
window.addEventListener("resize", () => latest && renderPlots(latest.overview));
void refresh();
