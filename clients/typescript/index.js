// The entry for pages and scripts that import the client by its path, without a package manager.
export * from "./dist/index.js";
