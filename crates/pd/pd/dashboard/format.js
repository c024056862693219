// Formats numbers, sizes and times for the dashboard.

/** @import {Overview} from "./types.js" */

/** Stands for a value that PD does not have. */
export const UNKNOWN = "–";

/** @type {(value: number) => string} */
export const count = (value) => value.toLocaleString("en-US");
/** @type {(value: number) => string} */
export const rounded = (value) => value.toLocaleString("en-US", { maximumSignificantDigits: 3 });
/** @type {(unixMs: number) => string} */
export const timeOfDay = (unixMs) => new Date(unixMs).toLocaleTimeString("en-GB");

/** @type {(perSecond: number) => string} */
export function rate(perSecond) {
  if (perSecond < 10) return `${Number(perSecond.toFixed(1))}/s`;
  return perSecond < 1000 ? `${rounded(perSecond)}/s` : `${rounded(perSecond / 1000)}k/s`;
}

/** @type {(bytes: number) => string} */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${rounded(bytes / 1024 ** power)} ${units[power]}`;
}

/** @type {(seconds: number) => string} */
export function duration(seconds) {
  if (seconds <= 0) return "0 s";
  if (seconds < 0.001) return `${rounded(seconds * 1e6)} µs`;
  if (seconds < 1) return `${rounded(seconds * 1e3)} ms`;
  if (seconds < 120) return `${rounded(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86_400)} days`;
}

/**
 * Returns the name of a store's server. A store that has left, or shares its host, has only its id.
 * @type {(overview: Overview, storeId: string) => string}
 */
export function serverName({ stores }, storeId) {
  return stores.find(({ id }) => id === storeId)?.name ?? `Store ${storeId}`;
}

/**
 * Returns an age by PD's clock, because the browser's clock may differ from it.
 * @type {(overview: Overview, unixMs: number) => string}
 */
export function ago(overview, unixMs) {
  return `${duration(Math.round((overview["unix-ms"] - unixMs) / 1000))} ago`;
}
