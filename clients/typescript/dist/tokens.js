// Reads the timeline and the time in a session token. All its other parts are opaque.
/** The flags in the first byte of a token. */
const HAS_TIMELINE = 0x10;
const HAS_PERIOD = 0x20;
const HAS_TIME = 0x40;
const IS_FOR_UPDATE = 0x80;
/** The place in a token's text at which the varints begin: after `cw`, the flags and the signature. */
const VARINTS_AT = 68;
/** The most bytes in a varint, which are enough for 128 bits. */
const VARINT_BYTES_MAX = 19;
/** Returns the timeline of a token, or 0 if there is none. */
export function parseTimeline(token) {
    if (!(flagsOf(token) & HAS_TIMELINE))
        return 0n;
    return digitsOf(token, 0).reduceRight((number, digit) => (number << 7n) | BigInt(digit), 0n);
}
export function parseTime(token) {
    const flags = flagsOf(token);
    // The time follows the two numbers of the timeline, and the period.
    const index = (flags & HAS_TIMELINE ? 2 : 0) + (flags & HAS_PERIOD ? 1 : 0);
    const digits = flags & HAS_TIME ? digitsOf(token, index) : [];
    const issuedMs = digits.reduceRight((number, digit) => 128 * number + digit, 0);
    return { issuedMs, isForUpdate: (flags & IS_FOR_UPDATE) !== 0 };
}
function flagsOf(token) {
    return token.startsWith("cw") && token.length >= VARINTS_AT ? byteAt(token, 2) : 0;
}
/** Returns the digits of a token's varint in base 128, the lowest first, or none if it lacks that varint. */
function digitsOf(token, index) {
    const digits = [];
    let current = 0;
    for (let at = VARINTS_AT; at + 2 <= token.length && digits.length < VARINT_BYTES_MAX; at += 2) {
        const byte = byteAt(token, at);
        if (current === index)
            digits.push(byte & 0x7f);
        if (byte < 0x80 && current++ === index)
            return digits;
    }
    return [];
}
function byteAt(token, at) {
    return 16 * digitAt(token, at) + digitAt(token, at + 1);
}
/** Reads a hexadecimal digit. Each response needs a dozen, and `parseInt` would need a text for each. */
function digitAt(token, at) {
    const code = token.charCodeAt(at);
    return (code & 0xf) + (code > 0x39 ? 9 : 0);
}
