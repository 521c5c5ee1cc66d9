// Sends one request after another through chinwag's client or through ioredis.
//
// Usage: node load.mjs LIBRARY PORT. `Script` in benchmarks/loopback.py describes the input and the output.

import { createInterface } from "node:readline";

async function connect(library, port) {
  if (library === "chinwag") {
    const { Client } = await import("chinwag");
    return new Client([`http://127.0.0.1:${port}`]);
  }

  const { Redis } = await import("ioredis");
  const redis = new Redis(port, "127.0.0.1");
  return { get: (key) => redis.get(key), put: (key, value) => redis.set(key, value) };
}

async function sample(client, { work, entries, count, ms }) {
  let requests = 0;
  const begun = performance.now();

  while (requests < count && performance.now() < begun + ms) {
    const [key, value] = entries[requests % entries.length];
    if (work !== "get") {
      await client.put(key, value);
    } else if (!(await client.get(key))) {
      throw new Error(`key ${key} has no value`);
    }
    requests += 1;
  }

  return { per_second: (1000 * requests) / (performance.now() - begun) };
}

const client = await connect(process.argv[2], Number(process.argv[3]));
for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await sample(client, JSON.parse(line))));
}
process.exit();
