/**
 * Holds back the output of a response until `work` is done, so that `work` can add headers.
 * @param fail Sends another response in place of the held one.
 */
export function beforeHeaders(response, work, fail) {
    const held = [];
    let isReleased = false;
    let owesDrain = false;
    async function release() {
        // Pretend that the headers are sent, so that Express does not start a second response meanwhile.
        Object.defineProperty(response, "headersSent", { value: true, configurable: true });
        try {
            await work();
        }
        finally {
            isReleased = true;
            Reflect.deleteProperty(response, "headersSent");
        }
        for (const call of held.splice(0))
            call();
        if (owesDrain && !response.writableNeedDrain)
            response.emit("drain");
    }
    for (const name of ["writeHead", "flushHeaders", "write", "end"]) {
        const original = response[name];
        response[name] = (...args) => {
            if (isReleased)
                return Reflect.apply(original, response, args);
            held.push(() => Reflect.apply(original, response, args));
            if (held.length === 1)
                release().catch(fail);
            owesDrain ||= name === "write";
            return name === "write" ? false : response;
        };
    }
}
