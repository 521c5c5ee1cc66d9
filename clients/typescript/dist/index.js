// The client of a chinwag cluster, for Node.js and browsers. All times are in milliseconds.
export { Client } from "./client.js";
export { ChinwagError, DeclinedError, LockHeldError, LockLostError, OutcomeUnknownError, ReleaseUnconfirmedError, SessionLostError, UnavailableError, } from "./errors.js";
