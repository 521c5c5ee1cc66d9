import type { ServerResponse } from "node:http";
/** The headers that a CDN or a proxy obeys in preference to `Cache-Control`. */
export declare const SHARED_CACHE_HEADER: RegExp;
/** Forbids shared caches to store a response. The directives for the browser's own cache remain. */
export declare function makePrivate(response: ServerResponse): void;
