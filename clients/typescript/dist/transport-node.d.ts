import { type Scope } from "./time.js";
import { type HttpRequest, type HttpResponse, type Transport } from "./transport.js";
export declare class NodeTransport implements Transport {
    #private;
    readonly knowsAddresses = true;
    /** Returns the transport, or nothing if this runtime has no undici. */
    static create(url: string, commonHeaders: Record<string, string>): NodeTransport | undefined;
    private constructor();
    send(request: HttpRequest, scope: Scope): Promise<HttpResponse>;
}
