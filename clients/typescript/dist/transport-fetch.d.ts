import type { Scope } from "./time.js";
import { type HttpRequest, type HttpResponse, type Transport } from "./transport.js";
export declare class FetchTransport implements Transport {
    #private;
    readonly knowsAddresses = false;
    constructor(url: string, commonHeaders: Record<string, string>);
    send(request: HttpRequest, scope: Scope): Promise<HttpResponse>;
}
