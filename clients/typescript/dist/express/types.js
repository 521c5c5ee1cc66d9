// The parts of express-session that the store uses, so that this package depends on no other.
export {};
