// Tests the reads of parts of the store, and that the client has a method for each query. The argument is the
// URL of a store. test_queries.py does the same for Python and Rust.
import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { Client, type PageOptions, type Pages, type Value } from "chinwag";

/**
 * The queries that no method needs to send, because `scan` has the keys and values of `entries`, and a watch
 * of a prefix is the subscription to `changes`.
 */
const COVERED = ["entries", "backward entries", "changes"];

/** Texts of this length fill a page after a few. */
const LONG = 10_000;
const NAMES = Array.from({ length: 12 }, (_, number) => String(number).padStart(2, "0"));

// A wait that never ends fails the test.
setTimeout(() => assert.fail("the test hangs"), 300_000).unref();
const url = process.argv[2];
const client = new Client(url);

/** All queries that the client has sent. */
const sent: Record<string, object>[] = [];
subscribe("undici:request:create", (message) => {
  const { path, body } = (message as { request: { path: string; body: unknown } }).request;
  if (path === "/v1/query") sent.push(JSON.parse(String(body)));
  if (path !== "/v1/queries") return;

  for (const [, queries] of JSON.parse(String(body))) sent.push(...queries);
});

async function all<T>(values: AsyncIterable<T>): Promise<T[]> {
  const result: T[] = [];
  for await (const value of values) result.push(value);
  return result;
}

function namesIn({ list, map = {} }: Value): string[] {
  return list ? list.map(([, text]) => text.trim()) : Object.keys(map);
}

await client.deletePrefix("js-q/");
for (const name of NAMES) {
  await client.batch([
    { put: { key: `js-q/keys/${name}`, value: "x".repeat(LONG) } },
    { push: { key: "js-q/list", value: name } },
    { push: { key: "js-q/long", value: name.padEnd(LONG) } },
    { insert: { key: "js-q/set", element: name } },
    { set_field: { key: "js-q/map", field: `f${name}`, value: name.padEnd(LONG) } },
  ]);
}

// Single elements, also of a collection of the other kind.
assert.deepEqual(
  await Promise.all([
    client.contains("js-q/set", "03"),
    client.contains("js-q/set", "none"),
    client.contains("js-q/map", "f03").catch((error) => error.code),
    client.getField("js-q/map", "f03"),
    client.getField("js-q/map", "constructor"),
    client.getField("js-q/set", "03").catch((error) => error.code),
    client.length("js-q/list"),
    client.length("js-q/none"),
  ]),
  [true, false, "wrong_type", "03".padEnd(LONG), undefined, "wrong_type", 12, 0],
);

// The last entries take one request.
const before = sent.length;
const newest = await all(client.elements("js-q/list", { limit: 2, backward: true }));
assert.deepEqual(newest.flatMap(namesIn), ["11", "10"]);
assert.deepEqual(sent.slice(before), [
  { backward: { elements: { key: "js-q/list", after: null, limit: 2 } } },
]);

// Pages continue where the limit ends.
async function checkPages<T>(read: (options: PageOptions) => Pages<T>, keysOf: (value: T) => string[]) {
  const namesOf = async (pages: Pages<T>) => (await all(pages)).flatMap(keysOf).map((key) => key.slice(-2));

  for (const backward of [false, true]) {
    const names = backward ? [...NAMES].reverse() : NAMES;
    const first = read({ limit: 7, backward });
    assert.throws(() => first.after, /has ended/);
    assert.deepEqual(await namesOf(first), names.slice(0, 7));

    const rest = read({ limit: 7, backward, after: first.after });
    assert.deepEqual([await namesOf(rest), rest.after], [names.slice(7), null]);
  }
}
await checkPages(
  (options) => client.keys("js-q/keys/", options),
  (key) => [key],
);
await checkPages(
  (options) => client.scan("js-q/keys/", options),
  ({ key }) => [key],
);
await checkPages(
  (options) => client.entries("js-q/keys/", options),
  ([key]) => [key],
);
await checkPages((options) => client.elements("js-q/long", options), namesIn);
await checkPages((options) => client.elements("js-q/map", options), namesIn);

// A loop that has stopped early leaves the rest to the next one.
const resumed = client.scan("js-q/keys/");
for await (const _ of resumed) break;
assert.equal((await all(resumed)).length, NAMES.length - 1);

// A limit can exceed that of a page.
assert.equal((await all(client.keys("js-q/keys/", { limit: Number.MAX_SAFE_INTEGER }))).length, NAMES.length);

// Parts have their deadlines.
await client.put("js-q/keys/bytes", Uint8Array.of(255), { ttlMs: 3_600_000 });
const parts = await all(client.parts("js-q/keys/"));
const last = parts.pop();
const value = { text: "x".repeat(LONG) };
assert.deepEqual(
  parts,
  NAMES.map((name) => ({ key: `js-q/keys/${name}`, value, ttlMs: null, expiresMs: null })),
);
assert.deepEqual([last?.value, last?.ttlMs], [{ bytes: Uint8Array.of(255) }, 3_600_000]);
assert(Math.abs(Number(last?.expiresMs) - Date.now() - 3_600_000) < 600_000);

// A watch follows the last entries.
const seen: unknown[] = [];
for await (const event of client.watchElements("js-q/list", { limit: 2, backward: true })) {
  assert(event.kind === "changed");
  const older = await all(client.elements("js-q/list", { limit: 1, backward: true, after: event.after }));
  if (seen.push([event.values.flatMap(namesIn), event.length, older.flatMap(namesIn)]) === 2) break;
  await client.push("js-q/list", "12");
}
assert.deepEqual(seen, [
  [["11", "10"], 12, ["09"]],
  [["12", "11"], 13, ["10"]],
]);

// Wrong bounds are refused.
for (const options of [{ limit: 0 }, { limit: "1" }, { after: 1 }, { backward: "no" }, { last: 1 }]) {
  assert.throws(() => client.keys("", options as PageOptions), TypeError);
}

// The client has every query. The tests above have called the remaining methods, and none uses `query`.
await Promise.all([client.get("js-q/set"), client.lookup("js-q/set"), client.getSet("js-q/set")]);
const { schemas } = (await (await fetch(`${url}/v1/openapi.json`)).json()).components;
const variantsOf = (name: string): string[] =>
  schemas[name].oneOf.map(({ title }: { title: string }) => title);
const queries = [
  ...variantsOf("service.StoreQuery").filter((kind) => kind !== "backward"),
  ...variantsOf("service.PagedQuery").map((kind) => `backward ${kind}`),
];
const kinds = sent.map((query) => [...Object.keys(query), ...Object.keys(query.backward ?? {})].join(" "));
assert.deepEqual(new Set([...kinds, ...COVERED]), new Set(queries));

await client.deletePrefix("js-q/");
console.log("the queries in JavaScript: passed");
