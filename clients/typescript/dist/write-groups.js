// Sends the plain writes that a session begins in one turn of the event loop as one batch.
//
// writer.ts lets only one write of a key run at a time, so the writes of a group have different keys. None of
// them has ended when another one begins, so they are concurrent, and may take effect together.
import { ChinwagError } from "./errors.js";
import { maySucceedElsewhere } from "./problems.js";
import { endOfTurn, now } from "./time.js";
import { sendUpdate } from "./update.js";
/**
 * The most characters in the writes of a group. An update of this size reaches a peer in QUIC's first window,
 * and suits the lowest `value_bytes_max`. A write has at least 13, so a group stays below the 1,000 changes that
 * a batch can have.
 */
const LENGTH_MAX = 12_000;
export class WriteGroups {
    /** The groups that take further writes. */
    #open = new Map();
    /** Sends a write like `sendUpdate`. All writes of a kind must have the same options. */
    send(session, body, kind, options) {
        if (body.length > LENGTH_MAX)
            return sendUpdate(session, body, options);
        let group = this.#open.get(kind);
        if (group?.session !== session || group.length + body.length > LENGTH_MAX) {
            group = this.#begin(session, kind, options);
        }
        group.bodies.push(body);
        group.length += body.length;
        const { began } = group;
        return group.receipt.then((receipt) => receipt ? { ...receipt } : sendUpdate(session, body, { ...options, began }));
    }
    #begin(session, kind, options) {
        const bodies = [];
        const receipt = endOfTurn().then(() => {
            if (this.#open.get(kind) === group)
                this.#open.delete(kind);
            return bodies.length > 1
                ? sendBatch(session, bodies, options)
                : sendUpdate(session, bodies[0], options);
        });
        const group = { session, began: now(), bodies, length: 0, receipt };
        this.#open.set(kind, group);
        return group;
    }
}
/** Returns nothing after a refusal that may concern only some of the writes. */
async function sendBatch(session, bodies, options) {
    try {
        return await sendUpdate(session, `{"batch":{"conditions":[],"changes":[${bodies.join()}]}}`, options);
    }
    catch (error) {
        // While an attempt may take effect, a write that is sent alone could take effect twice.
        if (!(error instanceof ChinwagError) || error.mayTakeEffect)
            throw error;
        // Each write would meet a fault of the servers or of the session again.
        if (maySucceedElsewhere(error) || error.code === "session_lost")
            throw error;
        return undefined;
    }
}
