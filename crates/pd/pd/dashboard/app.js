// Polls overview.json and renders it into index.html. src/http/dashboard.rs writes that document.
//
// Invariants:
// - A string from PD becomes a text node, never markup: `html` and `svg` create all elements.
// - At most one request is in flight, and none starts while the page is hidden.
// - Without a recent response the page shows no verdict, and marks the other data as old.

/** @import {Child, Headline, Overview, Region, Report, Store} from "./types.js" */
import { UNKNOWN, ago, count, duration, rate, rounded, serverName, size, timeOfDay } from "./format.js";
import {
  address,
  badge,
  bar,
  byId,
  code,
  empty,
  facts,
  fill,
  html,
  rows,
  spread,
  svg,
  truncationNote,
  withAttributes,
} from "./elements.js";
import { inputById, renderEvents, renderRange, viewParameters, viewWith } from "./view.js";
import { renderHeatMaps, renderPlots } from "./plots.js";

/** The pause between a response and the next request. */
const REFRESH_MS = 3000;
/** The age at which a verdict is no longer shown. */
const STALE_MS = 10_000;
const REQUEST_TIMEOUT_MS = 15_000;
/** PD reports low space above this fraction. */
const DISK_USED_MAX = 0.8;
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
function renderTotals({ stores, members, report, "latest-sample": last }) {
  const reachable = members.filter((member) => member.reachable);
  const running = stores.filter(({ state }) => state === "up" || state === "leaving");
  const leaders = stores.reduce((sum, store) => sum + (store.leaders ?? 0), 0);
  // A store of an earlier version runs, but does not report its leaders.
  const hasAllLeaders = running.every((store) => store.leaders !== null);
  const reads = last?.["reads-per-second"] ?? null;
  const requests = reads === null ? UNKNOWN : rate(reads + (last?.["writes-per-second"] ?? 0));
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

// Stores, members and regions

/** @type {(overview: Overview, store: Store) => Element} */
function storeCard(overview, store) {
  const { id, name, state, replicas, leaders, available, capacity, usage } = store;
  const tone = STORE_TONES[state] ?? "bad";
  const used = capacity > 0 ? Math.max(1 - available / capacity, 0) : 0;
  const title = [
    html("b", "", serverName(overview, id)),
    name === null ? null : html("small", "", ` store ${id}`),
  ];
  const announced = `Announced to clients as TiKV ${store.version}`;

  return html(
    "li",
    `store ${tone}`,
    spread(html("span", "", ...title), badge(state, tone)),
    address(store.address),
    facts({
      Version: withAttributes(html("span", "", store.release), { title: announced }),
      Started: store["started-ms"] > 0 ? ago(overview, store["started-ms"]) : UNKNOWN,
      CPU: usage ? `${rounded(usage["cpu-millicores"] / 1000)} of ${usage.cores} cores` : UNKNOWN,
      Memory: usage
        ? `${size(usage["resident-bytes"])} of ${size(usage["memory-bytes"])}`
        : UNKNOWN,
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
function renderStores(overview) {
  const { stores, "zone-label": label } = overview;
  if (stores.length === 0) return fill("stores", empty("No store has joined the cluster yet."));
  const zones = [...new Set(stores.map(zoneOf))];
  zones.sort((a, b) => Number(!a) - Number(!b) || a.localeCompare(b, "en", { numeric: true }));
  const groups = zones.map((zone) => {
    const inZone = stores.filter((store) => zoneOf(store) === zone);
    const cards = inZone.map((store) => storeCard(overview, store));
    const title = [html("small", "", zone ? `${label} ` : `no ${label} label`), zone];
    return html("div", "zone", html("h3", "", ...title), html("ul", "", ...cards));
  });
  fill("stores", ...groups);
}

/** @type {(overview: Overview) => void} */
function renderMembers({ members }) {
  members.sort((a, b) => a.server.localeCompare(b.server, "en", { numeric: true }));
  const items = members.map(({ name, server, url, role, reachable }) => {
    const tone = role === "leader" ? "first" : "neutral";
    const state = reachable ? badge(role, tone) : badge(`${role}, unreachable`, "bad");
    const title = withAttributes(html("b", "", server), { title: `Member ${name}` });

    return [spread(title, state), address(url)];
  });
  fill("members", rows(items, "PD reports no members."));
}

/** @type {(overview: Overview, region: Region) => Element} */
function regionRow(overview, { id, start, end, leader, replicas, bytes }) {
  const stores = replicas.map(({ store, down }) => {
    const name = serverName(overview, store);
    return down ? badge(`${name} down`, "bad") : badge(name, store === leader ? "first" : "neutral");
  });
  const cells = [
    leader === null ? badge("none", "bad") : serverName(overview, leader),
    html("div", "replicas", ...stores),
    size(bytes),
    start ? code(start) : html("span", "muted", "−∞"),
    end ? code(end) : html("span", "muted", "+∞"),
  ];
  const head = withAttributes(html("th", "", id), { scope: "row" });
  return html("tr", "", head, ...cells.map((cell) => html("td", "", cell)));
}

/** @type {(overview: Overview, regions: Region[], label: string) => Element} */
function regionTable(overview, regions, label) {
  const titles = ["Region", "Leader", "Replicas", "Size", "Start key", "End key"];
  const heads = titles.map((title) => withAttributes(html("th", "", title), { scope: "col" }));
  const head = html("thead", "", html("tr", "", ...heads));
  const body = html("tbody", "", ...regions.map((region) => regionRow(overview, region)));
  const table = html("table", "", head, body);
  // The table scrolls on a narrow screen, so the keyboard must be able to reach it.
  const scrollable = { tabindex: 0, role: "region", "aria-label": label };
  return withAttributes(html("div", "scroll", table), scrollable);
}

/** @type {(overview: Overview) => void} */
function renderRegions(overview) {
  const { regions, report } = overview;
  if (regions.length === 0) return fill("regions", empty("No region has reported to PD yet."));

  const note = truncationNote(regions.length, report.regions, "regions");
  fill("regions", regionTable(overview, regions, "Region table"), note);
}

/**
 * Returns the bytes of a key in hexadecimal. It reads the escapes with which the page shows keys.
 * @type {(text: string) => string}
 */
function hexOfKey(text) {
  /** @type {Record<string, string>} */
  const controls = { n: "\n", r: "\r", t: "\t" };

  return text.replace(/\\x([\da-f]{2})|\\([nrt\\'"])|./gisu, (character, digits, escaped) => {
    if (digits) return digits;

    const bytes = new TextEncoder().encode(escaped ? (controls[escaped] ?? escaped) : character);
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  });
}

/**
 * Shows the region of the key in the URL's fragment, if it has one.
 * @type {(overview: Overview, signal: AbortSignal) => Promise<void>}
 */
async function loadRegionOfKey(overview, signal) {
  const view = viewParameters();
  const key = view.get("key");
  if (key === null) return fill("found");

  const keyspace = view.get("keyspace") ?? "";
  const query = new URLSearchParams({ hex: hexOfKey(key), keyspace, raw: `${view.has("raw")}` });
  const response = await fetch(`region.json?${query}`, { signal });

  // PD's errors are JSON strings.
  const body = await response.json();
  if (!response.ok || !body)
    return fill("found", empty(body ?? "PD knows no region for this key."));

  const table = regionTable(overview, [body], "Region of the key");
  fill("found", html("p", "", code(key), " is in"), table);
}

// Jobs, operators, locks and GC

/** @type {(overview: Overview) => void} */
function renderJobs(overview) {
  const running = overview.jobs.map(({ id, title }) => [
    spread(
      html(
        "b",
        "",
        title.replace(/^./, (first) => first.toUpperCase()),
      ),
      badge("in progress", "first"),
    ),
    html("code", "muted", id),
  ]);
  const backups = overview["last-backups"].map(({ kind, "unix-ms": at }) => [
    spread(html("span", "", `Last backup of ${kind} keys`), badge(ago(overview, at), "good")),
  ]);

  fill("jobs", rows([...running, ...backups], "No job is running, and no backup was taken."));
}

/** @type {(overview: Overview) => void} */
function renderBarriers(overview) {
  const { oldest, count: total } = overview.barriers;

  const items = oldest.map(({ id, "unix-ms": at, "expires-ms": expiresMs }) => {
    const secondsLeft = expiresMs && Math.round((expiresMs - overview["unix-ms"]) / 1000);
    const expiry = secondsLeft === null ? "never" : `in ${duration(secondsLeft)}`;
    return [code(id), facts({ "Keeps versions from": ago(overview, at), Expires: expiry })];
  });

  const note = truncationNote(oldest.length, total, "barriers");
  fill("barriers", rows(items, "No barrier holds GC back."), note);
}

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
  renderRange(overview);
  renderPlots(overview);
  renderEvents(overview);
  renderHeatMaps(overview["heat-map"]);
  renderStores(overview);
  renderMembers(overview);
  renderRegions(overview);
  renderJobs(overview);
  renderOperators(overview);
  renderLocks(overview);
  renderGc(overview);
  renderBarriers(overview);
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
  const range = [...viewParameters()].filter(([name]) => name === "seconds" || name === "until");
  const response = await fetch(`overview.json?${new URLSearchParams(range)}`, {
    signal,
    redirect: "manual",
  });
  const body = await response.text();
  hasFailed = !response.ok;
  if (hasFailed) return renderErrorResponse(response, body);
  /** @type {Overview} */
  const overview = JSON.parse(body);
  render(overview);
  latest = { overview, receivedMs: Date.now() };
  await loadRegionOfKey(overview, signal);
}

/** @type {() => Promise<void>} */
async function refresh() {
  if (isInFlight || document.hidden) return;
  clearTimeout(refreshTimer);
  isInFlight = true;
  const requestedView = location.hash;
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
    refreshTimer = setTimeout(refresh, location.hash === requestedView ? REFRESH_MS : 0);
  }
}

byId("until").addEventListener("change", () => {
  location.hash = viewWith({ until: new Date(inputById("until").value).getTime() || "" });
});

byId("lookup").addEventListener("submit", (event) => {
  event.preventDefault();

  const raw = inputById("raw").checked ? "true" : "";
  location.hash = viewWith({
    key: inputById("key").value,
    keyspace: inputById("keyspace").value,
    raw,
  });
});

inputById("key").value = viewParameters().get("key") ?? "";
inputById("keyspace").value = viewParameters().get("keyspace") ?? "";
inputById("raw").checked = viewParameters().has("raw");

window.addEventListener("hashchange", refresh);
document.addEventListener("visibilitychange", refresh);
window.addEventListener("resize", () => latest && renderPlots(latest.overview));
void refresh();
