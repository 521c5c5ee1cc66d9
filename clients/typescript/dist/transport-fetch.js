// The transport for browsers, and for other runtimes without undici.
import { NotSentError, StaleConnectionError, } from "./transport.js";
export class FetchTransport {
    knowsAddresses = false;
    #url;
    #headers;
    constructor(url, commonHeaders) {
        this.#url = url;
        this.#headers = commonHeaders;
    }
    async send(request, scope) {
        // This is the last moment at which we know that nothing was sent, because `fetch` does not tell.
        if (scope.isClosed)
            throw new NotSentError();
        const controller = new AbortController();
        scope.onClose(() => controller.abort());
        const response = await fetch(this.#url + request.path, {
            method: request.method,
            headers: { ...this.#headers, ...request.headers },
            body: request.body,
            signal: controller.signal,
            // With a cache, a browser lets the second request for an address wait for the end of the first.
            cache: "no-store",
            redirect: "manual",
        }).catch((error) => {
            // `fetch` does not tell whether its connection was new.
            throw new StaleConnectionError(error);
        });
        const head = { status: response.status, headers: Object.fromEntries(response.headers) };
        if (request.isStreamed && response.ok && response.body) {
            return { ...head, body: "", stream: chunksOf(response.body.getReader()) };
        }
        return { ...head, body: await response.text() };
    }
}
/** Yields the text of a stream. Not all browsers can iterate over the stream itself. */
async function* chunksOf(reader) {
    const decoder = new TextDecoder();
    while (true) {
        const { done, value } = await reader.read();
        if (done)
            return;
        yield decoder.decode(value, { stream: true });
    }
}
