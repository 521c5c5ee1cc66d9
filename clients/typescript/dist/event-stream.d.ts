import type { Attempt } from "./attempt.js";
import type { HttpResponse } from "./transport.js";
export interface ServerEvent {
    /** The name that the server has given, `message` by default, or `comment` for a heartbeat. */
    name: string;
    data?: unknown;
}
export declare function eventsOf(response: HttpResponse, attempt: Attempt): AsyncGenerator<ServerEvent>;
