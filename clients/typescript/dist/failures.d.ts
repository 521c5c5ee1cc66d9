import type { Attempt } from "./attempt.js";
import type { ChinwagError } from "./errors.js";
import { type Server } from "./server.js";
export interface Failure {
    server: Server;
    error: ChinwagError;
    retryAt: number;
    /** How long the next attempt at this server tolerates silence. */
    stallTimeoutMs: number;
}
export declare class Failures {
    #private;
    constructor(servers: readonly Server[]);
    get mostInformative(): ChinwagError | undefined;
    add({ server, retryAt }: Attempt, error: ChinwagError): void;
    forget(server: Server): void;
    lastError(server: Server): ChinwagError | undefined;
    stallTimeoutMs(server: Server): number;
    retryAt(server: Server): number;
    /** Returns the failure of a server that cannot get the request's dependencies, if no other one can help. */
    witnessOfLoss(): Failure | undefined;
    /** Returns an error if all servers were tried, and waiting would only hold up the caller. */
    finalRefusal(isInDoubt?: boolean): ChinwagError | undefined;
}
