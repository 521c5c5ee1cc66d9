// The shop of shop.py for Express.
//
// Usage: node shop.mjs PORT. `STORE` is JSON with the name of the store and its addresses.

import { Client } from "chinwag";
import { sessions } from "chinwag/express";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

const SESSION_OPTIONS = {
  secret: "only for a benchmark",
  resave: false,
  saveUninitialized: false,
  cookie: { maxAge: 86_400_000 },
};

function onChinwag(addresses) {
  const client = new Client(addresses.map((address) => `http://${address}`));
  const write = (key, text, ttl_ms) => ({ write: { key: `cache/${key}`, value: { text }, ttl_ms } });

  return {
    sessions: sessions(session, client, SESSION_OPTIONS),
    async getMany(keys) {
      const items = await client.read(keys.map((key) => `cache/${key}`));
      return keys.map((key) => items.get(`cache/${key}`)?.values.at(-1).text);
    },
    setMany: (pairs, seconds) => client.batch(pairs.map(([key, text]) => write(key, text, 1000 * seconds))),
    count: (key) => client.add(key, 1, { ttlMs: 60_000 }).then(() => client.getCounter(key)),
  };
}

async function onValkey([address]) {
  const client = await createClient({ url: `redis://${address}` }).connect();

  return {
    sessions: session({ ...SESSION_OPTIONS, store: new RedisStore({ client }) }),
    getMany: (keys) => client.mGet(keys),
    setMany: (pairs, seconds) => Promise.all(pairs.map(([key, text]) => client.setEx(key, seconds, text))),
    count: (key) => Promise.all([client.incr(key), client.expire(key, 60, "NX")]).then(([count]) => count),
  };
}

async function cached(keys, seconds, compute) {
  const texts = await store.getMany(keys);

  const missing = keys.flatMap((key, index) => (texts[index] ? [] : [[key, JSON.stringify(compute(index))]]));
  if (missing.length) await store.setMany(missing, seconds);
  return texts.map((text, index) => (text ? JSON.parse(text) : compute(index)));
}

async function page({ session: { name, basket } }, response, cards = []) {
  const newMenu = () => ({ title: "Shop", links: ["home", "sale", "new", "help"] });
  const [menu] = await cached(["menu"], 3600, newMenu);

  const links = menu.links.map((link) => `<a href="/${link}">${link}</a>`).join("");
  const articles = cards.map(
    (one) => `<article><h2>${one.name}</h2><p>${one.text}</p><b>${one.cents}</b></article>`,
  );
  const greeting = `<p>Hello, ${name}. Basket: ${basket}.</p>`;
  response.send(`<title>${menu.title}</title><nav>${links}</nav>${greeting}${articles.join("")}`);
}

function card(number) {
  return { name: `Product ${number}`, text: "A fine thing for the home. ".repeat(8), cents: 100 + number };
}

const { name, addresses } = JSON.parse(process.env.STORE);
const store = name === "chinwag" ? onChinwag(addresses) : await onValkey(addresses);
const app = express().use(store.sessions);

app.get("/login", (request, response) =>
  request.session.regenerate(() => {
    Object.assign(request.session, { name: `user${Math.random()}`, basket: 0 });
    page(request, response);
  }),
);

app.get("/home", (request, response) => page(request, response));

app.get("/browse", async (request, response) => {
  const first = 10 * request.query.page;
  const keys = Array.from({ length: 10 }, (_, index) => `card/${first + index}`);
  await page(request, response, await cached(keys, 3600, (index) => card(first + index)));
});

app.get("/buy", (request, response) => {
  request.session.basket++;
  return page(request, response);
});

app.get("/search", async (request, response) => {
  if ((await store.count(`limit/${request.session.name}`)) > 1e6) return response.sendStatus(429);

  const [cards] = await cached([`search/${Math.random()}`], 60, () => [0, 1, 2].map(card));
  await page(request, response, cards);
});

app.listen(process.argv[2], "127.0.0.1");
