// Makes the idempotency keys by which a server recognises a retried update.
/** A series is retired at half of the server's greatest number, which leaves room for its last update. */
const REUSED_NUMBER_MAX = 2 ** 29;
/**
 * A series of idempotency keys.
 *
 * An idempotency key consists of the name of a series and a number. Replicas ignore numbers below the highest
 * one of a series, so each update in progress needs a series of its own.
 */
export class KeySeries {
    #name = randomName();
    #number = 0;
    get isExhausted() {
        return this.#number >= REUSED_NUMBER_MAX;
    }
    next() {
        this.#number++;
        return `${this.#name};n=${this.#number}`;
    }
}
/** The series that no update uses now. Reusing them keeps the server's executed operation table small. */
export class IdempotencyKeys {
    #idle = [];
    take() {
        return this.#idle.pop() ?? new KeySeries();
    }
    /** Takes back a series whose last update has a known outcome. */
    giveBack(series) {
        if (!series.isExhausted)
            this.#idle.push(series);
    }
}
export function randomName() {
    return Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(16)).join("-");
}
