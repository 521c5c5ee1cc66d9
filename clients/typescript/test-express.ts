// Tests the store with Express and express-session: node test-express.js PROGRAM DIRECTORY URL URL
// DIRECTORY belongs to `chinwag cluster --watch`, and the URLs to its replicas 0 and 1.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { EventEmitter, once } from "node:events";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { test } from "node:test";
import { Client } from "chinwag";
import { sessions } from "chinwag/express";
import express from "express";
import session from "express-session";

declare module "express-session" {
  interface SessionData {
    name: string;
  }
}

type Cookies = Record<string, string>;

const [program, directory, ...urls] = process.argv.slice(2);
const TOKEN = "connect.sid.token";
const slow = new EventEmitter();

/** Starts an application, and returns a function that requests a page and updates the cookies. */
async function site(url: string) {
  const app = express().set("env", "test");
  const options = { secret: "test", resave: false, saveUninitialized: false, cookie: { maxAge: 600_000 } };
  app.use(sessions(session, new Client(url), options));
  app.use(async (request, _, next) => {
    if ("slow" in request.query) await new Promise((resume) => slow.emit("waits", resume));
    if ("regenerate" in request.query) await new Promise((done) => request.session.regenerate(done));
    if ("touch" in request.query) request.session.cookie.maxAge = Number(request.query.touch);
    if ("name" in request.query) request.session.name = String(request.query.name);
    if ("huge" in request.query) request.session.name = "x".repeat(1_100_000);
    next();
  });
  app.get("/", (request, response) => response.send(request.session.name ?? "nobody"));
  app.get("/stream", (_, response) => Readable.from(["a", "b"]).pipe(response.writeHead(200)));
  app.get("/logout", (request, response) => request.session.destroy(() => response.end()));
  const server = app.listen(0, "127.0.0.1").unref();
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;

  return async (cookies: Cookies, path = "") => {
    const pairs = Object.entries(cookies).map((pair) => pair.join("="));
    const headers = { cookie: pairs.join("; "), connection: "close" };
    const response = await fetch(`http://127.0.0.1:${port}/${path}`, { headers });
    for (const line of response.headers.getSetCookie()) {
      assert.match(line, /HttpOnly/);
      const [name, value] = line.split(/[=;]/);
      cookies[name] = value;
    }
    const text = await response.text();
    return response.ok ? text : response.status;
  };
}

const [here, there] = await Promise.all(urls.map(site));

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

test("a visitor without a session gets no cookie", async () => {
  const cookies = {};

  assert.deepEqual([await here(cookies), cookies], ["nobody", {}]);
});

test("a streamed response carries the token", async () => {
  const cookies = {};

  assert.deepEqual([await here(cookies, "stream?name=Ann"), await there(cookies)], ["ab", "Ann"]);
});

test("a failed save fails the request", async () => {
  const ann = await login();

  assert.deepEqual([await here(ann, "?huge"), await here(ann)], [500, "Ann"]);
});

test("a missing or forged token is no login", async () => {
  const [bob, ann] = [await login("Bob"), await login()];

  for (const token of ["", "%", "ä.ä", bob[TOKEN], ann[TOKEN].slice(1)]) {
    assert.equal(await here({ ...ann, [TOKEN]: token }), "nobody");
  }
  assert.equal(await here({ "connect.sid": ann["connect.sid"] }), "nobody");
  assert.equal(await here(ann), "Ann");
});

test("a session expires with its cookie", { timeout: 60_000 }, async ({ signal }) => {
  const ann = await login();

  await here(ann, "?touch=1");

  while ((await here({ ...ann })) !== "nobody") signal.throwIfAborted();
});

test("a slow request does not undo a logout", async () => {
  for (const change of ["name=Anne", "touch=900000"]) {
    const ann = await login();
    const response = here(ann, `?slow&${change}`);
    const [resume] = await once(slow, "waits");

    await here({ ...ann }, "logout");
    resume();
    await response;

    assert.equal(await here(ann), "nobody");
  }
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

test("an unreachable token ends only its login", async () => {
  const [ann, bob] = [await login(), await login("Bob")];

  await partition(async () => {
    await here(ann, "?name=Anne");
    assert.deepEqual([await there({ ...ann }), await there(bob)], ["nobody", "Bob"]);
  });

  assert.equal(await here(ann), "nobody");
});
