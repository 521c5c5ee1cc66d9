// Reads the timeline and the time in a session token. All its other parts are opaque.
/** The flags in the first byte of a token. */
const HAS_TIMELINE = 0x10;
const HAS_PERIOD = 0x20;
const HAS_TIME = 0x40;
const IS_FOR_UPDATE = 0x80;
const VARINT = "(?:[89a-f][0-9a-f]){0,18}[0-7][0-9a-f]";
/** The flags of a token, and the first four varints after its signature, as far as it has them. */
const TOKEN = new RegExp(`^cw([0-9a-f]{2}).{64}${`(${VARINT})?`.repeat(4)}`);
/** Returns the timeline of a token, or 0 if there is none. */
export function parseTimeline(token) {
    const { flags, varints } = split(token);
    return flags & HAS_TIMELINE ? decode(varints[0]) : 0n;
}
export function parseTime(token) {
    const { flags, varints } = split(token);
    // The time follows the two numbers of the timeline, and the period.
    const index = (flags & HAS_TIMELINE ? 2 : 0) + (flags & HAS_PERIOD ? 1 : 0);
    const issuedMs = flags & HAS_TIME ? Number(decode(varints[index])) : 0;
    return { issuedMs, isForUpdate: (flags & IS_FOR_UPDATE) !== 0 };
}
function split(token) {
    const [, flags = "0", ...varints] = TOKEN.exec(token) ?? [];
    return { flags: Number.parseInt(flags, 16), varints };
}
function decode(varint = "") {
    let number = 0n;
    for (let end = varint.length; end > 0; end -= 2) {
        const byte = BigInt(`0x${varint.slice(end - 2, end)}`);
        number = (number << 7n) | (byte & 0x7fn);
    }
    return number;
}
