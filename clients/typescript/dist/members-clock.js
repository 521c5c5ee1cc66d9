// The time of day of the cluster's members, which a client learns from the session tokens in responses.
//
// It never reads this machine's time of day. express/stored-session.ts asks for a token when the clock needs one.
import { now } from "./time.js";
import { parseTime } from "./tokens.js";
/** Two readings of a time of day can differ by this much without showing that a clock is wrong. */
export const TOLERANCE_MS = 1_000;
/** A token's time can be this much too early, because it is rounded down and the server gets it late. */
const TOKEN_DELAY_MS = 10;
/**
 * The monotonic clock plus an offset, which each response corrects.
 *
 * A machine that sleeps stops its monotonic clock, so the time is too early until the next response.
 */
export class MembersClock {
    #offsetMs = Number.NaN;
    #isInDoubt = true;
    /** The start of the latest request for which a server has asked a member for the time. */
    #askedAt = -Infinity;
    /** The members' time minus the monotonic clock. It is NaN until the first reading. */
    get offsetMs() {
        return this.#offsetMs;
    }
    /** Whether the time is unknown, or a token has contradicted it. A query without tokens settles that. */
    get isInDoubt() {
        return this.#isInDoubt;
    }
    /** Returns the whole milliseconds since 1970. */
    now() {
        return Math.floor(now() + this.#offsetMs);
    }
    /** Takes the time from the token of a response. `hadTokens` tells whether its request carried any. */
    onToken(token, sentAt, arrivedAt, hadTokens) {
        const { issuedMs, isForUpdate } = parseTime(token);
        if (!issuedMs || sentAt < this.#askedAt)
            return;
        // The token was issued during the request, so a slow response says little.
        const [least, most] = [issuedMs - arrivedAt, issuedMs + TOKEN_DELAY_MS - sentAt];
        const offsetMs = Math.min(Math.max(this.#offsetMs, least), most);
        const isConsistent = Math.abs(offsetMs - this.#offsetMs) < TOLERANCE_MS;
        if (isForUpdate || !hadTokens) {
            // The server has just asked a member.
            this.#offsetMs = isConsistent ? offsetMs : least;
            this.#isInDoubt = false;
            this.#askedAt = sentAt;
        }
        else if (isConsistent) {
            this.#offsetMs = offsetMs;
        }
        else {
            // Either side can be wrong, because a server that has not asked a member uses its own clock.
            this.#isInDoubt = true;
        }
    }
}
