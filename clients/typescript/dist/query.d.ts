import { type CallOptions } from "./failover.js";
import type { Session } from "./session.js";
import type { ReadOptions, ReplicaState, Value } from "./types.js";
export interface QueryResult<Answer> {
    answer: Answer;
    context: string;
    /** Only for a page of the store's keys: the `after` of the next page, or null on the last one. */
    next?: string | null;
}
/** Sends the JSON of a query that needs no quorum. It can share a request with concurrent ones. */
export declare function shareQuery<Answer>(session: Session, body: string): Promise<QueryResult<Answer>>;
/** Makes the ordinary call for the JSON of a query. */
export declare function sendQuery<Answer>(session: Session, body: string, options: CallOptions & ReadOptions): Promise<QueryResult<Answer>>;
/** Returns the value of a key that was large before, which `path` can have without JSON. */
export declare function getLarge(session: Session, body: string, path: string): Promise<Value | undefined>;
export declare function askReplicas(session: Session): Promise<ReplicaState[]>;
