// Sends the requests of script.rs with the JavaScript client, and prints each result as a line of JSON.

import { webcrypto } from "node:crypto";
import { createInterface } from "node:readline";
import { Client } from "../../../../../clients/typescript/index.js";

// Node.js 18 lacks this global.
globalThis.crypto ??= webcrypto;

function connect({ urls, token, seconds }, session = "") {
  return new Client(urls, { token, session, timeoutMs: 1000 * seconds });
}

async function send(client, { update, query }) {
  try {
    return update ? { id: (await client.update(update)).id } : { answer: await client.query(query) };
  } catch (error) {
    return { status: error.status, message: String(error), may_take_effect: error.mayTakeEffect };
  }
}

let lasting;
let settings;
for await (const line of createInterface({ input: process.stdin })) {
  const order = JSON.parse(line);
  // The time limit and the servers of a client are fixed, so another client continues the session.
  const wanted = JSON.stringify([order.seconds, [...order.urls].sort()]);
  if (wanted !== settings) {
    settings = wanted;
    lasting = connect(order, lasting?.session);
  }
  console.log(JSON.stringify(await send(order.mode === "New" ? connect(order) : lasting, order)));
}
