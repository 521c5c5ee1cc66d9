// Sends the writes of one client, and keeps those of the same key in the order of their calls.
import { UnavailableError } from "./errors.js";
import { toJson } from "./json.js";
import { LargeWrite } from "./large-write.js";
import { hasCode, isTransient } from "./problems.js";
import { summarise } from "./store.js";
import { now } from "./time.js";
import { sendUpdate } from "./update.js";
import { WriteGroups } from "./write-groups.js";
export class Writer {
    /** The last unfinished write of each whole key, and the later ones of each of its parts. */
    #keys = new Map();
    #parts = new Map();
    /** The unfinished deletions by prefix. */
    #deletions = new Map();
    #groups = new WriteGroups();
    /** Sends an operation after the earlier ones that change the same key, element or field. */
    write(session, operation, server) {
        const body = toJson(operation);
        const send = (options) => sendUpdate(session, body, { ...options, server });
        return this.#inOrder(session, summarise(operation), send);
    }
    /** Writes or deletes a whole key like `write`, but can share an update with concurrent calls. */
    writePlain(session, change) {
        // Another service can have operations of these names, and no batches.
        if (!session.cluster.isStore)
            return this.write(session, change);
        const summary = summarise(change);
        const large = LargeWrite.of(change);
        if (large)
            return this.#inOrder(session, summary, (options) => sendUpdate(session, large, options));
        const body = toJson(change);
        const kind = "delete" in change ? "deletion" : summary.isCheckable ? "lasting" : "expiring";
        // A write that has lost time in an outage must not pass its deadline on to a group.
        return this.#inOrder(session, summary, (options) => options.began === undefined
            ? this.#groups.send(session, body, kind, options)
            : sendUpdate(session, body, options));
    }
    #inOrder(session, summary, send) {
        const options = {
            purpose: summary.isCausal ? "causal requests" : "ordered requests",
            isCheckable: summary.isCheckable && session.cluster.isStore,
        };
        const predecessors = this.#predecessors(summary);
        const result = predecessors.length ? sendAfter(predecessors, session, options, send) : send(options);
        const forget = (error) => {
            this.#forget(pending, summary);
            return error;
        };
        const pending = result.then(() => forget(), forget);
        this.#remember(pending, summary);
        return result;
    }
    #predecessors({ targets, deletedPrefixes }) {
        const hasDeletions = deletedPrefixes.length > 0 || this.#deletions.size > 0;
        if (!hasDeletions && !targets.some(({ key }) => this.#keys.has(key) || this.#parts.has(key)))
            return [];
        const earlier = new Set();
        const addWritesOf = (key, part) => {
            const parts = this.#parts.get(key);
            const ofParts = part === null ? (parts?.values() ?? []) : [parts?.get(part)];
            for (const write of [this.#keys.get(key), ...ofParts]) {
                if (write !== undefined)
                    earlier.add(write);
            }
        };
        for (const { key, part } of targets) {
            addWritesOf(key, part);
            for (const [deletion, prefixes] of this.#deletions) {
                if (prefixes.some((prefix) => key.startsWith(prefix)))
                    earlier.add(deletion);
            }
        }
        for (const prefix of deletedPrefixes) {
            for (const key of [...this.#keys.keys(), ...this.#parts.keys()]) {
                if (key.startsWith(prefix))
                    addWritesOf(key, null);
            }
        }
        return [...earlier];
    }
    #remember(write, { targets, deletedPrefixes }) {
        for (const { key, part } of targets) {
            if (part === null) {
                // A write of the whole key follows those of all parts, so later writes need to wait only for it.
                this.#parts.delete(key);
                this.#keys.set(key, write);
            }
            else {
                if (!this.#parts.has(key))
                    this.#parts.set(key, new Map());
                this.#parts.get(key)?.set(part, write);
            }
        }
        if (deletedPrefixes.length)
            this.#deletions.set(write, deletedPrefixes);
    }
    #forget(write, { targets }) {
        for (const { key, part } of targets) {
            const parts = this.#parts.get(key);
            if (part === null) {
                if (this.#keys.get(key) === write)
                    this.#keys.delete(key);
            }
            else if (parts?.get(part) === write) {
                parts.delete(part);
                if (!parts.size)
                    this.#parts.delete(key);
            }
        }
        this.#deletions.delete(write);
    }
}
async function sendAfter(predecessors, session, options, send) {
    const began = now();
    const errors = await Promise.all(predecessors);
    // Time in the queue counts towards the timeout only if an earlier write failed in an outage. So a long
    // queue does not time out while it makes progress, but fails quickly when the cluster is down.
    if (!errors.some(isTransient))
        return send(options);
    if (now() >= began + session.timeoutMs && errors.some((error) => hasCode(error, "overloaded"))) {
        const message = "the time ran out behind earlier writes of the same key: start fewer at once";
        throw new UnavailableError("overloaded", message);
    }
    return send({ ...options, began });
}
