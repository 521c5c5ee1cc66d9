// Tests the store with Express and express-session: node test-express.js PROGRAM DIRECTORY URL URL
// DIRECTORY belongs to `chinwag cluster --watch`, and the URLs to its replicas 0 and 1.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { type MockTracker, test } from "node:test";
import { ChinwagError, Client } from "chinwag";
import { sessions } from "chinwag/express";
import compression from "compression";
import express from "express";
import session from "express-session";

declare module "express-session" {
  interface SessionData {
    name: string;
    basket: string[];
    visits: number;
  }
}

type Cookies = Record<string, string>;
type Options = Partial<Parameters<typeof sessions<typeof session>>[2]>;

const [program, directory, ...urls] = process.argv.slice(2);
const SID = "connect.sid";
const OPTIONS = { secret: "test", resave: false, saveUninitialized: false, cookie: { maxAge: 600_000 } };
const LIMIT = { timeout: 60_000 };
const PUBLIC = {
  "Cache-Control": 'Public, max-age=60, s-maxage=600, private="a,b"',
  "CDN-Cache-Control": "max-age=600",
};
const events = new EventEmitter();

/** Starts an application, and returns a function that requests a page and updates the cookies. */
async function site(target: string | Client, options: Options = {}) {
  const client = target instanceof Client ? target : new Client(target);
  const app = express().set("env", "test");
  // cookie-parser passes its secret on in this way.
  Object.assign(app.request, { secret: "of cookie-parser" });
  app.use(compression({ threshold: 0, filter: (request) => "precompress" in request.query }));
  // Like express-cache-controller, this sets its headers after those of all later middleware.
  app.use((request, response, next) => {
    const { writeHead } = response;
    response.writeHead = (...args: unknown[]) => {
      if ("lastly" in request.query) response.set(PUBLIC);
      return Reflect.apply(writeHead, response, args);
    };
    next();
  });
  app.use(sessions(session, client, { ...OPTIONS, ...options } as typeof OPTIONS));
  app.use(compression({ threshold: 0, filter: (request) => "compress" in request.query }));

  app.use(async (request, response, next) => {
    const { query } = request;
    if ("public" in query) response.set(PUBLIC);
    if ("slow" in query) await new Promise((resume) => events.emit("waits", resume));
    if ("regenerate" in query) await new Promise((done) => request.session.regenerate(done));
    if ("generate" in query) request.sessionStore.generate(request);
    if ("touch" in query) request.session.cookie.maxAge = Number(query.touch);
    if ("name" in query) request.session.name = String(query.name);
    if ("buy" in query) request.session.basket ??= [];
    if (query.buy) request.session.basket?.push(String(query.buy));
    if ("count" in query) request.session.visits = 1;
    if ("huge" in query) request.session.name = "x".repeat(1_100_000);
    if ("save" in query) request.session.save();
    next();
  });
  app.all("/", (request, response) => response.send(request.session.name ?? "nobody"));
  app.get("/all", (request, response) => response.json({ ...request.session, cookie: undefined }));
  app.get("/left", (request, response) => response.json(request.session.cookie.maxAge));
  app.get("/id", (request, response) => response.send(request.sessionID));
  app.get("/stream", (_, response) => Readable.from(["a", "b"]).pipe(response.writeHead(200)));
  app.get("/large", (_, response) => Readable.from(Array(100).fill("x".repeat(10_000))).pipe(response));
  app.get("/end-twice", (_, response) => response.send("first").end("second"));
  app.get("/logout", (request, response) => request.session.destroy(() => response.end()));
  app.get("/unset", (request, response) => {
    Object.assign(request, { session: null });
    response.end();
  });
  app.get("/cookie", (_, response) => response.cookie("theme", "dark").send("set"));
  app.get("/head", (_, response) => response.writeHead(200, { "Set-Cookie": "theme=dark" }).end("set"));
  app.get("/news", (_, response) => response.writeHead(200, PUBLIC).end("news"));
  app.get("/greeting", (request, response) => {
    response.write("Hello ");
    response.end(request.session.name);
  });
  app.get("/late", (request, response) => {
    response.write("begun");
    request.session.name = "Late";
    response.end();
  });
  app.get("/twice", (request, response) => {
    response.send("first");
    response.statusCode = 418;
    request.session.name = "Mallory";
    response.status(403).cookie("granted", "yes").send("the second response");
  });
  app.use((error: Error, _: express.Request, __: express.Response, next: express.NextFunction) => {
    events.emit("failed", error);
    next(error);
  });
  const base = await listen(createServer(app));

  return async (cookies: Cookies, path = "", method = "GET") => {
    const pairs = Object.entries(cookies).map((pair) => pair.join("="));
    const headers = { cookie: pairs.join("; "), connection: "close" };
    const response = await fetch(`${base}/${path}`, { method, headers });
    events.emit("headers", response.headers);
    for (const line of response.headers.getSetCookie()) {
      events.emit("cookie", line);
      const [name, value] = line.split(/[=;]/);
      if (value) cookies[name] = value;
      else delete cookies[name];
    }
    const text = await response.text();
    return response.ok ? text : response.status;
  };
}

async function listen(server: Server) {
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

const [here, there] = await Promise.all(urls.map((url) => site(url)));

async function login(name = "Ann") {
  const cookies: Cookies = {};
  await here(cookies, `?regenerate&name=${name}`);
  return cookies;
}

/** Cuts replica 0 off during `work`. Before and afterwards, both replicas have the same updates. */
async function partition(work: () => Promise<void>) {
  await exchange();
  execFileSync(program, ["cluster", "--dir", directory, "cut", "rm0"]);
  await work().finally(() => execFileSync(program, ["cluster", "--dir", directory, "heal"]));
  await exchange();
}

async function exchange() {
  for (const [source, target] of [urls, [...urls].reverse()]) {
    const writer = new Client(source);
    await writer.delete("none");
    await new Client(target, { session: writer.session }).lookup("none");
  }
}

/** Lets the store see a later time at the members, which do not expire anything meanwhile. */
function setMembersAhead(mock: MockTracker, aheadMs: () => number) {
  const clock = Object.getPrototypeOf(Reflect.get(new Client(urls), "clock"));
  const { now } = clock;
  mock.method(clock, "now", function (this: unknown) {
    return now.call(this) + aheadMs();
  });
}

// ---- the cookie ----

test("a visitor without a session gets no cookie", async () => {
  const cookies = {};

  assert.deepEqual([await here(cookies), cookies], ["nobody", {}]);
});

test("the only cookie has the application's name and options", async () => {
  const page = await site(urls[0], { name: "shop", genid: () => "a.b", cookie: { sameSite: "strict" } });
  const [cookies, sent] = [{}, once(events, "cookie")];

  await page(cookies, "?name=Ann");

  assert.match((await sent)[0], /^shop=s%3Aa\.b\.cw[^;]+; Path=\/; HttpOnly; SameSite=Strict$/);
  assert.deepEqual(
    [Object.keys(cookies), await page(cookies), await page(cookies, "id")],
    [["shop"], "Ann", "a.b"],
  );
});

test("a secure cookie is not sent over plain HTTP", async () => {
  const page = await site(urls[0], { cookie: { secure: true } });
  const cookies = {};

  assert.deepEqual([await page(cookies, "?name=Ann"), cookies], ["Ann", {}]);
});

test("only a rolling cookie is sent without a save", async () => {
  for (const rolling of [false, true]) {
    const [page, ann] = [await site(urls[0], { rolling }), await login()];
    let count = 0;
    events.on("cookie", () => count++);

    await page(ann);

    events.removeAllListeners("cookie");
    assert.deepEqual([count, await page(ann)], [Number(rolling), "Ann"]);
  }
});

test("old secrets and that of cookie-parser work", async () => {
  const [rotated, parsed] = [
    await site(urls[0], { secret: ["new", "test"] }),
    await site(urls[0], { secret: undefined }),
  ];
  const [ann, bob] = [await login(), {}];

  await parsed(bob, "?name=Bob");

  assert.deepEqual([await rotated(ann), await parsed(bob), await here(bob)], ["Ann", "Bob", "nobody"]);
});

test("a missing or forged token is no login", async () => {
  const [bob, ann] = [await login("Bob"), await login()];
  const [id, token, signature] = ann[SID].split(".");

  for (const parts of [[id, signature], [id, bob[SID].split(".")[1], signature], [id, token], ["%"]]) {
    assert.equal(await here({ [SID]: parts.join(".") }), "nobody");
  }
  assert.equal(await here(ann), "Ann");
});

test("the application's own cookies are kept", async () => {
  for (const path of ["cookie", "head"]) {
    const cookies: Cookies = {};

    await here(cookies, `${path}?name=Ann`);

    assert.deepEqual([cookies.theme, await there(cookies)], ["dark", "Ann"]);
  }
});

// ---- shared caches ----

/** Returns the headers of a page for all caches, and for a CDN. */
async function caching(cookies: Cookies, path: string, page = here): Promise<(string | null)[]> {
  const [[headers]] = await Promise.all([once(events, "headers"), page(cookies, path)]);
  return Object.keys(PUBLIC).map((name) => headers.get(name));
}

test("a response with the cookie is private", async () => {
  const rolling = await site(urls[0], { rolling: true });

  const found = [await caching({}, "news?count"), await caching(await login(), "news", rolling)];
  for (const path of ["?public&count", "news?count&compress", "?count&lastly", "logout?public"]) {
    found.push(await caching(await login(), path));
  }

  assert.deepEqual(found, Array(6).fill(["private, max-age=60", null]));
});

test("a response that can show the session is private", async () => {
  const ann = await login();

  for (const path of ["?public", "id?public", "?lastly"]) {
    assert.deepEqual(await caching(ann, path), ["private, max-age=60", null], path);
  }
  assert.deepEqual(await caching(ann, "greeting"), ["private", null]);
});

test("a response without the session stays public", async () => {
  const found = [await caching({}, "?public"), await caching(await login(), "news")];

  assert.deepEqual(found, Array(2).fill(Object.values(PUBLIC)));
});

test("the error of a failed save is not public", LIMIT, async () => {
  assert.deepEqual(await caching({}, "?public&huge"), [null, null]);
});

// ---- options ----

test("wrong options fail at the start", () => {
  const ofRedis = [{ prefix: 1 }, { ttl: 0 }, { ttl: "3" }, { disableTTL: true }, { serializer: JSON }];
  for (const wrong of [{ secret: [] }, { unset: "forget" }, { genid: 1 }, { store: {} }, ...ofRedis]) {
    assert.throws(() => sessions(session, new Client(urls), { ...OPTIONS, ...(wrong as object) }), TypeError);
  }
});

test("the options of connect-redis decide when a session expires", async ({ mock }) => {
  const cases: [Options, string][] = [
    [{ ttl: 1000, cookie: {} }, "Ann Ann nobody"],
    [{ ttl: 1000, cookie: {}, disableTouch: true }, "Ann nobody nobody"],
    [{ ttl: 1000, cookie: {}, disableTouch: true, resave: true }, "Ann Ann nobody"],
    [{ ttl: 1000, cookie: { maxAge: 2_000_000 } }, "Ann Ann Ann"],
    [{ ttl: ({ cookie }) => cookie.maxAge / 2000, cookie: { maxAge: 2_000_000 } }, "Ann Ann nobody"],
  ];
  let skippedMs = 0;
  setMembersAhead(mock, () => skippedMs);

  for (const [options, expected] of cases) {
    const [page, ann] = [await site(urls[0], options), {}];
    await page(ann, "?name=Ann");

    const names = [];
    for (const idleSeconds of [700, 700, 1001]) {
      skippedMs += idleSeconds * 1000;
      names.push(await page(ann));
    }
    assert.equal(names.join(" "), expected);
  }
});

test("a faulty function for ttl fails the request", async () => {
  const [page, ann] = [await site(urls[0], { ttl: (session) => session.missing }), await login()];

  assert.deepEqual([await page(ann), await page(ann, "?count"), await here(ann)], [500, 500, "Ann"]);
});

test("applications with another name or prefix share no session", async () => {
  const [named, prefixed] = [await site(urls[0], { name: "blog" }), await site(urls[0], { prefix: "blog/" })];
  const ann = await login();

  const names = [await named({ blog: ann[SID] }), await prefixed({ ...ann })];
  await prefixed({ ...ann }, "logout");

  assert.deepEqual([...names, await here(ann)], ["nobody", "nobody", "Ann"]);
});

test("an unset session ends only if the option says so", async () => {
  const [destroying, ann, bob] = [
    await site(urls[0], { unset: "destroy" }),
    await login(),
    await login("Bob"),
  ];

  await destroying({ ...ann }, "unset");
  await here({ ...bob }, "unset");

  assert.deepEqual([await here(ann), await here(bob)], ["nobody", "Bob"]);
});

// ---- responses ----

test("a streamed response carries the token", LIMIT, async () => {
  for (const path of ["stream?name=Ann", "stream?name=Ann&compress", "stream?name=Ann&precompress"]) {
    const cookies = {};

    assert.deepEqual([await here(cookies, path), await there(cookies)], ["ab", "Ann"]);
  }
});

test("a large stream continues after the save", LIMIT, async () => {
  for (const order of ["plain", "compress", "precompress"]) {
    assert.equal(String(await here({}, `large?name=Ann&${order}`)).length, 1_000_000);
  }
});

test("a second end is ignored", async () => {
  assert.deepEqual([await here({}, "end-twice"), await here({}, "end-twice?name=Ann")], ["first", "first"]);
});

test("a change during a stream is saved before its end", async () => {
  const ann = await login();

  assert.deepEqual([await here(ann, "late"), await here(ann)], ["begun", "Late"]);
});

test("a second response throws, and leaves the first intact", LIMIT, async () => {
  for (const path of ["twice", "twice?name=Anne"]) {
    const [ann, failed] = [await login(), once(events, "failed")];

    const text = await here(ann, path);

    assert.deepEqual(
      [text, (await failed)[0].code, Object.keys(ann)],
      ["first", "ERR_HTTP_HEADERS_SENT", [SID]],
    );
    assert.equal(await here(ann), path === "twice" ? "Ann" : "Anne");
  }
});

test("a failed save fails the request", LIMIT, async () => {
  for (const path of ["?huge", "?huge&save", "?huge&compress", "cookie?huge"]) {
    const ann = await login();

    assert.deepEqual([await here(ann, path), Object.keys(ann), await here(ann)], [500, [SID], "Ann"]);
  }
});

test("a session expires with its cookie", LIMIT, async ({ signal }) => {
  const ann = await login();

  await here(ann, "?touch=1");

  while ((await here({ ...ann })) !== "nobody") signal.throwIfAborted();
});

// ---- clocks ----

const HOUR_MS = 3_600_000;

/** Returns the errors of this machine's time of day and of the members' time, for the test to change. */
function wrongClocks(mock: MockTracker) {
  const aheadMs = { worker: 0, members: 0 };
  const { now } = Date;
  mock.method(Date, "now", () => now() + aheadMs.worker);
  setMembersAhead(mock, () => aheadMs.members);

  /** Returns the user shortly before and after the end of `maxAge`, without renewing the session. */
  const namesAroundExpiry = async (cookies: Cookies) => {
    const page = await site(urls[0], { disableTouch: true });
    const names = [];
    for (aheadMs.members of [500_000, 601_000]) names.push(await page({ ...cookies }));
    aheadMs.members = 0;
    return names;
  };
  return { aheadMs, namesAroundExpiry };
}

test("a wrong worker ends no session early or late", async ({ mock }) => {
  const { aheadMs, namesAroundExpiry } = wrongClocks(mock);
  const ann = await login();

  for (aheadMs.worker of [HOUR_MS, -HOUR_MS]) {
    assert.deepEqual(await namesAroundExpiry(ann), ["Ann", "nobody"]);
  }
});

test("a wrong worker saves and renews with right deadlines", async ({ mock }) => {
  const { aheadMs, namesAroundExpiry } = wrongClocks(mock);

  for (const errorMs of [HOUR_MS, -HOUR_MS]) {
    for (const path of ["?count", "?count&save", "?touch=600000"]) {
      const ann = await login();
      if (path.includes("touch")) await here(ann, "?touch=300000");

      aheadMs.worker = errorMs;
      await here(ann, path);
      aheadMs.worker = 0;

      const leftMinutes = Math.round(Number(await here(ann, "left")) / 60_000);
      assert.deepEqual([leftMinutes, ...(await namesAroundExpiry(ann))], [10, "Ann", "nobody"], path);
    }
  }
});

test("a jump during a request ends no session", async ({ mock }) => {
  const { aheadMs, namesAroundExpiry } = wrongClocks(mock);
  const ann = await login();
  const response = here(ann, "?slow&count&save");
  const [resume] = await once(events, "waits");

  aheadMs.worker = HOUR_MS;
  resume();
  await response;

  assert.deepEqual(await namesAroundExpiry(ann), ["Ann", "nobody"]);
});

test("the cookie of a wrong worker ends on time", async ({ mock }) => {
  const [expected, sent] = [Date.now() + OPTIONS.cookie.maxAge, once(events, "cookie")];
  wrongClocks(mock).aheadMs.worker = -HOUR_MS;

  await login();

  const [, maxAge, expires] = /Max-Age=(\d+);.*Expires=(.*?);/.exec((await sent)[0]) ?? [];
  assert.equal(maxAge, "600");
  assert.ok(Math.abs(Date.parse(expires) - expected) < 60_000, expires);
});

test("a worker that has slept sets and checks right deadlines", async ({ mock }) => {
  const { aheadMs, namesAroundExpiry } = wrongClocks(mock);
  const client = new Client(urls[0]);
  const [page, ann] = [await site(client), {}];
  // The monotonic clock misses the hour that has passed since the last token.
  const wake = () => {
    const token = tokenAt(Date.now() - HOUR_MS, "c5");
    const at = 1000 * process.uptime();
    Reflect.get(client, "clock").onToken(token, at, at, false);
  };

  wake();
  await page(ann, "?name=Ann");
  const names = await namesAroundExpiry(ann);
  wake();
  aheadMs.members = 601_000;

  assert.deepEqual([...names, await page(ann)], ["Ann", "nobody", "nobody"]);
});

/** Returns a token with this time. `flags` is its first byte. */
function tokenAt(timeMs: number, flags: string): string {
  const bits = timeMs.toString(2).padStart(42, "0");
  const groups = (bits.match(/.{7}/g) ?? []).map(
    (group, index) => Number.parseInt(group, 2) + (index && 0x80),
  );
  return `cw${flags}${"00".repeat(32)}${Buffer.from(groups.reverse()).toString("hex")}`;
}

test("only a fresh time from a member sets the clock", () => {
  const clock = Reflect.get(new Client(urls[0]), "clock");
  const responses: [string, number, number][] = [
    [tokenAt(9_000, "c5"), 2_000, 2_000],
    // These are slow, overtaken, and without a time.
    [tokenAt(9_000, "c5"), 2_000, 60_000],
    [tokenAt(5_000, "c5"), 1_000, 61_000],
    [tokenAt(0, "05"), 3_000, 3_000],
    // A gateway can have put its own time into the token of a query.
    [tokenAt(90_000, "45"), 4_000, 4_000],
  ];

  const states = responses.map((response) => {
    clock.onToken(...response, true);
    return [clock.offsetMs, clock.isInDoubt];
  });

  assert.deepEqual(states, [...Array(4).fill([7_000, false]), [7_000, true]]);
});

test("the time in a token follows its timeline and its period", () => {
  const clock = Reflect.get(new Client(urls[0]), "clock");
  // Three varints come between the signature and the time.
  const token = tokenAt(9_000, "f5").replace("00".repeat(32), (signature) => `${signature}87010203`);

  clock.onToken(token, 2_000, 2_000, true);

  assert.equal(clock.offsetMs, 7_000);
});

test("the own clock of a gateway ends no session", async ({ mock }) => {
  const client = new Client(urls[0]);
  const [page, ann] = [await site(client), {}];
  await page(ann, "?name=Ann");
  const clock = Reflect.get(client, "clock");
  const { onToken } = clock;
  const withWrongTime = (_: string, ...others: unknown[]) =>
    onToken.call(clock, tokenAt(Date.now() + HOUR_MS, "45"), ...others);

  mock.method(clock, "onToken", withWrongTime, { times: 1 });

  assert.deepEqual([await page(ann), clock.isInDoubt], ["Ann", false]);
});

test("tokens without a time are an error", async ({ mock }) => {
  const [client, ann] = [new Client(urls[0]), await login()];
  mock.method(Reflect.get(client, "clock"), "onToken", () => {});
  const [page, failed] = [await site(client), once(events, "failed")];

  assert.equal(await page(ann), 500);
  assert.match((await failed)[0].message, /no session token with a time/);
});

test("the time costs no request", async ({ mock }) => {
  const ann = await login();
  const [query, batch] = [mock.method(Client.prototype, "query"), mock.method(Client.prototype, "batch")];
  wrongClocks(mock).aheadMs.worker = HOUR_MS;

  const names = [await here(ann, "?count"), await here(ann)];

  assert.deepEqual([names, query.mock.callCount(), batch.mock.callCount()], [["Ann", "Ann"], 0, 1]);
});

// ---- faults ----

test("a slow request does not undo a logout", async () => {
  for (const change of ["name=Anne", "touch=900000"]) {
    const ann = await login();
    const response = here(ann, `?slow&${change}`);
    const [resume] = await once(events, "waits");

    await here({ ...ann }, "logout");
    resume();
    await response;

    assert.equal(await here(ann), "nobody");
  }
});

test("a request from before a login leaves the new cookie alone", async () => {
  const old = await login();
  await here({ ...old }, "?regenerate&name=Bob");

  assert.deepEqual([await here(old, "", "POST"), Object.keys(old)], ["nobody", [SID]]);
});

test("a partition undoes no logout and no save", async () => {
  const [left, regenerated, renamed] = [await login(), await login(), await login()];

  await partition(async () => {
    const browser = { ...left };
    await here(browser, "logout");
    await here({ ...regenerated }, "?regenerate");
    await here({ ...renamed }, "?name=Anne");
    assert.equal(await there(browser), "nobody");
    assert.equal(await there(left, "?touch=900000"), "Ann");
    assert.equal(await there(renamed, "?touch=900000"), "Ann");
    await there(regenerated, "?name=Anne");
  });

  const names = [await there(left), await there(regenerated), await there(renamed)];
  assert.deepEqual(names, ["nobody", "nobody", "Anne"]);
});

test("a slow server fails the request, and destroys nothing", async () => {
  const requests: string[] = [];
  const server = createServer((request, response) => {
    requests.push(request.url ?? "");
    response.writeHead(504, { "Retry-After": "600" });
    response.end(JSON.stringify({ code: "timeout", message: "", may_take_effect: false }));
  });
  const page = await site(await listen(server), { unset: "destroy" });
  const ann = await login();
  const browser = { ...ann };

  assert.deepEqual([await page(browser, "", "POST"), browser, requests], [500, ann, ["/v1/query"]]);
});

test("an unreachable save suspends only its login, until the heal", async () => {
  const eager = await site(urls[1], {
    saveUninitialized: true,
    resave: true,
    rolling: true,
    unset: "destroy",
  });
  const [ann, bob] = [await login(), await login("Bob")];

  await partition(async () => {
    await here(ann, "?name=Anne&buy=apple");
    const before = { ...ann };
    await there(ann, "", "HEAD");
    const names = await Promise.all([there(ann), eager(ann), there(ann, "", "OPTIONS"), there(bob)]);
    assert.deepEqual([names, ann], [["nobody", "nobody", "nobody", "Bob"], before]);
  });

  assert.equal(await there(ann, "all"), '{"name":"Anne","basket":["apple"]}');
});

test("a suspended session returns as a whole", async () => {
  const ann: Cookies = {};
  const both: Cookies = {};

  await partition(async () => {
    await here(ann, "?name=Ann");
    const sent = once(events, "cookie");
    await there(Object.assign(both, ann), "?name=Bob&count");

    assert.doesNotMatch((await sent)[0], /Expires/);
    assert.equal(await there(both, "all"), '{"name":"Bob","visits":1}');
    assert.equal(await here({ ...both }, "all"), '{"name":"Ann"}');
  });

  const sent = once(events, "cookie");
  assert.deepEqual([await there(both, "all"), both], ['{"name":"Ann"}', ann]);
  assert.match((await sent)[0], /Expires/);
});

test("only page views keep a suspended session", async () => {
  const [posted, deleted]: Cookies[] = [{}, {}];
  const copies: Cookies[] = [];

  await partition(async () => {
    await Promise.all([here(posted, "?name=Ann"), here(deleted, "?name=Ann")]);
    await there(deleted, "?count");
    copies.push({ ...posted }, { ...deleted });
    await Promise.all([there(posted, "", "POST"), there(deleted, "", "DELETE")]);
  });

  const found = await Promise.all([...copies, deleted].map((cookies) => here(cookies, "all")));
  assert.deepEqual([posted, found], [{}, ["{}", "{}", '{"visits":1}']]);
});

test("a stand-in can be suspended too", async ({ mock }) => {
  const { read } = Client.prototype;
  let codes: string[] = [];
  mock.method(Client.prototype, "read", function (this: Client, keys: string[]) {
    const code = codes.shift();
    return code ? Promise.reject(new ChinwagError(code, "")) : read.call(this, keys);
  });
  const afterErrors = (errors: string[], ...request: Parameters<typeof here>) => {
    codes = errors;
    return here(...request);
  };
  const both = await login();
  await afterErrors(["session_lost"], both, "?name=Bob");

  const viewed = { ...both };
  assert.equal(await afterErrors(["session_lost", "invalid_request"], viewed, "?count"), "nobody");
  assert.equal(await afterErrors(["session_lost", "timeout"], { ...both }, "", "POST"), 500);
  const failingWrite = mock.method(Client.prototype, "batch", () => Promise.reject(new Error("it hangs")));
  assert.equal(await afterErrors(["session_lost"], { ...both }, "", "POST"), 500);
  failingWrite.mock.restore();
  assert.equal(await here(viewed, "", "POST"), "Ann");

  await afterErrors(["session_lost", "session_lost"], { ...both }, "", "POST");
  assert.deepEqual([await here(both), await afterErrors(["session_lost"], both)], ["nobody", "nobody"]);
});

test("a session is suspended where its renewal is missing", async ({ mock }) => {
  const users = [await login(), await login(), await login()];
  const [viewed, posted, left] = users;

  await partition(async () => {
    for (const cookies of users) await here(cookies, "?touch=9000000");
    setMembersAhead(mock, () => OPTIONS.cookie.maxAge);

    assert.equal(await there(viewed, "?count"), "nobody");
    await there({ ...posted }, "", "POST");
    await there({ ...left }, "logout");
  });

  assert.deepEqual(await Promise.all(users.map((cookies) => here(cookies))), ["Ann", "nobody", "nobody"]);
});

test("a rolling cookie covers its last renewal", async () => {
  const [rolling, ann] = [await site(urls[0], { rolling: true }), await login()];

  await partition(async () => {
    await rolling(ann, "?touch=900000");

    assert.deepEqual([await there({ ...ann }), await here(ann)], ["nobody", "Ann"]);
  });
});

test("a logout or a new login ends a suspended session", async () => {
  const [left, replaced, generated]: Cookies[] = [{}, {}, {}];
  const copies: Cookies[] = [];

  await partition(async () => {
    await Promise.all([here(left, "?name=Ann"), here(replaced, "?name=Ann&buy=apple")]);
    await here(generated, "?name=Ann");
    copies.push({ ...left }, { ...replaced }, { ...generated });
    await there(generated, "?generate&name=Bob");
    const unset = await login();
    copies.push({ ...unset });
    await (await site(urls[1], { unset: "destroy" }))(unset, "unset");
    await Promise.all([there(left, "logout"), there(replaced, "?regenerate&name=Bob")]);
    assert.deepEqual([left, await there(replaced)], [{}, "Bob"]);
  });

  const names = await Promise.all(copies.map((cookies) => here(cookies)));
  assert.deepEqual([names, await here(replaced, "all")], [Array(4).fill("nobody"), '{"name":"Bob"}']);
});
