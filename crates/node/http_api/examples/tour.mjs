// A tour of the HTTP API with the standard library of Node.js. Its argument is the server's URL.

/**
 * @typedef {string | {base64: string}} Data
 * @typedef {{items: {key: Data, value: Data, version: string}[], timestamp: string,
 *   next: ?string}} Page
 * @typedef {{key: Data, value: ?Data}} Change
 */

const { argv } = /** @type {{process: {argv: string[]}}} */ (/** @type {unknown} */ (globalThis))
  .process;
const BASE = `${argv[2] ?? "http://127.0.0.1:20280"}/v1`;

/**
 * Throws unless the request succeeds, or fails with the error code `tolerated`.
 * @type {(path: string, options?: RequestInit, tolerated?: string) => Promise<Response>}
 */
async function send(path, options, tolerated) {
  const response = await fetch(BASE + path, options);
  if (response.ok) return response;

  const { code, message } = await response.json();
  if (code === tolerated) return response;
  throw new Error(`${code}: ${message}`);
}

/** @type {(key: string) => string} */
const keyPath = (key) => `/kv/${encodeURIComponent(key)}`;

/** @type {(key: string, body: string) => Promise<Response>} */
const put = (key, body) => send(keyPath(key), { method: "PUT", body });

/**
 * Adds one by compare-and-swap, and tries again if another client was faster.
 * @type {(key: string) => Promise<number>}
 */
async function increment(key) {
  const stored = await send(keyPath(key), {}, "key_not_found");
  const count = stored.ok ? Number(await stored.text()) + 1 : 1;

  const version = stored.headers.get("ETag");
  const headers = new Headers(version ? { "If-Match": version } : { "If-None-Match": "*" });

  const options = { method: "PUT", body: `${count}`, headers };
  const written = await send(keyPath(key), options, "precondition_failed");
  return written.ok ? count : increment(key);
}

/**
 * All pages come from one snapshot.
 * @type {(prefix: string, cursor?: string) => AsyncGenerator<Page>}
 */
async function* pages(prefix, cursor) {
  const parameters = new URLSearchParams(cursor ? { prefix, cursor } : { prefix });

  /** @type {Page} */
  const page = await (await send(`/kv?${parameters}`)).json();
  yield page;

  if (page.next) yield* pages(prefix, page.next);
}

/**
 * Yields each change. A long-lived program reconnects after the last timestamp that it got, as
 * `EventSource` does by itself.
 * @type {(prefix: string, after: string) => AsyncGenerator<Change>}
 */
async function* watch(prefix, after) {
  const { body } = await send(`/watch?${new URLSearchParams({ prefix, after })}`);
  let unparsed = "";

  for await (const text of body?.pipeThrough(new TextDecoderStream()) ?? []) {
    const lines = (unparsed + text).split("\n");
    unparsed = lines.pop() ?? "";

    for (const line of lines.filter((field) => field.startsWith("data: "))) {
      const data = JSON.parse(line.slice("data: ".length));
      if (data.code) throw new Error(data.message);
      yield* data.changes ?? [];
    }
  }
}

await put("hello", "world");
console.log("hello", await (await send(keyPath("hello"))).text());

console.log(`counter ${await increment("counter")}`);
console.log(`counter ${await increment("counter")}`);

await put("account/alice", "100");
const transfer = {
  compare: [{ key: "account/alice", value: "100" }],
  success: [{ delete: { key: "account/alice" } }, { put: { key: "account/bob", value: "100" } }],
};
const outcome = await send("/txn", { method: "POST", body: JSON.stringify(transfer) });
console.log(`moved: ${(await outcome.json()).succeeded}`);

// A watch after the timestamp of a list misses no change.
let listedAt = "";
for await (const page of pages("account/")) {
  listedAt = page.timestamp;
  for (const item of page.items) console.log("listed", item.key);
}

await put("account/carol", "5");
for await (const change of watch("account/", listedAt)) {
  console.log("changed", change.key);
  break;
}
