// Tests the client's use of connections, with servers that answer only when a test says so.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import dns from "node:dns";
import { EventEmitter, once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { type AddressInfo, connect, createServer as createTcpServer } from "node:net";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { type ChinwagError, Client, type Events } from "chinwag";

const POOL_SIZE = 64;
const SHARED_POOL_SIZE = 16;
const LONG_MS = 600_000;
const LIMIT = { timeout: 60_000 };
const NO_QUORUM = JSON.stringify({ code: "no_quorum", message: "", may_take_effect: false });
const FORBIDDEN = { status: 403, code: "forbidden", may_take_effect: false };
const EVENT = 'data: {"kind":"started","updates":[],"answer":0,"cursor":"cursor-0"}\n\n';

/** A session in a request of first tries. */
type Asked = [tokens: string, queries: { get: string }[]];

interface Refusal {
  status: number;
  code: string;
  may_take_effect: boolean;
}

/** Grants each lock, and holds back watches and all requests for the key `slow`. */
class FakeServer {
  url = "";
  connections = 0;
  pings = 0;
  isSilent = false;
  hasQuorum = true;
  stopsAfterResponse = false;
  /** Returns the error with which the server answers an update, if it does. */
  refuse: (body: string) => Refusal | undefined = () => undefined;
  /** Answers the first tries of one request. By default, the server lacks their path. */
  onFirstTries: (sessions: Asked[], response: ServerResponse) => unknown = (_, response) =>
    response.writeHead(404).end();
  /** The sessions in each request of first tries. */
  readonly firstTries: Asked[][] = [];
  /** The tokens of each ordinary query. */
  readonly tokens: unknown[] = [];
  readonly updates: string[] = [];
  /** The head of each update. */
  readonly heads: Pick<IncomingMessage, "method" | "url" | "headers">[] = [];
  readonly held: (() => void)[] = [];
  readonly watches: ServerResponse[] = [];
  readonly #events = new EventEmitter();
  #isHolding = true;
  #holder = "";

  static async start(context: TestContext): Promise<FakeServer> {
    const fake = new FakeServer();
    const server = createServer(async (request, response) => {
      const body = await text(request);
      if (request.method === "HEAD") fake.pings++;
      if (request.url === "/v1/query") fake.tokens.push(request.headers["chinwag-session"]);
      if (request.url === "/v1/queries") fake.firstTries.push(JSON.parse(body));
      if (fake.stopsAfterResponse) {
        server.close();
        response.setHeader("Connection", "close");
      }
      if (!fake.isSilent) fake.#respond(request, body, response);
      fake.#events.emit("request");
    });
    server.on("connection", () => fake.connections++);
    context.after(() => server.close().closeAllConnections());

    await once(server.listen(0, "127.0.0.1"), "listening");
    fake.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    return fake;
  }

  get queries(): number {
    return this.tokens.length;
  }

  async until(isTrue: () => boolean): Promise<void> {
    while (!isTrue()) await once(this.#events, "request");
  }

  resume(): void {
    this.#isHolding = false;
    for (const answer of this.held) answer();
  }

  #respond({ method, url = "", headers }: IncomingMessage, body: string, response: ServerResponse): void {
    const isUpdate = url === "/v1/update" || method === "PUT";
    if (isUpdate) this.updates.push(body);
    if (isUpdate) this.heads.push({ method, url, headers });
    if (body.startsWith('{"lock"')) this.#holder = JSON.parse(body).lock.holder;

    const result = { position: "1", answer: { value: null, values: [{ text: this.#holder }] } };
    const answer = () => response.setHeader("Chinwag-Session", "token").end(JSON.stringify(result));
    const refuse = (refusal: Refusal) =>
      response
        .writeHead(refusal.status, { "Chinwag-Session": "token" })
        .end(JSON.stringify({ message: "", ...refusal }));
    const refusal = isUpdate && this.refuse(body);
    if (url.startsWith("/v1/watch")) this.watches.push(response);
    else if (url === "/v1/queries") this.onFirstTries(JSON.parse(body), response);
    else if (refusal) refuse(refusal);
    else if (url === "/v1/update" && !this.hasQuorum) response.writeHead(503).end(NO_QUORUM);
    else if (body.includes("slow") && this.#isHolding) this.held.push(answer);
    else answer();
  }
}

function times<T>(count: number, start: () => Promise<T>): Promise<T[]> {
  return Promise.all(Array.from({ length: count }, start));
}

test("a burst shares a bounded number of connections", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);

  await times(5 * POOL_SIZE, () => client.withSession("").get("key"));

  assert.equal(server.connections, POOL_SIZE);
});

test("a write that times out in the queue has no effect", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);
  const reads = times(POOL_SIZE, () => client.get("slow"));

  await times(POOL_SIZE, () => {
    const write = client.withSession("", { timeoutMs: 200 }).put("key", "value");
    return assert.rejects(write, { name: "UnavailableError", mayTakeEffect: false });
  });
  server.resume();
  await reads;

  // The abandoned places in the queue must not keep connections.
  await client.get("key");
  assert.deepEqual(server.updates, []);
});

/**
 * Fills the pool, queues the calls, and frees one connection when 100 s seem to have passed. Returns the
 * values of the writes in the order in which the server has got them.
 */
async function orderOfWrites(context: TestContext, write: (client: Client) => Promise<unknown>[]) {
  const server = await FakeServer.start(context);
  const client = new Client(server.url, { timeoutMs: LONG_MS });
  const reads = times(POOL_SIZE, () => client.get("slow"));
  await server.until(() => server.held.length === POOL_SIZE);

  const writes = write(client);
  await new Promise(setImmediate);
  const realNow = performance.now.bind(performance);
  context.mock.method(performance, "now", () => realNow() + 100_000);
  server.held.shift()?.();
  await Promise.all(writes);

  server.resume();
  await reads;
  return server.updates.map((body) => JSON.parse(body).put.value);
}

/** Starts a write of its own key for each timeout. */
function writesWithin(...seconds: number[]): (client: Client) => Promise<unknown>[] {
  return (client) =>
    seconds.map((timeout, at) => client.withSession("", { timeoutMs: 1000 * timeout }).put(`${at}`, `${at}`));
}

test("calls with enough time are served in order", LIMIT, async (context) => {
  assert.deepEqual(await orderOfWrites(context, writesWithin(400, 900, 900)), ["0", "1", "2"]);
});

test("the newest call overtakes one with too little time", LIMIT, async (context) => {
  assert.deepEqual(await orderOfWrites(context, writesWithin(250, 900, 900)), ["2", "0", "1"]);
});

test("a burst keeps its order until its deadline", LIMIT, async (context) => {
  assert.deepEqual(await orderOfWrites(context, writesWithin(250, 250, 250)), ["0", "1", "2"]);
});

test("no write overtakes one of the same key", LIMIT, async (context) => {
  const order = await orderOfWrites(context, (client) => {
    const hurried = client.withSession("", { timeoutMs: 250_000 }).put("other", "hurried");
    return [hurried, client.put("key", "first"), client.put("key", "second")];
  });

  assert.deepEqual(order, ["first", "hurried", "second"]);
});

test("writes behind an overloaded one fail as overloaded", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url, { timeoutMs: LONG_MS });
  const reads = times(POOL_SIZE, () => client.get("slow"));
  const writer = client.withSession("", { timeoutMs: 200 });

  await times(5, () =>
    assert.rejects(writer.put("key", "value"), { code: "overloaded", mayTakeEffect: false }),
  );

  server.resume();
  await reads;
});

/** Returns the keys in each update that a server has got, with a space between those of one update. */
function keysWrittenAt({ updates }: FakeServer): string[] {
  const keysOf = (body: string) => body.matchAll(/"(?:key|delete)":"(.*?)"/g).map(([, key]) => key);
  return updates.map((body) => [...keysOf(body)].join(" ")).sort();
}

/** Returns the code of each call that fails, and otherwise `done`. */
function outcomesOf(...calls: Promise<unknown>[]): Promise<string[]> {
  const describe = ({ code, mayTakeEffect }: ChinwagError) => (mayTakeEffect ? `${code}, in doubt` : code);
  return Promise.all(calls.map((call) => call.then(() => "done", describe)));
}

test("only plain writes of one session and kind share an update", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);
  const ofOtherService = new Client(server.url, { serviceVersion: 1 });

  await Promise.all([
    ...["a1", "a2"].map((key) => client.put(key, Uint8Array.of(1))),
    client.put("a3", "text"),
    ...["b1", "b2"].map((key) => client.put(key, "", { ttlMs: 1_000 })),
    ...["c1", "c2"].map((key) => client.delete(key)),
    client.put("a1", "after the first one"),
    client.put("condition", "", { ifAbsent: true }),
    client.delete("context", { context: "0" }),
    client.add("counter", 1),
    client.put("long", "x".repeat(20_000)),
    client.update({ put: { key: "update", value: "" } }),
    ...["service1", "service2"].map((key) => ofOtherService.put(key, "")),
    client.withSession("").put("session", ""),
  ]);

  const alone = ["condition", "context", "counter", "long", "service1", "service2", "session", "update"];
  assert.deepEqual(keysWrittenAt(server), ["a1", "a1 a2 a3", "b1 b2", "c1 c2", ...alone]);
});

test("the writes of several callbacks share an update", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);
  const writeLater = (key: string) => new Promise(setImmediate).then(() => client.put(key, ""));

  await Promise.all([writeLater("a"), writeLater("b")]);

  assert.deepEqual(keysWrittenAt(server), ["a b"]);
});

test("a refused write fails no other", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);
  server.refuse = (body) => (body.includes("secret") ? FORBIDDEN : undefined);

  const outcomes = await outcomesOf(client.put("open", ""), client.put("secret", ""));

  assert.deepEqual(outcomes, ["done", "forbidden"]);
  assert.deepEqual(keysWrittenAt(server), ["open", "open secret", "secret"]);
});

test("a full disk admits deletions, and gets no write twice", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);
  const full = { status: 507, code: "disk_full", may_take_effect: false };
  server.refuse = (body) => (body.includes("put") ? full : undefined);

  const outcomes = await outcomesOf(client.put("a", ""), client.put("b", ""), client.delete("c"));

  assert.deepEqual(outcomes, ["disk_full", "disk_full", "done"]);
  assert.deepEqual(keysWrittenAt(server), ["a b", "c"]);
});

test("a group in doubt is never divided", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);
  const refusals = [{ status: 504, code: "outcome_unknown", may_take_effect: true }, FORBIDDEN];
  server.refuse = () => refusals.shift();

  const outcomes = await outcomesOf(client.put("a", ""), client.put("b", ""));

  assert.deepEqual(outcomes, ["forbidden, in doubt", "forbidden, in doubt"]);
  assert.deepEqual(keysWrittenAt(server), ["a b", "a b"]);
});

const LARGE = "x".repeat(20_000);

/** Returns a client whose server has accepted a checked update, and has then forgotten all updates. */
async function directClient(server: FakeServer): Promise<Client> {
  const client = new Client(server.url);
  while (!server.heads.some(({ headers }) => headers["chinwag-checked"])) await client.put("key", "");
  server.heads.length = 0;
  return client;
}

function formsAt({ heads }: FakeServer): string[] {
  return heads.map(({ method, headers }) => (headers["chinwag-checked"] ? `checked ${method}` : `${method}`));
}

/** A proxy could repeat a `PUT`, and return the refusal of the second copy. */
test("only a checked update is sent without JSON", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = await directClient(server);

  await new Client(server.url).put("unknown route", LARGE);
  await client.put("expiring", LARGE, { ttlMs: 1_000 });
  await client.withSession("").put("no recent token", LARGE);
  const refusals = [{ status: 428, code: "indirect_connection", may_take_effect: false }];
  server.refuse = () => refusals.shift();
  await client.put("new proxy", LARGE);
  await client.put("known proxy", LARGE);

  assert.deepEqual(formsAt(server), ["POST", "POST", "checked PUT", "checked PUT", "POST", "POST"]);
});

test("a read without JSON needs a direct connection, and a large result", LIMIT, async (context) => {
  const paths: string[] = [];
  let raw = LARGE;
  const server = createServer(({ url = "" }, response) => {
    paths.push(url);
    const body = url.startsWith("/v1/kv/") ? raw : JSON.stringify({ answer: { value: { text: LARGE } } });
    response.setHeader("Chinwag-Session", "token").end(body);
  });
  context.after(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const client = new Client(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  const pathsOfGet = async (options = {}) => {
    paths.length = 0;
    assert.deepEqual(await client.get("key", options), { text: LARGE });
    return paths.join(" ");
  };

  const found = [await pathsOfGet(), await pathsOfGet()];
  // Only a checked update goes without a request for its token.
  while (paths.join() !== "/v1/update") {
    paths.length = 0;
    await client.put("other", "");
  }
  found.push(await pathsOfGet(), await pathsOfGet({ fresh: true }));
  raw = "the last waiter of a lock";
  found.push(await pathsOfGet());

  const [json, direct] = ["/v1/query", "/v1/kv/key?raw=true"];
  assert.deepEqual(found, [json, json, direct, json, `${direct} ${json}`]);
});

test("a read without JSON sends and advances its session", LIMIT, async (context) => {
  let last: IncomingMessage | undefined;
  const server = createServer((request, response) => {
    last = request;
    const isRaw = request.url?.startsWith("/v1/kv/");
    const body = isRaw ? LARGE : JSON.stringify({ answer: { value: { text: LARGE } } });
    response.setHeader("Chinwag-Session", isRaw ? "after" : "before").end(body);
  });
  context.after(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const client = new Client(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  await client.get("key");
  while (!last?.headers["chinwag-checked"]) await client.put("other", "");

  await client.get("key");

  assert.deepEqual([last.headers["chinwag-session"], client.session], ["before", "after"]);
});

test("a large write keeps its place among those of its key", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);
  const writes = [client.put("key", "slow"), client.put("key", LARGE)];
  await server.until(() => server.held.length > 0);

  await client.put("other", "");
  const whileHeld = keysWrittenAt(server);
  server.resume();
  await Promise.all(writes);

  assert.deepEqual(whileHeld, ["key", "other"]);
});

test("a write without JSON is retried as the same update", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = await directClient(server);
  const refusals = [{ status: 502 } as Refusal];
  server.refuse = () => refusals.shift();

  await client.put("key", LARGE);

  const [first, retry] = server.heads.map(({ headers }) =>
    ["idempotency-key", "chinwag-session", "chinwag-token-age"].map((name) => headers[name]),
  );
  assert.deepEqual([formsAt(server), retry], [["checked PUT", "POST"], first]);
  assert.deepEqual(JSON.parse(server.updates.at(-1) ?? ""), { put: { key: "key", value: LARGE } });
});

/** Answers each `get` with its key, except for the token `blocked` and the key `hard`. */
function answerAtOnce(sessions: Asked[], response: ServerResponse): void {
  const answerOf = ({ get }: { get: string }) => (get === "hard" ? null : { value: { text: get } });
  const parts = sessions.map(([tokens, queries]) =>
    tokens === "blocked" ? null : [`after ${tokens}`, "0", queries.map(answerOf)],
  );
  response.end(JSON.stringify(parts));
}

/** Returns the text of each key if a first try has found it, and otherwise `ordinary`. */
function getAll(client: Client, ...keys: string[]): Promise<string[]> {
  return Promise.all(keys.map(async (key) => (await client.get(key))?.text ?? "ordinary"));
}

/**
 * Lets the client's clock and timers advance only through the returned function, because a busy machine would
 * make a first try give up.
 */
function controlTime({ mock }: TestContext): (ms: number) => void {
  const timers = new Set<{ at: number; fire: () => void }>();
  let timeMs = 1000 * process.uptime();
  mock.method(process, "uptime", () => timeMs / 1000);
  mock.method(performance, "now", () => timeMs);
  const { setTimeout: start, clearTimeout: clear } = globalThis;
  mock.method(globalThis, "clearTimeout", (timer: never) => timers.delete(timer) || clear(timer));
  mock.method(globalThis, "setTimeout", (fire: (parser?: unknown) => void, ms: number, parser?: unknown) => {
    // The timers of undici, which alone passes an argument, stay real. So do those that are due.
    if (parser || ms === 0) return start(fire, ms, parser);

    // The client adds a real timer to one that lacks `_idleTimeout`.
    const timer = { at: timeMs + ms, fire, _idleTimeout: ms };
    timers.add(timer);
    return timer;
  });

  return (ms) => {
    timeMs += ms;
    for (const timer of [...timers]) {
      if (timer.at <= timeMs && timers.delete(timer)) timer.fire();
    }
  };
}

/** Starts servers that have first tries, and returns them with a client whose session has a token. */
async function startSharing(context: TestContext, timeoutMs = LONG_MS) {
  const [server, second] = [await FakeServer.start(context), await FakeServer.start(context)];
  server.onFirstTries = answerAtOnce;
  second.resume();
  const pass = controlTime(context);
  return {
    server,
    second,
    pass,
    client: new Client([server.url, second.url], { session: "own", timeoutMs }),
  };
}

test("sessions share a request, but no token and no delay", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);
  const [other, blocked] = [client.withSession("other"), client.withSession("blocked")];

  const waiting = getAll(blocked, "slow");
  const texts = await Promise.all([getAll(client, "a", "hard", "b"), getAll(other, "c")]);
  server.resume();

  assert.deepEqual([texts, await waiting], [[["a", "ordinary", "b"], ["c"]], ["ordinary"]]);
  assert.deepEqual([server.firstTries.length, other.session], [1, "after other"]);
  assert.deepEqual(server.tokens.sort(), ["after own", "blocked"]);
});

test("some queries get no first try", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);

  await client.get("alone");
  await Promise.all([
    getAll(client, "x".repeat(20_000), "y".repeat(20_000)),
    getAll(client.withSession(""), "without", "a token"),
    getAll(client.withSession("x".repeat(12_000)), "long", "token"),
    getAll(client.withSession("own", { timeoutMs: 1_000 }), "little", "time"),
    times(2, () => client.get("key", { fresh: true })),
    times(2, () => client.query({ backward: { keys: { prefix: "" } } })),
  ]);

  assert.deepEqual(server.firstTries, []);
});

test("a large burst takes few requests, even without usable tokens", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);
  const keys = Array.from({ length: 600 }, (_, number) => String(number));

  for (const token of ["own", "", keys.slice(0, 40).join()]) {
    assert.deepEqual(await getAll(client.withSession(token), ...keys), keys);
  }

  assert.deepEqual([server.firstTries.length, server.queries], [3 * 3, 2]);
});

/** A request of first tries has room for two such keys. */
const LONG_KEY = "x".repeat(4_000);

test("a large burst stays shared while its server answers slowly", LIMIT, async (context) => {
  const { server, client, pass } = await startSharing(context);
  const held: Parameters<typeof answerAtOnce>[] = [];
  server.onFirstTries = (...request) => held.push(request);
  const keys = Array(3 * 2 * SHARED_POOL_SIZE).fill(LONG_KEY);

  const texts = getAll(client, ...keys);
  for (let round = 0; round < 3; round++) {
    await server.until(() => held.length === SHARED_POOL_SIZE);
    pass(300);
    for (const request of held.splice(0)) answerAtOnce(...request);
  }

  assert.deepEqual([(await texts).length, server.queries], [keys.length, 0]);
});

test("a large burst waits only once for a silent server", LIMIT, async (context) => {
  const { server, client, pass } = await startSharing(context);
  server.onFirstTries = () => {};
  const texts = getAll(client, ...Array(40).fill(LONG_KEY));
  await server.until(() => server.firstTries.length === SHARED_POOL_SIZE);

  pass(401);

  assert.deepEqual([await texts, server.firstTries.length], [Array(40).fill("ordinary"), SHARED_POOL_SIZE]);
});

test("a large burst reports why it has got no token", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url, { timeoutMs: LONG_MS });
  server.isSilent = true;
  const pass = controlTime(context);

  const outcomes = outcomesOf(...Array.from({ length: 300 }, () => client.get("key")));
  await server.until(() => server.queries > 0);
  pass(LONG_MS + 1);

  assert.deepEqual([new Set(await outcomes), server.queries], [new Set(["timeout"]), 1]);
});

test("a first try has the tokens from the end of its turn", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);
  let early: Promise<unknown> | undefined;
  const { parse } = JSON;
  // The first query begins just before the client adopts the token of the write.
  context.mock.method(JSON, "parse", (text: string) => {
    if (server.updates.length) early ??= client.get("early");
    return parse(text);
  });

  await client.put("key", "value");
  await Promise.all([early, client.get("key")]);

  assert.deepEqual(server.firstTries, [[["token", [{ get: "early" }, { get: "key" }]]]]);
});

test("a first answer keeps the token of a concurrent write", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);
  server.onFirstTries = async (...request) => {
    await client.put("key", "value");
    answerAtOnce(...request);
  };

  await getAll(client, "a", "b");

  assert.equal(client.session, "token,after own");
});

/** Express would otherwise not notice that its machine has slept. */
test("first tries correct the members' time", LIMIT, async (context) => {
  const { client } = await startSharing(context);
  const onToken = context.mock.method(
    Reflect.get(client, "clock") as { onToken(token: string): void },
    "onToken",
  );

  await getAll(client, "a", "b");

  assert.equal(onToken.mock.calls[0]?.arguments[0], "after own");
});

test("a server without first tries is not asked again for long", LIMIT, async (context) => {
  for (const [status, pauseMs] of [
    [404, 600_000],
    [200, 600_000],
    [503, 1_000],
  ]) {
    await context.test(`status ${status}`, async (context) => {
      const { server, client, pass } = await startSharing(context);
      server.onFirstTries = (_, response) => response.writeHead(status).end("<html>");

      const texts = await getAll(client, "a", "b");
      server.onFirstTries = answerAtOnce;
      for (const ms of [pauseMs - 1, 2]) {
        pass(ms);
        texts.push(...(await getAll(client, "a", "b")));
      }

      assert.deepEqual(texts, ["ordinary", "ordinary", "ordinary", "ordinary", "a", "b"]);
    });
  }
});

test("blocked calls delay no first try", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);
  const blocked = Array.from({ length: 64 }, () => client.withSession("").get("slow"));
  await server.until(() => server.held.length === blocked.length);

  assert.deepEqual(await getAll(client, "single"), ["single"]);
  server.resume();
  await Promise.all(blocked);
});

test("a broken connection pauses the first tries", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);
  server.onFirstTries = (_, response) => response.destroy();

  const texts = [...(await getAll(client, "a", "b")), ...(await getAll(client, "a", "b"))];

  assert.deepEqual([texts, server.firstTries.length], [Array(4).fill("ordinary"), 1]);
});

test("a slow server gets no first try", LIMIT, async (context) => {
  const { server, second, client } = await startSharing(context);
  second.isSilent = true;
  server.onFirstTries = (sessions, response) =>
    answerAtOnce(sessions, response.setHeader("Chinwag-Slow", "true"));

  const texts = [...(await getAll(client, "a", "b")), ...(await getAll(client, "a", "b"))];

  assert.deepEqual(texts, ["a", "b", "ordinary", "ordinary"]);
});

test("a first try does not delay leaving a silent server", LIMIT, async (context) => {
  const { server, second, client, pass } = await startSharing(context);
  server.isSilent = true;

  const texts = getAll(client, "a", "b");
  await server.until(() => server.firstTries.length > 0);
  pass(401);
  await server.until(() => server.pings > 0 && server.queries >= 2);
  pass(406);

  await texts;
  assert.ok(second.queries >= 2);
});

test("a first try does not delay leaving a lagging server", LIMIT, async (context) => {
  const { server, client, pass } = await startSharing(context);
  server.onFirstTries = (sessions, response) => {
    pass(300);
    answerAtOnce(sessions, response);
  };

  const texts = getAll(client.withSession("blocked"), "slow", "slow");
  await server.until(() => server.held.length === 2);
  pass(106);

  // The third query is the check for lag. A response without answers is no sign of life, so a ping is due too.
  await server.until(() => server.queries === 3 && server.pings > 0);
  server.resume();
  await texts;
});

test("a first try counts towards its server's share of the timeout", LIMIT, async (context) => {
  const { server, second, client, pass } = await startSharing(context, 4_000);
  server.onFirstTries = () => pass(401);

  const texts = getAll(client, "slow", "slow");
  await server.until(() => server.held.length === 2 && server.pings > 0);
  pass(1_600);

  await texts;
  assert.ok(second.queries >= 2);
});

test("a session takes no first answer from a server that it has left", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);
  const asked = new Promise<Parameters<typeof answerAtOnce>>((resolve) => {
    server.onFirstTries = (...request) => resolve(request);
  });
  const texts = getAll(client, "a", "b");
  const request = await asked;
  server.hasQuorum = false;
  await client.put("key", "value");

  answerAtOnce(...request);

  assert.deepEqual([await texts, client.session], [["ordinary", "ordinary"], "token"]);
});

test("a session takes no first answer from another timeline", LIMIT, async (context) => {
  const { server, client } = await startSharing(context);
  const restored = `cw10${"00".repeat(32)}0701`;
  server.onFirstTries = (_, response) => response.end(JSON.stringify([[restored, "0", [{}, {}]]]));

  assert.deepEqual([await getAll(client, "a", "b"), client.session], [["ordinary", "ordinary"], "token"]);
});

/**
 * Stops the client's timers, so that a busy machine causes no timeout. Returns a function that lets `LONG_MS`
 * pass at once.
 */
function stopTimers({ mock }: TestContext): () => void {
  mock.timers.enable({ apis: ["setTimeout"] });

  return () => {
    const realNow = performance.now.bind(performance);
    mock.method(performance, "now", () => realNow() + LONG_MS);
    mock.timers.tick(LONG_MS);
    mock.timers.reset();
  };
}

test("a write that was sent is in doubt", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const timeOut = stopTimers(context);

  const write = new Client(server.url, { timeoutMs: LONG_MS }).put("slow", "value");
  await server.until(() => server.held.length > 0);
  timeOut();

  await assert.rejects(write, { name: "OutcomeUnknownError" });
  assert.equal(server.updates.length, 1);
});

test("a write that has only got its token is not in doubt", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  server.stopsAfterResponse = true;

  const write = new Client(server.url, { timeoutMs: 500 }).put("key", "value");

  await assert.rejects(write, { name: "UnavailableError", mayTakeEffect: false });
});

test("the timeout of a later handshake hides no failed one", LIMIT, async (context) => {
  const server = createTcpServer((socket) => socket.resume()).once("connection", (first) => first.destroy());
  context.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `https://127.0.0.1:${(server.address() as AddressInfo).port}`;

  const read = new Client(url, { timeoutMs: 5_000 }).get("key");

  // The code matters too: a waiter for a lock continues only after a timeout.
  await assert.rejects(read, { code: "timeout", message: /check the URL/ });
});

test("a handshake offers only HTTP/1.1", LIMIT, async (context) => {
  const server = createTcpServer();
  context.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `https://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const timeOut = stopTimers(context);

  const failed = assert.rejects(new Client(url, { timeoutMs: LONG_MS }).get("key"));
  const [socket] = await once(server, "connection");
  const [hello] = await once(socket, "data");
  timeOut();
  await failed;

  // The type and the length of the extension for ALPN, and then its whole list.
  assert.ok(hello.includes("\x00\x10\x00\x0b\x00\x09\x08http/1.1"));
});

test("a query of another service leaves a lagging server", LIMIT, async (context) => {
  const [first, second] = [await FakeServer.start(context), await FakeServer.start(context)];
  const client = new Client([first.url, second.url], { timeoutMs: LONG_MS, serviceVersion: 1 });
  second.resume();

  await client.withSession("token").query("slow");
});

test("full pools and watches starve no lease", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url, { timeoutMs: LONG_MS });
  const lock = await client.lock("lock", { ttlMs: 9_000 });

  const watches = Array.from({ length: POOL_SIZE }, () => client.watch({ key: "key" }));
  const load = Promise.all([
    ...watches.map((watch) => watch.next()),
    times(2 * POOL_SIZE, () => client.get("slow")),
    times(2 * POOL_SIZE, () => client.get("slow", { fresh: true })),
  ]);
  await server.until(() => server.held.length === 2 * POOL_SIZE && server.watches.length === POOL_SIZE);

  const updates = server.updates.length;
  await server.until(() => server.updates.length > updates);
  await lock.release();
  await (await client.lock("another lock")).release();

  server.resume();
  for (const watch of watches) watch.close();
  await load;
});

test("a waiter for a lock backs off without a quorum", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  server.hasQuorum = false;

  await assert.rejects(new Client(server.url).lock("lock", { waitMs: 2_000 }), { code: "no_quorum" });

  const attempts = server.updates.filter((body) => body.startsWith('{"lock"')).length;
  assert.ok(attempts <= 8, `${attempts} attempts`);
});

test("queued requests leave only a silent server", LIMIT, async (context) => {
  const [first, second] = [await FakeServer.start(context), await FakeServer.start(context)];
  const client = new Client([first.url, second.url], { timeoutMs: LONG_MS });
  // Node.js accepts one connection in each turn of its event loop. So on a busy machine, the first ping waits
  // behind the whole burst, and the server rightly counts as silent.
  second.isSilent = true;
  const reads = times(2 * POOL_SIZE, () => client.get("slow"));
  await first.until(() => first.held.length === POOL_SIZE && first.pings >= 2);
  second.isSilent = false;

  const { pings } = first;
  await first.until(() => first.pings >= pings + 3);
  assert.deepEqual([first.queries, second.queries], [POOL_SIZE, 0]);

  first.isSilent = true;
  second.resume();
  await reads;
  assert.equal(first.queries, POOL_SIZE);
});

test("queued requests stay with a server that completes others", LIMIT, async (context) => {
  const [first, second] = [await FakeServer.start(context), await FakeServer.start(context)];
  const client = new Client([first.url, second.url], { timeoutMs: LONG_MS });
  second.isSilent = true; // Otherwise a late ping on a busy machine would cause a failover.
  const reads = times(POOL_SIZE, () => client.withSession("").get("slow"));
  // The server completes nothing until it has accepted the connections of the burst, which can take seconds.
  await first.until(() => first.held.length === POOL_SIZE);
  await client.get("key", { fresh: true });

  let isWaiting = true;
  const queued = assert.rejects(client.withSession("", { timeoutMs: 6_000 }).get("key"), {
    code: "overloaded",
  });
  void queued
    .catch(() => {})
    .then(() => {
      isWaiting = false;
    });
  // Fresh reads have a pool of their own.
  while (isWaiting) await client.get("key", { fresh: true }).then(() => setTimeout(50));

  await queued;
  assert.equal(second.queries, 0);
  first.resume();
  await reads;
});

test("an idle client keeps no program running", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const program = `
    import { Client } from "chinwag";
    await new Client(["${server.url}", "${server.url}/other"]).put("key", "value");
    await new Promise(setImmediate);
    console.log(process.getActiveResourcesInfo().filter((name) => /TCP|Timeout/.test(name)));`;

  const options = { cwd: import.meta.dirname };
  const run = () => promisify(execFile)("node", ["--input-type=module", "--eval", program], options);
  let { stdout } = await run();
  // On a busy machine, the put takes long enough for a ping, whose response can come later.
  for (let round = 0; server.pings > 0 && round < 5; round++) {
    server.pings = 0;
    ({ stdout } = await run());
  }

  assert.equal(stdout, "[]\n");
});

/**
 * Gives every host the addresses in `delaysMs`, each of which accepts a connection after its delay. `Infinity` is
 * an address that stays silent. Returns the URL of the server with a name.
 */
async function withAddresses(context: TestContext, server: FakeServer, delaysMs: Record<string, number>) {
  const found = Object.keys(delaysMs).map((address) => ({ address, family: 4 }));
  context.mock.method(dns, "lookup", (_: string, __: object, done: (...result: unknown[]) => void) => {
    setImmediate(done, null, found);
  });

  // Only the handle of a socket is below the choice that Node.js makes among addresses.
  const { port } = new URL(server.url);
  const socket = connect(Number(port), "127.0.0.1");
  await once(socket, "connect");
  const handles = Object.getPrototypeOf(Reflect.get(socket, "_handle"));
  socket.destroy();

  const original = handles.connect;
  context.mock.method(handles, "connect", function (this: object, request: object, to: string, port: number) {
    const delayMs = delaysMs[to];
    if (delayMs < Infinity) void setTimeout(delayMs).then(() => original.call(this, request, to, port));
    return 0;
  });
  return `http://several.test:${port}`;
}

// Only 127.0.0.1 has a server.
for (const [name, delaysMs] of Object.entries<Record<string, number>>({
  "a distant address is reached before a refusing one": { "127.0.0.1": 700, "127.0.0.2": 0 },
  "a distant address is reached before a silent one": { "127.0.0.1": 700, "127.0.0.2": Infinity },
  "an address is reached after failing ones": { "127.0.0.2": Infinity, "127.0.0.3": 0, "127.0.0.1": 0 },
})) {
  test(name, LIMIT, async (context) => {
    const url = await withAddresses(context, await FakeServer.start(context), delaysMs);

    assert.equal(await new Client(url).get("key"), undefined);
  });
}

/** Returns an event of a watch of a prefix. Only the last page of a load has a cursor. */
function page(cursor: string | null, cleared: string[], ...keys: string[]): string {
  const items = keys.map((key) => ({ key, version: "1", values: [], ttl_ms: null }));
  return `data: ${JSON.stringify({ cleared, absent: [], items, cursor })}\n\n`;
}

/** Returns the events of a watch whose server sends each text over one connection, and then closes it. */
async function eventsOf(context: TestContext, ...texts: string[]): Promise<string> {
  const server = await FakeServer.start(context);
  const events: string[] = [];
  const read = async () => {
    for await (const event of new Client(server.url).watch({ prefix: "" })) {
      if (event.kind === "disconnected" && server.watches.length === texts.length) return;
      events.push("key" in event ? `${event.kind} ${event.key}` : event.kind);
    }
  };

  const reading = read();
  for (const [index, pages] of texts.entries()) {
    await server.until(() => server.watches.length > index);
    server.watches[index].end(pages);
  }
  await reading;
  return events.join(", ");
}

test("an interrupted reload reports only the differences", LIMIT, async (context) => {
  const interrupted = page("t-1", [""], "a", "b") + page(null, [""], "x");

  const events = await eventsOf(context, interrupted, page(null, [""], "a") + page("t-2", []));

  assert.equal(
    events,
    "changed a, changed b, complete, reloading, disconnected, connected, reloading, absent b, complete",
  );
});

test("a copy reports each reload before its end", LIMIT, async (context) => {
  const restart = page(null, [""], "a");

  const events = await eventsOf(context, page("t-1", [""], "a") + restart + restart + page("t-2", []));

  assert.equal(events, "changed a, complete, reloading, reloading, complete");
});

test("a first load reports only a restart or a delay", LIMIT, async (context) => {
  const [first, further] = [page(null, [""], "a"), page(null, [], "a")];
  let [timeMs, pageMs] = [performance.now(), 0];
  context.mock.method(performance, "now", () => timeMs);
  const { parse } = JSON;
  context.mock.method(JSON, "parse", (text: string) => {
    timeMs += pageMs;
    return parse(text);
  });

  const [quick, restarted] = [
    await eventsOf(context, first + further),
    await eventsOf(context, first + first),
  ];
  pageMs = 3_000;
  const slow = await eventsOf(context, first + further.repeat(4));

  assert.deepEqual([quick, restarted, slow], ["", "reloading", "reloading, reloading"]);
});

for (const [name, end] of Object.entries<(events: Events<unknown>) => unknown>({
  return: (events) => events.return(),
  throw: (events) => assert.rejects(events.throw(new RangeError()), RangeError),
  disposal: (events) => events[Symbol.asyncDispose](),
  "a destroyed stream": (events) =>
    once(
      Readable.from(events)
        .destroy()
        .on("error", () => {}),
      "close",
    ),
})) {
  test(`${name} ends a watch that waits`, LIMIT, async (context) => {
    const server = await FakeServer.start(context);
    const client = new Client(server.url, { timeoutMs: LONG_MS });

    for (const events of [client.watch({ key: "k" }), client.watchElements("k"), client.subscribe("get")]) {
      const next = events.next();
      await server.until(() => server.watches.length > 0);

      await Promise.all([once(server.watches.splice(0)[0], "close"), end(events)]);

      assert.deepEqual(await next, { done: true, value: undefined });
    }
  });
}

test("a failed watch does not look closed", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const watch = new Client(server.url).watch({ key: "k" });
  void server.until(() => server.watches.length > 0).then(() => server.watches[0].writeHead(404).end());

  await assert.rejects(watch.next(), { status: 404 });
  await assert.rejects(watch.next(), { status: 404 });
});

test("pages continue after an error", LIMIT, async (context) => {
  const replies = [{ answer: { keys: ["a"] }, next: "a" }, null, { answer: { keys: ["b"] }, next: null }];
  const server = createServer((_, response) => {
    const reply = replies.shift();
    response.writeHead(reply ? 200 : 404).end(JSON.stringify(reply));
  });
  context.after(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const keys = new Client(`http://127.0.0.1:${(server.address() as AddressInfo).port}`).keys("");

  await assert.rejects(Array.fromAsync(keys), { status: 404 });

  assert.deepEqual([await Array.fromAsync(keys), keys.after], [["b"], null]);
});

/** Returns the client of a server that answers each new session, and calls each other session lost. */
async function clientOfForgetfulServer(context: TestContext, body: object): Promise<Client> {
  const lost = { code: "session_lost", message: "", may_take_effect: false };
  const server = createServer((request, response) => {
    if (request.headers["chinwag-session"]) response.writeHead(410).end(JSON.stringify(lost));
    else response.setHeader("Chinwag-Session", "token").end(JSON.stringify(body));
  });
  context.after(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return new Client(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
}

/** The next session could read the rest from older data. */
test("pages do not continue in the successor of a lost session", LIMIT, async (context) => {
  const keys = (await clientOfForgetfulServer(context, { answer: { keys: ["a"] }, next: "a" })).keys("");
  await keys.next();

  await assert.rejects(keys.next(), { code: "session_lost" });
  await assert.rejects(keys.next(), { code: "session_lost" });
});

test("a trim removes nothing in the successor of a lost session", LIMIT, async (context) => {
  const elements = { values: [{ set: ["a"] }], total: 1 };
  const client = await clientOfForgetfulServer(context, { answer: { elements } });
  context.mock.method(client, "batch", async () => {});
  context.mock.method(client, "length", async () => {
    await client.query({});
    await assert.rejects(client.query({}), { code: "session_lost" });
    return 1;
  });

  await assert.rejects(client.trim("set", 0), { code: "session_lost" });
});

test("the alert of a server with TLS reveals a wrong URL", LIMIT, async (context) => {
  const server = createTcpServer((socket) =>
    socket.once("data", () => socket.end("\x15\x03\x03\x00\x02\x022")),
  );
  context.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const watch = new Client(`http://127.0.0.1:${(server.address() as AddressInfo).port}`).watch({ key: "k" });
  context.after(watch.close);

  assert.match(JSON.stringify(await watch.next()), /use https/);
});

test("a clock that is faked before the import stops no call", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const program = `
    import { mock } from "node:test";
    mock.timers.enable();
    mock.method(performance, "now", () => 0);
    const { Client } = await import("chinwag");
    const client = new Client("${server.url}");
    await client.put("key", "value");
    await Promise.all([client.get("a"), client.get("b")]);
    const hurried = new Client("${server.url}", { timeoutMs: 200 });
    await hurried.get("slow").catch(({ name }) => console.log(name));`;

  const options = { cwd: import.meta.dirname, signal: context.signal };
  const { stdout } = await promisify(execFile)("node", ["--input-type=module", "--eval", program], options);

  assert.equal(stdout, "UnavailableError\n");
});

/** The next event cannot arrive, because the sockets of Node.js need the function too. */
test("a faked nextTick does not keep a watch from ending", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const program = `
    import { Client } from "chinwag";
    const watch = new Client("${server.url}").subscribe("get");
    await watch.next();
    const { nextTick } = process;
    process.nextTick = () => {};
    const next = watch.next();
    watch.close();
    const { done } = await next;
    process.nextTick = nextTick;
    console.log(done);`;
  void server.until(() => server.watches.length > 0).then(() => server.watches[0].write(EVENT));

  const options = { cwd: import.meta.dirname, signal: context.signal };
  const { stdout } = await promisify(execFile)("node", ["--input-type=module", "--eval", program], options);

  assert.equal(stdout, "true\n");
});

test("a watch resumes with the tokens of its session", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const client = new Client(server.url);
  const watch = client.subscribe("get");
  context.after(watch.close);
  const events = Array.fromAsync(watch);
  await server.until(() => server.watches.length === 1);
  await client.put("key", "value");

  server.watches[0].end(EVENT);
  await server.until(() => server.watches.length === 2);

  assert.equal(server.watches[1].req.headers["chinwag-session"], "token,cursor");
  watch.close();
  await events;
});

test("a watch takes no cursor from a server that its session has left", LIMIT, async (context) => {
  const [left, current] = [await FakeServer.start(context), await FakeServer.start(context)];
  const client = new Client([left.url, current.url], { timeoutMs: LONG_MS });
  const watch = client.subscribe("get");
  context.after(watch.close);
  const next = watch.next();
  await left.until(() => left.watches.length > 0);
  left.hasQuorum = false;
  await client.put("key", "value");

  left.watches[0].write(EVENT.replace("cursor-0", "left-0"));
  void current.until(() => current.watches.length > 0).then(() => current.watches[0].write(EVENT));

  assert.match(JSON.stringify(await next), /cursor-0/);
});

test("a watch delivers an event that exceeds its buffer", LIMIT, async (context) => {
  const server = await FakeServer.start(context);
  const watch = new Client(server.url).subscribe("get");
  context.after(watch.close);
  const event = { answer: "€".repeat(500_000), cursor: "cursor-0" };
  const twice = `data: ${JSON.stringify(event)}\n\n`.repeat(2);
  void server.until(() => server.watches.length > 0).then(() => server.watches[0].end(twice));

  const first = await watch.next();
  await new Client(server.url).put("key", "value");

  assert.deepEqual([first.value, (await watch.next()).value], [event, event]);
});
