// Tests the TypeScript client with a running cluster of the store, whose URLs are the arguments.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { ChinwagError, Client, DeclinedError, type Value, type WatchEvent } from "chinwag";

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
const visit = () => client.add("js/visits", 2n ** 60n);
await Promise.all([visit(), visit(), visit()]);
assert.deepEqual(await client.get("js/visits"), [{ counter: (3n * 2n ** 60n).toString() }]);

const keys = Array.from({ length: 100 }, (_, n) => `js/many/${String(n).padStart(3, "0")}`);
await Promise.all(keys.map((key) => client.put(key, "x".repeat(500), { ttlMs: 3_600_000 })));
const found: string[] = [];
for await (const [key] of client.entries("js/many/")) found.push(key);
assert.deepEqual(found, keys);

for (const field of "01234") await client.update({ set_field: { key: "js/fields", field, value: "v".repeat(20_000) } });
const pages: string[] = [];
for await (const page of client.elements("js/fields")) pages.push(Object.keys(page.map ?? {}).join(""));
assert.deepEqual(pages, ["01", "23", "4"]);

// A watcher gets each change, and continues at another server.
const changes = reader.subscribe({ get: "js/door" });
assert.deepEqual(((await changes.next()).value as any).answer, { values });
await writer.put("js/door", "shut");
const change: any = (await changes.next()).value;
assert.deepEqual(change.updates[0].op, { put: { key: "js/door", value: "shut" } });
await changes.return(undefined);
await writer.put("js/door", "ajar");
for await (const event of client.subscribe({ get: "js/door" }, { since: change.position })) {
  assert.deepEqual("answer" in event && event.answer, { values: [{ text: "ajar" }] });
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
assert((await client.put("js/v/text", "A", { ifAbsent: true })).position! > 0);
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

// No argument gets a silent meaning.
const loose: any = client;
const bytes = Uint8Array.of(1);
for (const [method, ...rest] of [
  ["put", "k", { a: 1 }], ["put", bytes, "v"], ["put", "k", "\ud800"], ["put", "k", "v", 30],
  ["put", "k", "v", { ttl: 10 }], ["put", "k", "v", { ttlMs: NaN }], ["put", "k", "v", { ttlMs: null }],
  ["put", "k", "v", { ifVersion: undefined }], ["put", "k", "v", { context: "0", ifAbsent: true }],
  ["delete", undefined], ["delete", "a", "b"], ["deletePrefix", ""], ["deleteAll", "a/"], ["read", "keys"],
  ["compareAndSet", "k", "old"], ["add", "k", 2 ** 53], ["insert", "k", "a", "b"], ["batch", "changes"],
  ["batch", [{ put: { key: "k", value: bytes } }]], ["batch", [], { conditions: undefined }],
  ["update", { compare_and_set: { key: "k", value: undefined } }], ["update", { put: new Map() }],
  ["watch", { prefix: undefined }], ["watch", { keys: "ab" }], ["importLines", "text"], ["lock", "k", { wait: 1 }],
] as [string, ...unknown[]][]) {
  await assert.rejects(async () => loose[method](...rest), { name: "TypeError", message: /must be/ }, method);
}
assert.throws(() => new Client("localhost:8080"), /like http:/);
// @ts-expect-error
await assert.rejects(client.batch([], { conditions: [7] }), { code: "invalid_request" });
// @ts-expect-error
await assert.rejects(client.batch([{ incr: 1 }]), { code: "invalid_request" });
await assert.rejects(client.update({ put: { key: 7n, value: "v" } }), { code: "invalid_request" });

// Counters, sets, maps and lists. Writes that nobody awaits take effect in the order of their calls.
const numbers = [..."0123456789"];
await Promise.all([
  ...numbers.flatMap((n) => [client.put("js/t/last", n), client.push("js/t/list", n), client.add("js/t/sum", 1)]),
  ...[client.insert("js/t/set", "a"), client.insert("js/t/set", "b"), client.remove("js/t/set", "a")],
  ...[client.setField("js/t/map", "a", "1"), client.setField("js/t/map", "b", "2"), client.deleteField("js/t/map", "a")],
  ...[client.put("js/u/old", "1"), client.deletePrefix("js/u/"), client.put("js/u/new", "2")],
]);
await client.pull("js/t/list", (await client.getList("js/t/list"))[0][0]);
assert.deepEqual(await client.get("js/t/last"), [{ text: "9" }]);
assert.deepEqual((await client.getList("js/t/list")).map(([, text]) => text), numbers.slice(1));
assert.deepEqual([await client.getCounter("js/t/sum"), await client.getSet("js/t/set")], [10, new Set("b")]);
assert.deepEqual(await client.getMap("js/t/map"), new Map([["b", "2"]]));
assert.deepEqual(await all(client.entries("js/u/")), [["js/u/new", [{ text: "2" }]]]);
await assert.rejects(client.getCounter("js/t/last"), { code: "wrong_type" });
await Promise.all(numbers.map(() => client.modify("js/t/text", ([value]) => `${value?.text ?? ""}x`)));
assert.deepEqual(await client.get("js/t/text"), [{ text: "x".repeat(10) }]);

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

// A plain write replaces a value that its session has not seen. With a context, it keeps that value.
const [ann, bob] = [new Client(first), new Client(first)];
const { context } = await bob.lookup("js/shared");
await ann.put("js/shared", "a");
await bob.put("js/shared", "b", { context });
const merge = (values: Value[]) => values.map(({ text }) => text).sort().join();
assert.deepEqual(await bob.resolve("js/shared", merge), { text: "a,b" });
assert.deepEqual(await bob.get("js/shared"), [{ text: "a,b" }]);
await ann.delete("js/shared");
assert.deepEqual(await ann.get("js/shared"), []);

// Holders exclude each other, see the writes of their predecessors, and get rising fencing numbers.
const long = { ttlMs: 3_600_000 };
const fences: number[] = [];
const countUnderLock = (own: Client) =>
  own.withLock("js/lock", long, async (lock) => {
    fences.push(lock.fence);
    await lock.put("js/guarded", `${(await own.get("js/guarded"))[0]?.text ?? ""}x`);
  });
await Promise.all([first, second, third].map((url) => countUnderLock(new Client(url))));
assert.deepEqual(await client.get("js/guarded", { fresh: true }), [{ text: "xxx" }]);
assert(fences[0] < fences[1] && fences[1] < fences[2], String(fences));
await assert.rejects(client.withLock("js/lock", long, () => writer.lock("js/lock", { waitMs: 0 })), { code: "lock_held" });

// The lock is free after an error of its holder, and the lock of a crashed holder expires.
await client.put("js/lock", "crashed", { ttlMs: 200, ifAbsent: true });
await writer.withLock("js/lock", long, () => {});

// A released lock does not act as a held one, and a false condition is not the loss of the lock.
const released = await client.lock("js/lock", long);
await assert.rejects(released.put("js/guarded", "", { ifAbsent: true }), DeclinedError);
await released.release();
assert(released.lost && released.signal.aborted);
await assert.rejects(released.put("js/guarded", ""), { name: "LockLostError" });

// A guarded write has no effect after the lease was ended by force.
const robbed = await client.lock("js/lock", long);
await client.delete("js/lock", { ifVersion: (await client.lookup("js/lock")).version! });
await assert.rejects(robbed.delete("js/guarded"), { name: "LockLostError" });
await assert.rejects(robbed.release(), { name: "LockLostError" });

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
await client.insert("js/x/set", "replaced");
assert.equal(await client.importLines(small), 6);
assert.deepEqual(await all(client.exportLines("js/x/")), small);
const large = [..."01234"].map((digit) => digit.repeat(900_000));
await client.importLines([JSON.stringify({ key: "js/y", values: [{ list: large }] })]);
const parts = await all(client.exportLines("js/y"));
assert.deepEqual(parts.map((line) => JSON.parse(line).continued), [undefined, true, true, true, true]);
assert.equal(await client.importLines(parts), 1);
assert((await client.getList("js/y")).map(([, text]) => text).join() === large.join());

// The JSON of this value exceeds the limit of other requests.
const escapes = { key: "js/y", values: [{ text: "\x01".repeat(400_000) }] };
await client.importLines([JSON.stringify(escapes)]);
assert((await all(client.exportLines("js/y"))).join() === `${JSON.stringify(escapes)}\n`);
await client.delete("js/y");

// An import that may have taken effect is not repeated.
globalThis.fetch = async (url, request) => {
  if (!String(url).includes("/import")) return realFetch(url, request);
  globalThis.fetch = realFetch;
  return new Response("<html>", { status: 502 });
};
await assert.rejects(client.importLines(small), { code: "no_answer", mayTakeEffect: true, line: 1 });

// A bad line has its number, and the import continues from there.
const lines = [1, 2, 3, 4, 5, 6].map((n) => JSON.stringify({ key: `js/z/${n}`, values: [{ text: n === 3 ? 7 : "ok" }] }));
lines[4] = "{";
for (const [startLine, line, stored] of [[1, 3, "12"], [4, 5, "124"]] as const) {
  await assert.rejects(client.importLines(lines, { startLine }), { name: "ImportFailedError", line });
  assert.equal((await all(client.scan("js/z/"))).map(({ key }) => key.at(-1)).join(""), stored);
}
assert.equal(await client.importLines(lines, { startLine: 6 }), 1);

// A watch keeps a copy of more keys than a page has. A renewal is no event, and `close` ends a wait.
const watch = client.watch({ prefix: "js/many/" });
const next = async () => (await watch.next()).value as WatchEvent;
for (const _ of keys) assert.equal((await next()).kind, "changed");
assert.deepEqual([await next(), [...watch.items.keys()]], [{ kind: "complete" }, keys]);
await client.put(keys[0], "x".repeat(500), long);
await client.delete(keys[1]);
assert.deepEqual(await next(), { kind: "absent", key: keys[1] });
const end = watch.next();
watch.close();
assert((await end).done);

// A reload that breaks off and begins again reports only the differences.
const page = (position: string | null, cleared: string[], ...names: string[]) => {
  const items = names.map((key) => ({ key, version: "1", values: [], ttl_ms: null }));
  return `data: ${JSON.stringify({ cleared, absent: [], items, position })}\n\n`;
};
const responses = [page("t-1", [""], "a", "b", "c") + page(null, [""], "x"), page(null, [""], "a") + page("t-2", [], "c")];
globalThis.fetch = async () => new Response(responses.shift());
const story: string[] = [];
for await (const event of new Client(first).watch({ prefix: "" })) {
  if (story.push("key" in event ? `${event.kind} ${event.key}` : event.kind) === 8) break;
}
assert.deepEqual(story.slice(3), ["complete", "disconnected", "connected", "absent b", "complete"]);

// A watcher leaves an isolated server, although its connection stays open.
globalThis.fetch = async () => {
  globalThis.fetch = realFetch;
  return new Response(new ReadableStream({ start: (body) => body.enqueue(Buffer.from("event: isolated\ndata: {}\n\n")) }));
};
const moving = new Client([first, second]).watch({ key: "k" });
for (const kind of ["disconnected", "connected", "complete"]) assert.equal((await moving.next()).value?.kind, kind);
moving.close();

// The response to an update is lost, and a query advances the session before the repetition.
globalThis.fetch = async (...request) => {
  if (!String(request[0]).endsWith("/update")) return realFetch(...request);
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
await assert.rejects(new Client(first, { timeoutMs: 50 }).get("js/once"), { status: 502, code: "no_answer" });

// A lost session is reported once.
globalThis.fetch = async () => Response.json({ code: "session_lost", may_take_effect: false }, { status: 410 });
await assert.rejects(client.get("js/once"), { code: "session_lost" });
assert.equal(client.session, "");
console.log("the TypeScript client: passed");
