interface Rule {
    expected: string;
    test(value: unknown): boolean;
}
declare const OPTIONS: {
    after: {
        expected: string;
        test: (value: unknown) => value is string | null;
    };
    backward: Rule;
    conditions: {
        expected: string;
        test: (arg: any) => arg is any[];
    };
    context: Rule;
    failFast: Rule;
    fresh: Rule;
    ifAbsent: Rule;
    ifVersion: {
        expected: string;
        test: (value: unknown) => boolean;
    };
    limit: Rule;
    serviceVersion: Rule;
    session: {
        expected: string;
        test: (value: unknown) => boolean;
    };
    signal: {
        expected: string;
        test: (value: unknown) => value is AbortSignal;
    };
    since: Rule;
    timeoutMs: Rule;
    token: Rule;
    ttlMs: Rule;
    waitMs: {
        expected: string;
        test: (value: unknown) => boolean;
    };
};
/**
 * Validates and returns the options. It refuses unknown names and `undefined` values, because either could
 * silently turn a conditional write into an unconditional one.
 */
export declare function checkOptions<T extends object>(options: T, ...names: (keyof typeof OPTIONS)[]): T;
export declare function checkText(value: unknown, name: string): string;
export declare function checkTexts<T extends Record<string, string>>(fields: T): T;
export declare function checkArray<T>(value: T[], name: string): T[];
/** Returns a URL to which a path such as `/v1/query` can be appended. */
export declare function baseUrl(url: string): string;
/** Returns whether a value is an object without a class. It can come from another frame or VM context. */
export declare function isPlainObject(value: unknown): value is Record<string, unknown>;
export declare function invalid(name: string, value: unknown, expected: string): TypeError;
export {};
