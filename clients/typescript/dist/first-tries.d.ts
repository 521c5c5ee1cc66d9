import type { Cluster } from "./cluster.js";
import { type QueryResult } from "./query.js";
import { type Server } from "./server.js";
import { type Session } from "./session.js";
type Result = QueryResult<unknown> | undefined;
export declare class FirstTries {
    #private;
    constructor(cluster: Cluster, server: Server);
    /** Tells whether a session's call needs no more than one request here, as far as the client knows. */
    suits(session: Session): boolean;
    /** Resolves to the answer, or to nothing if the query needs an ordinary call. */
    ask(session: Session, body: string): Promise<Result>;
}
export {};
