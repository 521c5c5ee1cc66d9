import { type Server } from "./server.js";
export declare class Timelines {
    #private;
    constructor(servers: readonly Server[]);
    /** Decides whether a session with the tokens `seen` may use a server that has answered with `token`. */
    mayUse(server: Server, token: string | undefined, seen: ReadonlySet<string>, timeoutMs: number): Promise<boolean>;
    /** Tells whether a server's token has the timeline of a session, so that `mayUse` need not ask anybody. */
    isOwn(token: string, seen: ReadonlySet<string>): boolean;
}
