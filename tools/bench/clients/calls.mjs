// Makes calls through chinwag's client or through ioredis, and prints the processor time that they took.
//
// Usage: node calls.mjs LIBRARY. `Script` in benchmarks/calls/callers.py describes the input and the output.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "chinwag";
import { Redis } from "ioredis";

const TIMEOUT_MS = 120_000;
const TURN_MS = 10;

/** The client, with methods for the tasks in which a call needs the result of an earlier one. */
class Tasks extends Client {
  async popFromList(key) {
    for await (const { list } of this.elements(key, { limit: 1 })) await this.pull(key, list[0][0]);
  }

  takeTurn(key) {
    return this.withSession("").withLock(key, {}, () => sleep(TURN_MS));
  }

  async copyPrefix(prefix) {
    for await (const { kind } of this.watch({ prefix })) {
      if (kind === "complete") return;
    }
  }

  async pushAndWatch(key, values) {
    const remaining = [...values];
    for await (const _ of this.watchElements(key, { limit: 20, backward: true })) {
      if (!remaining.length) return;
      await this.push(key, remaining.shift());
    }
  }
}

/** Returns a function that turns a call of the input into a function without arguments. */
function connectToChinwag(port, token) {
  const origin = token ? "https://localhost" : "http://127.0.0.1";
  const client = new Tasks(`${origin}:${port}`, { timeoutMs: TIMEOUT_MS, ...(token && { token }) });
  const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());

  function prepare([method, values, options]) {
    const name = camelCase(method);
    const entries = Object.entries(options).map(([option, value]) =>
      option === "ttl" ? ["ttlMs", 1000 * value] : [camelCase(option), value],
    );
    const all = entries.length ? [...values, Object.fromEntries(entries)] : values;
    return () => client[name](...all);
  }
  return prepare;
}

function connectToValkey(port, hasTls) {
  const tls = hasTls ? { servername: "localhost" } : undefined;
  // Attempts to reach the server of an earlier group would cost time in this one.
  const redis = new Redis(port, "127.0.0.1", { tls, retryStrategy: null });

  function prepare([method, values, { binary }]) {
    if (method === "pipeline") {
      const commands = values.map(([name, ...rest]) => [name.toLowerCase(), ...rest]);
      return () => redis.pipeline(commands).exec();
    }
    const name = method.toLowerCase() + (binary ? "Buffer" : "");
    return () => redis[name](values);
  }
  return prepare;
}

async function run(steps, callers) {
  async function runShare(first) {
    for (let index = first; index < steps.length; index += callers) {
      for (const call of steps[index]) {
        const result = call();
        if (result[Symbol.asyncIterator]) for await (const _ of result);
        else await result;
      }
    }
  }

  const begun = process.cpuUsage();
  try {
    await Promise.all(Array.from({ length: callers }, (_, first) => runShare(first)));
  } catch (error) {
    if (error instanceof TypeError) return { absent: error.message };
    throw error;
  }
  const { user, system } = process.cpuUsage(begun);
  return { seconds: (user + system) / 1e6 };
}

function decodeBytes(_, value) {
  return value?.base64 === undefined ? value : Buffer.from(value.base64, "base64");
}

const connect = process.argv[2] === "chinwag" ? connectToChinwag : connectToValkey;
let connection;
for await (const line of createInterface({ input: process.stdin })) {
  const { port, token, steps, callers } = JSON.parse(line, decodeBytes);
  if (port !== connection?.port) {
    connection = { port, prepare: connect(port, token) };
  }
  const prepared = steps.map((step) => step.map(connection.prepare));
  console.log(JSON.stringify(await run(prepared, callers)));
}
process.exit();
