// Makes calls with the JavaScript client, and prints each result as a line of JSON. It gets the requests of
// script.rs, or the calls of clients/rig.py, which have the names and the units of the Python client.

import { createInterface } from "node:readline";
import { Client, SessionLostError } from "../../../../../clients/typescript/index.js";

/** Returns a client with a named session, because the checks allow no new beginning. */
function connect({ urls, token, seconds }, session = "") {
  return new Client(urls, { token, session, timeoutMs: 1000 * seconds });
}

async function send(client, { update, query }) {
  try {
    if (update) return { id: (await client.update(update)).id };
    // As in the HTTP API, `next` stands beside the answer.
    const { next, ...answer } = await client.query(query);
    return { answer, next };
  } catch (error) {
    return { status: error.status, message: String(error), may_take_effect: error.mayTakeEffect };
  }
}

const objects = new Map();

async function resultOf({ on, call, args, options }) {
  const camel = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  const convert = ([name, value]) =>
    ["timeout", "ttl", "wait"].includes(name) ? [`${name}Ms`, 1000 * value] : [camel(name), value];
  if (Object.keys(options).length) args.push(Object.fromEntries(Object.entries(options).map(convert)));
  if (call === "connect") return new Client(...args);
  if (call === "resolve") args.push((values) => values.map(({ text }) => text).sort().join("+"));
  const object = objects.get(on);
  const member = object[camel(call)];
  const result = await (typeof member === "function" ? member.apply(object, args) : member);
  if (call !== "scan") return call === "next" ? result.value : result;
  const items = [];
  for await (const item of result) items.push(item);
  return items;
}

async function answer(order) {
  const { id, call } = order;
  const plain = (_, data) =>
    data instanceof Map ? Object.fromEntries(data) : data instanceof Set ? [...data] : data;
  try {
    const result = await resultOf(order);
    objects.set(id, result);
    const isObject = ["connect", "with_session", "lock", "watch", "subscribe"].includes(call);
    console.log(JSON.stringify({ id, result: isObject ? null : (result ?? null) }, plain));
  } catch (problem) {
    const { name, message, mayTakeEffect } = problem;
    let error = { TypeError: "Invalid", ChinwagError: "Error" }[name] ?? name.replace(/Error$/, "");
    if (problem instanceof SessionLostError && mayTakeEffect) error = `SessionLost and ${error}`;
    console.log(JSON.stringify({ id, error, message }));
  }
}

let lasting;
let settings;
for await (const line of createInterface({ input: process.stdin })) {
  const order = JSON.parse(line);
  if (order.call) {
    answer(order);
    continue;
  }
  // The time limit and the servers of a client are fixed, so another client continues the session.
  const wanted = JSON.stringify([order.seconds, [...order.urls].sort()]);
  if (wanted !== settings) {
    settings = wanted;
    lasting = connect(order, lasting?.session);
  }
  console.log(JSON.stringify(await send(order.mode === "New" ? connect(order) : lasting, order)));
}
