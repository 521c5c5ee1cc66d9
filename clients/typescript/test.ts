// Tests the TypeScript client with a running cluster of the store, whose URLs are the arguments.
import assert from "node:assert/strict";
import { ChinwagError, Client, type Value } from "chinwag";

const [first, second, third] = process.argv.slice(2) as [string, string, string];

const writer = new Client(first);
const id: string = await writer.put("js/door", "open");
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
for await (const { answer } of client.watch({ key: "js/door" }, change.position)) {
  assert.deepEqual(answer, { values: [{ text: "ajar" }] });
  break;
}

await client.delete("js/door");
assert.deepEqual(await client.get("js/door"), []);
await assert.rejects(client.update({ fly: 1 }), (error: ChinwagError) => error.code === "invalid_request");
await assert.rejects(client.put("js/large", "x".repeat(30_000_000)), { code: "request_too_large", mayTakeEffect: false });

// The response to an update is lost, and a query advances the session before the repetition.
const realFetch = fetch;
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

// A lost session is reported once.
globalThis.fetch = async () => Response.json({ code: "session_lost", may_take_effect: false }, { status: 410 });
await assert.rejects(client.get("js/once"), { code: "session_lost" });
assert.equal(client.session, "");
console.log("the TypeScript client: passed");
