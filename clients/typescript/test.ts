// Tests the TypeScript client with a running cluster of the store, whose URLs are the arguments.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { ChinwagError, Client, ImportError, type Value } from "chinwag";

const [first, second, third] = process.argv.slice(2) as [string, string, string];
// A wait that never ends fails the test.
setTimeout(() => assert.fail("the test hangs"), 600_000).unref();

const writer = new Client(first);
const { id } = await writer.put("js/door", "open");
assert.equal(id.split(".").length, 3);
// Another replica waits for the writes of the session.
const reader = new Client(third, { session: writer.session });
const values: Value[] = await reader.get("js/door");
assert.deepEqual(values, [{ text: "open" }]);
assert((await reader.replicas()).every((replica) => replica.answers));

// A server that does not answer is left out, and each update is applied once.
const client = new Client(["http://127.0.0.1:1", second]);
const visit = () => client.update({ add: { key: "js/visits", amount: 2n ** 60n } });
await Promise.all([visit(), visit(), visit()]);
assert.deepEqual(await client.get("js/visits"), [{ counter: (3n * 2n ** 60n).toString() }]);

const keys = Array.from({ length: 100 }, (_, n) => `js/many/${String(n).padStart(3, "0")}`);
await Promise.all(keys.map((key) => client.put(key, "x".repeat(500))));
const found: string[] = [];
for await (const [key] of client.entries("js/many/")) found.push(key);
assert.deepEqual(found, keys);

for (const field of "01234") await client.update({ set_field: { key: "js/fields", field, value: "v".repeat(20_000) } });
const pages: string[] = [];
for await (const page of client.elements("js/fields")) pages.push(Object.keys(page.map ?? {}).join(""));
assert.deepEqual(pages, ["01", "23", "4"]);

// A watcher gets each change, and continues at another server.
const changes = reader.watch({ key: "js/door" });
assert.deepEqual((await changes.next()).value.answer, { values });
await writer.put("js/door", "shut");
const change = (await changes.next()).value;
assert.deepEqual(change.updates[0].op, { put: { key: "js/door", value: "shut" } });
await changes.return(undefined);
await writer.put("js/door", "ajar");
for await (const { answer } of client.watch({ key: "js/door" }, { since: change.position })) {
  assert.deepEqual(answer, { values: [{ text: "ajar" }] });
  break;
}

await client.delete("js/door");
assert.deepEqual(await client.get("js/door"), []);
await assert.rejects(client.update({ fly: 1 }), (error: ChinwagError) => error.code === "invalid_request");
await assert.rejects(client.put("js/large", "x".repeat(30_000_000)), { code: "request_too_large", mayTakeEffect: false });

async function until(condition: () => boolean | Promise<boolean>) {
  while (!(await condition())) await sleep(20);
}

async function all<T>(parts: AsyncIterable<T>) {
  const found: T[] = [];
  for await (const part of parts) found.push(part);
  return found;
}

const declined = { status: 409, code: "declined", mayTakeEffect: false };
const realFetch = fetch;

// Bytes, time to lives and versions.
await client.put("js/v/bytes", Buffer.from([0, 128, 255]), { ttlMs: 3_600_000 });
assert((await client.put("js/v/text", "A", { ifAbsent: true })).position! > 0n);
await assert.rejects(client.put("js/v/text", "B", { ifAbsent: true }), declined);
const items = await client.read(["js/v/bytes", "js/v/none", "js/v/text"]);
assert.deepEqual(
  [...items.values()].map(({ values, ttlMs }) => [values, ttlMs]),
  [[[{ bytes: Uint8Array.of(0, 128, 255) }], 3_600_000], [[{ text: "A" }], null]],
);
assert.deepEqual(await all(client.scan("js/v/")), [...items.values()]);
const ifVersion = items.get("js/v/text")!.version;
await client.put("js/v/text", "A", { ifVersion });
await assert.rejects(client.put("js/v/text", "B", { ifVersion }), declined);
await assert.rejects(client.delete("js/v/text", { ifVersion }), declined);
await assert.rejects(client.put("js/v/text", { a: 1 } as any), TypeError);
await assert.rejects(client.put("js/v/text", "B", { ttl: 10 } as any), TypeError);
await assert.rejects(client.put("js/v/text", "B", { ifVersion: undefined }), TypeError);

// Ordered updates have rising positions, and a fresh read needs a majority.
const one = await client.compareAndSet("js/v/text", "A", "B");
assert.equal(await client.compareAndSet("js/v/text", "A", "C"), null);
assert((await client.compareAndSet("js/v/text", "B", "C"))!.position! > one!.position!);
let headers = new Headers();
globalThis.fetch = (url, request) => ((headers = new Headers(request?.headers)), realFetch(url, request));
assert.deepEqual(await reader.get("js/v/text", { fresh: true }), [{ text: "C" }]);
assert.equal(headers.get("Chinwag-Fresh"), "true");
globalThis.fetch = realFetch;

// A batch is applied whole or not at all.
const both = [{ put: { key: "js/v/one", value: "1" } }, { add: { key: "js/v/two", amount: 2 } }];
await assert.rejects(client.batch(both, { conditions: [{ present: "js/v/none" }] }), declined);
assert.equal((await client.batch(both)).position, undefined);
assert.deepEqual([await client.get("js/v/one"), await client.get("js/v/two")], [[{ text: "1" }], [{ counter: "2" }]]);

// One watch follows several keys, and another gets only the updates, also the expiry of a key. A signal ends them.
const stop = new AbortController();
const several = client.watch({ keys: ["js/v/one", "js/v/two"] }, { signal: stop.signal });
assert.equal((await several.next()).value.answer.items.length, 2);
const updates = client.watch({ changes: "js/v/" }, { signal: stop.signal });
assert.deepEqual((await updates.next()).value.answer, { keys: [] });
await client.put("js/v/brief", "here", { ttlMs: 1 });
await until(async () => (await updates.next()).value.updates.some(({ op }: any) => op.tick?.expired.includes("js/v/brief")));
assert.deepEqual(await client.get("js/v/brief"), []);
await client.deletePrefix("js/v/");
await until(async () => (await several.next()).value.answer?.items.length === 0);
const ends = Promise.all([all(several), all(updates)]);
stop.abort();
await ends;

// An update leaves the value that its session has not seen, unless it replaces all.
const unaware = new Client(first, { session: client.session });
await client.put("js/shared", "theirs");
await until(async () => (await client.replicas()).every((replica) => replica.has_session));
await new Client(first, { session: unaware.session }).delete("js/shared");
assert.deepEqual(await new Client(first).get("js/shared"), [{ text: "theirs" }]);
await unaware.delete("js/shared", { replaceAll: true });
assert.deepEqual(await unaware.get("js/shared"), []);

// Holders exclude each other, see the writes of their predecessors, and get rising fencing numbers.
const long = { ttlMs: 3_600_000 };
const fences: bigint[] = [];
const countUnderLock = (own: Client) =>
  own.withLock("js/lock", long, async ({ fence }) => {
    fences.push(fence);
    await own.put("js/guarded", `${(await own.get("js/guarded"))[0]?.text ?? ""}x`);
  });
await Promise.all([first, second, third].map((url) => countUnderLock(new Client(url))));
assert.deepEqual(await client.get("js/guarded", { fresh: true }), [{ text: "xxx" }]);
assert(fences[0] < fences[1] && fences[1] < fences[2], String(fences));
await assert.rejects(client.withLock("js/lock", long, () => writer.lock("js/lock", { waitMs: 0 })), { code: "lock_held" });

// The lock is free after an error of its holder, and the lock of a crashed holder expires.
await client.put("js/lock", "crashed", { ttlMs: 200, ifAbsent: true });
await writer.withLock("js/lock", long, () => {});

// The holder renews its lease, and reports a declined renewal. On a slow machine, the lease can run out before.
for (let ttlMs = 1_500; ; ttlMs *= 10) {
  const key = `js/lock/${ttlMs}`;
  const lock = await client.lock(key, { ttlMs });
  const version = async () => (await client.read([key])).get(key)?.version;
  const acquired = await version();
  await until(async () => lock.lost || (await version()) !== acquired);
  if (lock.lost && ttlMs < 100_000) continue;
  assert(!lock.lost && (await client.compareAndSet(key, lock.holder, "thief")));
  await until(() => lock.signal.aborted);
  await assert.rejects(lock.release(), { code: "lock_lost" });
  assert.deepEqual(await client.get(key), [{ text: "thief" }]);
  break;
}

// A holder that was paused for the time to live has lost its lease, without a word from the cluster.
const realNow = performance.now.bind(performance);
let wasLost = false;
const paused = client.withLock("js/lock", long, (lock) => {
  performance.now = () => realNow() + long.ttlMs;
  wasLost = lock.lost;
  performance.now = realNow;
});
await assert.rejects(paused, { code: "lock_lost" });
assert(wasLost);

// After an acquisition with an unknown outcome, the client does not wait for its own lease.
globalThis.fetch = async (url, request) => {
  const response = await realFetch(url, request);
  if (!response.ok || !String(url).endsWith("/update")) return response;
  globalThis.fetch = realFetch;
  return Response.json({ code: "dependency_unavailable", may_take_effect: true }, { status: 503 });
};
await client.withLock("js/lock", long, () => {});

// An import restores an export, with every kind of value and a collection that exceeds one answer.
const small = [
  { key: "js/x/bytes", values: [{ bytes: "AP8=" }], ttl_ms: "3600000" },
  { key: "js/x/counter", values: [{ counter: String(-(2n ** 65n)) }] },
  { key: "js/x/list", values: [{ list: Array.from({ length: 120 }, (_, n) => String(n)) }] },
  { key: "js/x/map", values: [{ map: { a: "1" } }] },
  { key: "js/x/set", values: [{ set: Array.from({ length: 1001 }, (_, n) => String(1000 + n)) }] },
  { key: "js/x/text", values: [{ text: "é\n" }] },
].map((line) => `${JSON.stringify(line)}\n`);
await client.update({ insert: { key: "js/x/set", element: "replaced" } });
const steps: number[] = [];
const progress = (step: number) => void steps.push(step);
assert.equal(await client.importLines(small, { progress }), 6);
assert.deepEqual(await all(client.exportLines("js/x/", { progress })), small);
assert.deepEqual(steps.slice(-7), [6, 1, 2, 3, 4, 5, 6]);
const large = [..."01234"].map((digit) => digit.repeat(900_000));
await client.importLines([JSON.stringify({ key: "js/y", values: [{ list: large }] })]);
const parts = await all(client.exportLines("js/y"));
assert.deepEqual(parts.map((line) => JSON.parse(line).continued), [undefined, true, true, true, true]);
assert.equal(await client.importLines(parts), 1);
assert((await all(client.elements("js/y"))).flatMap((page) => page.list!.map(([, text]) => text)).join() === large.join());
await assert.rejects(client.importLines([...parts, '{"continued": true}'], { startLine: 5 }), { line: 6, resumeLine: 1 });

// The JSON of this value exceeds the limit of other requests.
const escapes = { key: "js/y", values: [{ text: "\x01".repeat(400_000) }] };
await client.importLines([JSON.stringify(escapes, null, 1)]);
assert((await all(client.exportLines("js/y"))).join() === `${JSON.stringify(escapes)}\n`);
await client.delete("js/y");

// An import that may have taken effect is not repeated.
globalThis.fetch = async (url, request) => {
  if (!String(url).endsWith("/import")) return realFetch(url, request);
  globalThis.fetch = realFetch;
  return new Response("<html>", { status: 502 });
};
await assert.rejects(client.importLines(small), { code: "no_answer", mayTakeEffect: true, resumeLine: 1 });

// A bad line has its number, and the import continues from there.
const lines = [1, 2, 3, 4, 5, 6].map((n) => JSON.stringify({ key: `js/z/${n}`, values: [{ text: n === 3 ? 7 : "ok" }] }));
lines[4] = "{";
for (const [startLine, line, stored] of [[1, 3, "12"], [4, 5, "124"]] as const) {
  await assert.rejects(client.importLines(lines, { startLine }), { name: "ImportError", line, resumeLine: line });
  assert.equal((await all(client.scan("js/z/"))).map(({ key }) => key.at(-1)).join(""), stored);
}
assert.equal(await client.importLines(lines, { startLine: 6 }), 1);
assert.match(new ImportError(new ChinwagError(0, "no_answer", "", true), 1, 1).message, /when all replicas answer/);

// A watcher leaves an isolated server, although its connection stays open.
globalThis.fetch = async () => {
  globalThis.fetch = realFetch;
  return new Response(new ReadableStream({ start: (body) => body.enqueue(Buffer.from("event: isolated\ndata: {}\n\n")) }));
};
const reports: boolean[] = [];
for await (const _ of new Client([first, second]).watch({ key: "k" }, { onIsolated: (is) => reports.push(is) })) break;
assert.deepEqual(reports.slice(0, 2), [true, false]);

// The response to an update is lost, and a query advances the session before the repetition.
globalThis.fetch = async (...request) => {
  globalThis.fetch = realFetch;
  await fetch(...request);
  await client.get("js/once");
  return new Response("<html>", { status: 502 });
};
await client.update({ add: { key: "js/once", amount: 1 } });
assert.deepEqual(await client.get("js/once"), [{ counter: "1" }]);

// A watch does not continue after a panic of the service.
globalThis.fetch = async () => new Response('event: failed\ndata: {"status":500,"code":"service_failed"}\n\n');
await assert.rejects(client.watch({ key: "js/once" }).next(), { code: "service_failed" });

// The error page of a proxy keeps its status.
globalThis.fetch = async () => new Response("<html>", { status: 502 });
await assert.rejects(new Client(first, { timeout: 1 }).get("js/once"), { status: 502, code: "no_answer" });

// A lost session is reported once.
globalThis.fetch = async () => Response.json({ code: "session_lost", may_take_effect: false }, { status: 410 });
await assert.rejects(client.get("js/once"), { code: "session_lost" });
assert.equal(client.session, "");
console.log("the TypeScript client: passed");
