// Keeps a response out of shared caches. visit.ts decides which responses belong to one user.

import type { OutgoingHttpHeader, ServerResponse } from "node:http";

/** The headers that a CDN or a proxy obeys in preference to `Cache-Control`. */
export const SHARED_CACHE_HEADER = /^(.+-cache-control|(edge|surrogate)-control|x-accel-expires)$/i;

/** The directives of `Cache-Control` that admit shared caches, as even `private="NAME"` does. */
const SHARED_CACHE_DIRECTIVE = /^(public|private|s-maxage)\s*(=|$)/i;

/** Forbids shared caches to store a response. The directives for the browser's own cache remain. */
export function makePrivate(response: ServerResponse): void {
  // Earlier middleware can still set headers, because its wrapper of `writeHead` runs after ours.
  const { setHeader } = response;
  response.setHeader = (name, value) => {
    if (SHARED_CACHE_HEADER.test(name)) return response;
    return setHeader.call(response, name, /^cache-control$/i.test(name) ? privateForm(value) : value);
  };

  for (const name of response.getHeaderNames()) {
    if (SHARED_CACHE_HEADER.test(name)) response.removeHeader(name);
  }
  response.setHeader("Cache-Control", response.getHeader("Cache-Control") ?? "");
}

function privateForm(cacheControl: OutgoingHttpHeader | readonly string[]): string {
  const directives = String(cacheControl).match(/("[^"]*"|[^,])+/g) ?? [];
  const kept = directives.map((one) => one.trim()).filter((one) => one && !SHARED_CACHE_DIRECTIVE.test(one));
  return (kept.includes("no-store") ? kept : ["private", ...kept]).join(", ");
}
