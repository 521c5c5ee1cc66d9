// Runs the book's recipes, which test.sh has copied into a module, through a cut and a heal. The arguments
// are those of test_recipes.py, which does the same for Python.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Client } from "chinwag";
import { Channel, Copy } from "./recipes.js";

const [program, directory, tokyoUrl, parisUrl] = process.argv.slice(2);
const clients = { tokyo: new Client(tokyoUrl), paris: new Client(parisUrl) };

/** Cuts Tokyo off between two states that both clients have. */
async function cut(work) {
  await meet();
  execFileSync(program, ["cluster", "--dir", directory, "cut", "rm0"]);
  await work().finally(() => execFileSync(program, ["cluster", "--dir", directory, "heal"]));
  await meet();
}

/** Waits until the member of each client has all that the other client has seen. */
async function meet() {
  await clients.tokyo.withSession(clients.paris.session).get("none");
  await clients.paris.withSession(clients.tokyo.session).get("none");
}

async function until(condition) {
  const end = performance.now() + 120_000;
  while (!condition()) {
    assert.ok(performance.now() < end, "the condition never held");
    await setTimeout(20);
  }
}

const channels = (name, keep) => [clients.tokyo, clients.paris].map((one) => new Channel(one, name, keep));
const texts = async (channel, limit) => (await channel.read("reader", limit)).map(([, text]) => text);

test("a chat keeps the newest messages of a quiet site", () => checkQuietSite(...channels("js-quiet", 10)));

test("one post from a fast clock spoils no later order", async ({ mock }) => {
  const [tokyo, paris] = channels("js-future", 10);
  const future = Date.now() + 3_600_000;
  const clock = mock.method(Date, "now", () => future);
  await paris.post("from the future");
  clock.mock.restore();

  await checkQuietSite(tokyo, paris);
});

async function checkQuietSite(tokyo, paris) {
  await cut(async () => {
    for (let number = 0; number < 15; number++) await paris.post(`paris ${number}`);
    await paris.read("ann");
    const postedAt = Date.now();
    await until(() => Date.now() > postedAt + 20);
    for (let number = 0; number < 3; number++) await tokyo.post(`tokyo ${number}`);
  });

  const unread = await paris.unread("ann");
  await paris.post("healed");

  const older = [9, 10, 11, 12, 13, 14].map((number) => `paris ${number}`);
  assert.deepEqual([unread, await texts(paris)], [3, [...older, "tokyo 0", "tokyo 1", "tokyo 2", "healed"]]);
}

test("a user who has read on both sides misses only the quiet one", async () => {
  const [tokyo, paris] = channels("js-both");

  await cut(async () => {
    for (const channel of [tokyo, paris, paris, paris]) {
      await channel.post("hello");
      await channel.read("ann");
    }
  });

  assert.deepEqual([await tokyo.unread("ann"), await paris.unread("ann")], [1, 1]);
});

test("an edit does not undo a deletion", async () => {
  const [tokyo, paris] = channels("js-edits");
  const [spam, typo] = [await paris.post("spam"), await paris.post("helo")];

  await cut(async () => {
    await paris.delete(spam);
    await tokyo.edit(spam, "more spam");
    await tokyo.edit(typo, "hello");
  });

  assert.deepEqual([await texts(tokyo), await texts(paris)], [["hello"], ["hello"]]);
});

test("only a message can be edited", async () => {
  const [, paris] = channels("js-names");
  const name = await paris.post("helo");
  await paris.edit(name, "hello");

  for (const wrong of ["nonsense", "999999999999999-0", `${name}/edit`]) {
    await assert.rejects(paris.edit(wrong, "spam"), RangeError);
  }
  await paris.post("next");

  assert.deepEqual(await texts(paris), ["hello", "next"]);
});

test("a reply from a slow clock follows its question", async ({ mock }) => {
  const [, paris] = channels("js-clock");
  await paris.post("question");

  mock.method(Date, "now", () => 1);
  await paris.post("reply");

  assert.deepEqual(await texts(paris), ["question", "reply"]);
});

test("a chat shows the end of a long log", async () => {
  const [, paris] = channels("js-long");
  for (const text of "abc") await paris.post(text);

  assert.deepEqual(await texts(paris, 2), ["b", "c"]);
});

test("a message that arrives during a read stays unread", async ({ mock }) => {
  const [, paris] = channels("js-late");
  const elements = clients.paris.elements.bind(clients.paris);
  mock.method(clients.paris, "elements").mock.mockImplementationOnce(async function* (key, options) {
    yield* elements(key, options);
    await paris.post("late");
  });

  assert.deepEqual([await paris.read("ann"), await paris.unread("ann")], [[], 1]);
});

test("a copy follows its side, and then has both values", async () => {
  const key = "js-flags/checkout";
  await clients.paris.put(key, "old");
  const copy = new Copy(new Client(tokyoUrl, { session: clients.paris.session }), "js-flags/");
  const state = () =>
    `${copy.isCurrent} ${copy.items
      .get(key)
      .values.map(({ text }) => text)
      .sort()}`;
  await copy.loaded;

  assert.equal(state(), "true old");
  assert.deepEqual([copy.isOff(key), copy.isOff("js-flags/absent")], [false, false]);
  await cut(async () => {
    await clients.tokyo.put(key, "off");
    await clients.paris.put(key, "on");
    await until(() => state() === "false off");
  });
  await until(() => state() === "true off,on");
  assert.ok(copy.isOff(key));
});

test("a copy outlives a lost session", { timeout: 120_000 }, async ({ mock }) => {
  const client = new Client(parisUrl);
  await client.put("js-lost/flag", "on");
  const log = mock.method(console, "error", () => {});
  mock.method(client, "watch").mock.mockImplementationOnce(() => assert.fail("the session is lost"));

  const copy = new Copy(client, "js-lost/");
  await copy.loaded;

  assert.deepEqual([[...copy.items.keys()], log.mock.callCount()], [["js-lost/flag"], 1]);
});

test("a copy keeps its items but is not current during a load", async ({ mock }) => {
  const states = [];

  /** Notes the state of the copy before each event, and before the watch loses its session. */
  const watchOf = (...events) => ({
    async *[Symbol.asyncIterator]() {
      await setTimeout(); // Lets the constructor of the copy return.
      for (const [kind, ...keys] of events) {
        states.push([copy.isCurrent, ...copy.items.keys()].join(" "));
        this.items = new Map(keys.map((key) => [key, null]));
        yield { kind };
      }
      states.push([copy.isCurrent, ...copy.items.keys()].join(" "));
      throw new Error("the session is lost");
    },
  });
  const watches = [
    watchOf(["complete", "old"], ["reloading", "old"], ["complete", "old"]),
    watchOf(["connected"], ["complete", "new"]),
    { [Symbol.asyncIterator]: () => ({ next: () => new Promise(() => {}) }) },
  ];
  const log = mock.method(console, "error", () => {});

  const copy = new Copy({ watch: () => watches.shift() }, "");
  await until(() => log.mock.callCount() === 2);

  const first = ["false", "true old", "false old", "true old"];
  assert.deepEqual(states, [...first, "false old", "false old", "true new"]);
});

test("trim keeps the last elements of each kind", async () => {
  const client = clients.paris;
  for (const first of [1000, 1600]) {
    const elements = Array.from({ length: 600 }, (_, number) => String(first + number));
    await client.batch(elements.map((element) => ({ insert: { key: "js-set", element } })));
  }
  for (const text of "cba") await client.push("js-list", text);

  const removed = [];
  for (const key of ["js-set", "js-list", "js-list", "js-absent"]) removed.push(await client.trim(key, 2));

  const list = (await client.getList("js-list")).map(([, text]) => text);
  assert.deepEqual(removed, [1198, 1, 0, 0]);
  assert.deepEqual([...(await client.getSet("js-set")), ...list], ["2198", "2199", "b", "a"]);
  await assert.rejects(client.trim("js-set", -1), TypeError);
});

test("trim takes a long key", async () => {
  const key = "\u20ac".repeat(5_000);
  for (const first of [0, 25, 50, 75]) {
    const elements = Array.from({ length: 25 }, (_, number) => String(first + number));
    await clients.paris.batch(elements.map((element) => ({ insert: { key, element } })));
  }

  assert.deepEqual([await clients.paris.trim(key, 1), ...(await clients.paris.getSet(key))], [99, "99"]);
});

test("trim notices a concurrent one, and goes by the order of the store", async ({ mock }) => {
  // An object, and a comparison of UTF-16, would each sort these fields otherwise.
  const fields = ["10", "9", "\uffff", "\u{10000}"];
  for (const field of fields) await clients.paris.setField("js-map", field, "");
  // The length is that from before another client's trim.
  mock.method(clients.paris, "length", async () => 9);

  const kept = [];
  for (const keep of [5, 3, 1]) {
    await clients.paris.trim("js-map", keep);
    const map = await clients.paris.getMap("js-map");
    kept.push(fields.filter((field) => map.has(field)));
  }

  assert.deepEqual(kept, [fields, fields.slice(1), fields.slice(3)]);
});
