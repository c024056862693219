// The time range and the event log. The URL's fragment holds the view, so a link shows the same.

/** @import {Overview} from "./types.js" */
import { timeOfDay } from "./format.js";
import { badge, byId, empty, fill, html, truncationNote, withAttributes } from "./elements.js";

/** The lengths of the time range, in seconds. PD keeps a day. */
const LENGTHS = { "5 min": 300, "30 min": 1800, "3 h": 10_800, "24 h": 86_400 };
/** @type {Record<string, string>} */
export const EVENT_TONES = { recovery: "good", warning: "warning", failure: "bad" };

/** @type {() => URLSearchParams} */
export const viewParameters = () => new URLSearchParams(location.hash.slice(1));

/**
 * Returns the fragment of the current view with these changes. An empty value removes its name.
 * @type {(changes: Record<string, string | number>) => string}
 */
export function viewWith(changes) {
  const parameters = viewParameters();

  for (const [name, value] of Object.entries(changes)) {
    if (value === "") parameters.delete(name);
    else parameters.set(name, `${value}`);
  }
  return `#${parameters}`;
}

/** @type {(text: string, changes: Record<string, string | number>) => Element} */
const viewLink = (text, changes) =>
  withAttributes(html("a", "", text), { href: viewWith(changes) });

/** @type {(id: string) => HTMLInputElement} */
export const inputById = (id) => /** @type {HTMLInputElement} */ (byId(id));

/** @type {(overview: Overview) => void} */
export function renderRange({ "from-ms": from, "to-ms": to }) {
  const lengths = Object.entries(LENGTHS).map(([name, seconds]) => {
    const link = viewLink(name, { seconds });
    return seconds * 1000 === to - from ? withAttributes(link, { "aria-current": "true" }) : link;
  });
  fill("lengths", ...lengths);

  const isLive = !viewParameters().has("until");
  const half = Math.round((to - from) / 2);
  fill(
    "moves",
    viewLink("Earlier", { until: to - half }),
    isLive ? null : viewLink("Later", { until: to + half }),
    isLive ? html("span", "muted", "Follows the present") : viewLink("Now", { until: "" }),
  );

  // The field shows local time, and must not change while it is edited.
  const until = inputById("until");
  const offsetMs = new Date(to).getTimezoneOffset() * 60_000;
  if (until !== document.activeElement) {
    until.value = new Date(to - offsetMs).toISOString().slice(0, "2000-01-01T00:00:00".length);
  }
}

/** @type {(overview: Overview) => void} */
export function renderEvents({ events, "event-count": total }) {
  if (events.length === 0) return fill("events", empty("No events in this time."));

  const seconds = LENGTHS["5 min"];
  const items = events.map(({ "unix-ms": at, severity, text }) => {
    const time = viewLink(timeOfDay(at), { seconds, until: at + (seconds * 1000) / 2 });
    const kind = badge(severity, EVENT_TONES[severity] ?? "neutral");
    return html("li", "", time, kind, html("span", "", text));
  });
  fill("events", html("ol", "", ...items), truncationNote(events.length, total, "events"));
}
