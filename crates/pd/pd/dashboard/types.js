// The types of the dashboard's scripts, for the type checker. PD does not serve this file.

/**
 * @typedef {object} Overview
 * @property {string} cluster-id
 * @property {number} unix-ms
 * @property {Report} report
 * @property {string} zone-label
 * @property {Store[]} stores
 * @property {Member[]} members
 * @property {Region[]} regions
 * @property {number} from-ms
 * @property {number} to-ms
 * @property {number} step-ms
 * @property {Sample[]} history
 * @property {?Sample} latest-sample
 * @property {ClusterEvent[]} events
 * @property {number} event-count
 * @property {{id: string, title: string}[]} jobs
 * @property {{kind: string, "unix-ms": number}[]} last-backups
 * @property {{oldest: Barrier[], count: number}} barriers
 * @property {HeatMap} heat-map
 * @property {number} operator-count
 * @property {{region: string, reason: string, done: number, steps: number}[]} operators
 * @property {{key: string, holder: string, waiter: string, "wait-ms": number}[]} lock-waits
 * @property {Gc} gc
 */
/**
 * @typedef {{verdict: string, regions: number, problems: string[], notes: string[],
 *   next: string[]}} Report
 * @typedef {{id: string, name: ?string, address: string, zone: ?string, state: string,
 *   replicas: number, leaders: ?number, available: number, capacity: number, version: string,
 *   release: string, "started-ms": number, usage: ?Usage}} Store
 * @typedef {{"cpu-millicores": number, cores: number, "resident-bytes": number,
 *   "memory-bytes": number}} Usage
 * @typedef {{"unix-ms": number, severity: string, text: string}} ClusterEvent
 * @typedef {{id: string, "unix-ms": number, "expires-ms": ?number}} Barrier
 * @typedef {{name: string, server: string, url: string, role: string, reachable: boolean}} Member
 * @typedef {{id: string, start: string, end: string, leader: ?string,
 *   replicas: {store: string, down: boolean}[], bytes: number}} Region
 * @typedef {{"unix-ms": number, "reads-per-second": ?number, "writes-per-second": ?number,
 *   p50: ?number, p99: ?number, "stores-up": number, "leaderless-regions": number,
 *   "cpu-millicores": Record<string, number>, "memory-mib": Record<string, number>}} Sample
 * @typedef {{starts: string[],
 *   columns: {"unix-ms": number, reads: number[], writes: number[]}[]}} HeatMap
 * @typedef {{"safe-point-ms": number, "life-time-seconds": number,
 *   collector: {"who": string, client?: string}, "last-run": ?GcRun}} Gc
 * @typedef {{ended_at: number, result: string, error?: string, resolved_locks?: number,
 *   held_by?: {start_ts: string, primary: string, reason: string}}} GcRun
 * @typedef {{name: string, tone: string, read: (sample: Sample) => ?number}} Series
 * @typedef {{title: string, tone: string, icon: string, text: string}} Headline
 * @typedef {Node | string | null} Child
 */

/** Makes this file a module, from which the others can import. */
export const TYPES_ONLY = true;
