// Tests the parts of the JavaScript client that other clients lack. The argument is the URL of a store.
import assert from "node:assert/strict";
import { subscribe } from "node:diagnostics_channel";
import { type Change, Client, DeclinedError, type Item, type Value } from "chinwag";

/** A request as undici reports it. `headers` has each name before its value. */
type SentRequest = { method: string; path: string; headers: string[] };

// A wait that never ends fails the test.
setTimeout(() => assert.fail("the test hangs"), 300_000).unref();
const first = process.argv[2];
const client = new Client(first);

// No argument gets a silent meaning.
const loose = client as unknown as Record<string, (...args: unknown[]) => unknown>;
const bytes = Uint8Array.of(1);
for (const [method, ...rest] of [
  ["put", "k", { a: 1 }],
  ["put", bytes, "v"],
  ["put", "k", "\ud800"],
  ["put", "k", "v", 30],
  ["put", "k", "v", { ttl: 10 }],
  ["put", "k", "v", { ttlMs: NaN }],
  ["put", "k", "v", { ttlMs: null }],
  ["put", "k", "v", { ifVersion: undefined }],
  ["put", "k", "v", { context: "0", ifAbsent: true }],
  ["delete", undefined],
  ["delete", "a", "b"],
  ["deletePrefix", ""],
  ["deleteAll", "a/"],
  ["read", "keys"],
  ["compareAndSet", "k", "old"],
  ["add", "k", 2 ** 53],
  ["insert", "k", "a", "b"],
  ["batch", "changes"],
  ["batch", [{ put: { key: "k", value: bytes } }]],
  ["batch", [], { conditions: undefined }],
  ["update", { compare_and_set: { key: "k", value: undefined } }],
  ["update", { put: new Map() }],
  ["watch", { prefix: undefined }],
  ["watch", { keys: "ab" }],
  ["lock", "k", { wait: 1 }],
] as [string, ...unknown[]][]) {
  await assert.rejects(async () => loose[method](...rest), { name: "TypeError", message: /must be/ }, method);
}
const cycle: unknown[] = [];
cycle.push(cycle);
await assert.rejects(client.update({ batch: cycle } as never), /the request must be nested .* no cycle/);
assert.throws(() => new Client("localhost:8080"), /like http:/);
// @ts-expect-error
await assert.rejects(client.batch([], { conditions: [7] }), { code: "invalid_request" });
// @ts-expect-error
await assert.rejects(client.batch([{ incr: 1 }]), { code: "invalid_request" });
await assert.rejects(client.update({ put: { key: 7n, value: "v" } }), { code: "invalid_request" });

// Bytes and large integers come back unchanged.
await client.put("js/bytes", Buffer.from([0, 128, 255]));
await client.add("js/sum", 2n ** 60n + 1n);
assert.deepEqual(
  [...(await client.read(["js/bytes", "js/none", "js/sum"])).values()].map(({ values }) => values),
  [[{ bytes: Uint8Array.of(0, 128, 255) }], [{ counter: String(2n ** 60n + 1n) }]],
);
await assert.rejects(client.getCounter("js/sum"), RangeError);

// Encoding does not change the caller's objects.
const addition = { key: "js/unchanged", amount: 1n };
await client.update({ add: addition });
assert.equal(addition.amount, 1n);

// A view writes only its own bytes. They are encoded in chunks, and none is lost at their borders.
for (const length of [0, 8191, 8192, 8193, 1 << 20]) {
  const bytes = Uint8Array.from({ length: length + 2 }, (_, index) => index % 251).subarray(1, -1);
  await client.put("js/view", bytes);
  const value = await client.get("js/view");
  assert.deepEqual([value, value?.bytes?.buffer.byteLength], [{ bytes }, length]);
}

// Texts and names come back unchanged, whether or not JSON must escape them.
for (const text of ["", " !#[]~é\u2028\ud7ff", '"', "\\", "\0", "\x1f", "😀", "\uffff"]) {
  await client.put("js/escaped", text);
  assert.deepEqual(await client.get("js/escaped"), { text });
  await assert.rejects(client.update({ [text]: 1 }), { code: "invalid_request", message: /unknown variant/ });
}
await assert.rejects(client.update({ "\udfff": 1 }), /name of a property/);
await assert.rejects(client.query({ read: ["a", "\udfff"] }), /the property 1/);

// A large value travels without JSON once a checked update has succeeded.
const rawWrites: SentRequest[] = [];
subscribe("undici:request:create", (message) => {
  const { request } = message as { request: SentRequest };
  if (request.method === "PUT") rawWrites.push(request);
});
const largeText = '\ufeff"é😀\0'.repeat(5_000);
const oddKey = "js/é ?#%2F+\\\0";
let rawId = "";
while (!rawWrites.length) rawId = (await client.put("js/raw", largeText)).id;

// The server takes its JSON for a retry of the same update.
const [{ headers }] = rawWrites;
const identity = ["Idempotency-Key", "Chinwag-Session", "Chinwag-Token-Age"];
const retry = await fetch(`${first}/v1/update`, {
  method: "POST",
  headers: Object.fromEntries(identity.map((name) => [name, headers[headers.indexOf(name) + 1]])),
  body: JSON.stringify({ put: { key: "js/raw", value: largeText } }),
});
assert.deepEqual(await retry.json(), { id: rawId });

// Keys and values arrive unchanged in either form, even if the caller reuses its buffer.
for (const key of ["js/raw", oddKey, "js/../raw", "js//raw", `js/${"€".repeat(5_000)}`, ""]) {
  const bytes = Buffer.alloc(20_000, 255);
  const written = client.put(key, bytes);
  bytes.fill(0);
  await written;
  assert.deepEqual((await client.lookup(key)).values, [{ bytes: new Uint8Array(20_000).fill(255) }]);

  await client.put(key, largeText);
  assert.deepEqual((await client.lookup(key)).values, [{ text: largeText }]);
  await client.delete(key);
}
const rawKeys = rawWrites.map(({ path }) => decodeURIComponent(path.replace("/v1/kv/", "")));
assert.deepEqual(new Set(rawKeys), new Set(["js/raw", oddKey]));

// A key that was large is read without JSON. Whatever it has become, `get` has its usual answer.
const rawReads: string[] = [];
subscribe("undici:request:create", (message) => {
  const { method, path } = (message as { request: SentRequest }).request;
  if (method === "GET" && path.startsWith("/v1/kv/")) rawReads.push(path);
});
const largeBytes = Uint8Array.from({ length: 200_000 }, (_, index) => index % 251);
for (const [change, expected] of [
  [{ put: { key: "js/raw", value: `${largeText}!` } }, { text: `${largeText}!` }],
  [{ write: { key: "js/raw", value: { bytes: largeBytes } } }, { bytes: largeBytes }],
  [{ put: { key: "js/raw", value: "short" } }, { text: "short" }],
  [{ add: { key: "js/raw", amount: 1 } }, { counter: "1" }],
  [{ delete: "js/raw" }, undefined],
] as [Change, Value | undefined][]) {
  await client.put("js/raw", largeText);
  await client.get("js/raw");
  await client.batch([{ delete: "js/raw" }, change]);
  rawReads.length = 0;

  const [value, again] = [await client.get("js/raw"), await client.get("js/raw")];

  const isLarge = expected?.bytes !== undefined || (expected?.text?.length ?? 0) > 1_000;
  assert.deepEqual([value, again, rawReads.length], [expected, expected, isLarge ? 2 : 1]);
}

// A request that is too large and a read of another type have their codes.
const large = "x".repeat(30_000_000);
await assert.rejects(client.put("js/large", large), { code: "request_too_large", mayTakeEffect: false });
await assert.rejects(client.getSet("js/sum"), { code: "wrong_type", mayTakeEffect: false });
await assert.rejects(client.length("js/sum"), { code: "invalid_operation" });

// If no attempt is in doubt, a refusal holds for the whole call.
await assert.rejects(client.insert("js/sum", "element"), { message: /^invalid operation, without effect/ });

// `modify` keeps the time to live, unless it gets another one.
await client.put("js/expiring", "a", { ttlMs: 600_000 });
await client.modify("js/expiring", () => "b");
assert.equal((await client.lookup("js/expiring")).ttlMs, 600_000);
await client.modify("js/expiring", () => "c", { ttlMs: 900_000 });
assert.equal((await client.lookup("js/expiring")).ttlMs, 900_000);

// Writes that nobody awaits take effect in the order of their calls.
const numbers = [..."0123456789"];
await Promise.all([
  ...numbers.flatMap((n) => [client.put("js/last", n), client.push("js/list", n)]),
  ...numbers.map(() => client.modify("js/text", ([value]) => `${value?.text ?? ""}x`)),
  ...[client.insert("js/set", "a"), client.insert("js/set", "b"), client.remove("js/set", "a")],
  ...[client.put("js/u/old", "1"), client.deletePrefix("js/u/"), client.put("js/u/new", "2")],
]);
const texts = await client.read(["js/last", "js/text", "js/u/new", "js/u/old"]);
assert.deepEqual(
  [...texts.values()].map(({ values }) => values[0].text),
  ["9", "x".repeat(10), "2"],
);
assert.deepEqual(
  (await client.getList("js/list")).map(([, text]) => text),
  numbers,
);
assert.deepEqual(await client.getSet("js/set"), new Set("b"));

// Concurrent plain writes share updates of a limited size. A refused one fails no other.
const keys = Array.from({ length: 1_100 }, (_, number) => `js/many/${number}`);
const idsOf = (receipts: { id: string }[]) => new Set(receipts.map(({ id }) => id));
for (const options of [{}, { ttlMs: 600_000 }]) {
  const ids = idsOf(await Promise.all(keys.map((key) => client.put(key, key, options))));
  assert(ids.size > 1 && ids.size < 20, `${ids.size} updates`);
  const items = await Array.fromAsync(client.scan("js/many/"));
  const isRight = ({ key, values, ttlMs }: Item) =>
    values.length === 1 && values[0].text === key && ttlMs === (options.ttlMs ?? null);
  assert.equal(items.filter(isRight).length, keys.length);
}
assert(idsOf(await Promise.all(keys.map((key) => client.delete(key)))).size < 20);
await Promise.all([
  client.put("js/many/valid", "", { ttlMs: 600_000 }),
  assert.rejects(client.put("js/many/invalid", "", { ttlMs: 2 ** 52 }), {
    message: /^(?!.*batch).*time to live/,
  }),
]);
assert.deepEqual(await Array.fromAsync(client.keys("js/many/")), ["js/many/valid"]);

// Concurrent queries of several sessions share a request. A forged or invalid one fails no other.
let ordinaryQueries = 0;
subscribe("undici:request:create", (message) => {
  if ((message as { request: SentRequest }).request.path === "/v1/query") ordinaryQueries++;
});
const forged = client.session.replace(/^(cw..)(.)/, (_, start, digit) => start + (digit === "0" ? "1" : "0"));
let context = "";
// On a busy machine, a first try can give up.
for (let round = 0; ordinaryQueries !== 2; round++) {
  await Promise.all(numbers.map((n) => client.put(`js/shared/${n}`, `${round}.${n}`)));
  ordinaryQueries = 0;
  const [values, entry] = await Promise.all([
    Promise.all(numbers.map((n) => client.withSession(client.session).get(`js/shared/${n}`))),
    client.lookup("js/shared/0"),
    assert.rejects(client.withSession(forged).get("js/shared/0"), { code: "session_lost" }),
    assert.rejects(client.query({ unknown: 1 }), { code: "invalid_request" }),
  ]);
  assert.deepEqual(
    values,
    numbers.map((n) => ({ text: `${round}.${n}` })),
  );
  context = entry.context;
}
await client.delete("js/shared/0", { context });
assert.equal(await client.get("js/shared/0"), undefined);

// An error of the work frees the lock, and aborts its signal. A false condition is not the loss of the lock.
const long = { ttlMs: 3_600_000 };
let signal: AbortSignal | undefined;
const failing = client.withLock("js/lock", long, (lock) => {
  signal = lock.signal;
  return lock.put("js/bytes", "", { ifAbsent: true });
});
await assert.rejects(failing, DeclinedError);
assert(signal?.aborted);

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

// Writes succeed after a test has turned the clock back or forth, and afterwards.
for (const fakeNow of [() => 0, () => realNow() + long.ttlMs, realNow]) {
  performance.now = fakeNow;
  await client.put("js/faked", "written");
}

// Only the first eight waiters watch their queue, and the others still get their turn.
let watches = 0;
subscribe("undici:request:create", (message) => {
  if ((message as { request: { path: string } }).request.path.startsWith("/v1/watch")) watches++;
});
const holder = await client.lock("js/queue", long);
const waiters = Array.from({ length: 20 }, () => client.withLock("js/queue", long, () => {}));
const hasWaiters = async () => (await client.lookup("js/queue")).values.length > waiters.length;
// If the holder loses its lease, the queue never fills.
while (!(await hasWaiters()) || watches < 8) holder.check();
await client.get("js/queue", { fresh: true });
assert.equal(watches, 8);
await holder.release();
await Promise.all(waiters);

// A consumer that changes the values of an event does not change the watch's copy.
await client.setField("js/map", "field", "text");
const copy = client.watch({ keys: ["js/bytes", "js/list", "js/map", "js/set", "js/sum"] });
for await (const event of copy) {
  if (event.kind !== "changed") break;
  const [value] = event.values;
  const original = structuredClone(event.values);

  value.bytes?.fill(7);
  value.list?.[0].reverse();
  value.set?.pop();
  delete value.map?.field;
  delete value.counter;

  assert.deepEqual(copy.items.get(event.key)?.values, original);
}

// `close` ends the wait for an event.
const watch = client.watch({ key: "js/none" });
assert.deepEqual((await watch.next()).value, { kind: "complete" });
const end = watch.next();
watch.close();
assert((await end).done);

console.log("the JavaScript client: passed");
