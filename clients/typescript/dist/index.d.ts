export { Client } from "./client.js";
export { ChinwagError, DeclinedError, LockHeldError, LockLostError, OutcomeUnknownError, ReleaseUnconfirmedError, SessionLostError, UnavailableError, } from "./errors.js";
export type { Change, ClientOptions, Condition, Contact, ElementsEvent, Entry, Events, ExpiryOptions, Item, Lock, LockOptions, Notification, PageOptions, Pages, Part, PutOptions, ReadOptions, Receipt, ReplicaState, SessionOptions, Value, Watch, WatchEvent, WatchSelection, WriteOptions, } from "./types.js";
