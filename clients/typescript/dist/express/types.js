/// <reference types="node" preserve="true" />
// The parts of express-session that the store uses, so that this package does not depend on it.
export {};
