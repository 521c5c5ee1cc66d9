// The public types of arguments and results.
export {};
