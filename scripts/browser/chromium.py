"""Drives a headless Chromium over its debugging pipe, with the standard library alone."""

import base64
import json
import os
import select
import shutil
import subprocess
import tempfile
import time

# Timeout in seconds. It is long because the machine may be busy.
TIMEOUT = 90

# The bits of the modifier keys.
ALT, CTRL, META = 1, 2, 4


def says(where, words):
    """An expression that tests whether an element contains these words."""
    return f"document.querySelector({json.dumps(where)})?.innerText.includes({json.dumps(words)})"


def marks_as_old(page, *parts):
    """Waits until a page says that its server does not answer, and checks that these parts are grey."""
    page.wait(says("#about", "The server does not answer"))
    page.wait(says("#about", "s old."))
    for part in parts:
        grey = page.evaluate(f"getComputedStyle(document.querySelector({json.dumps(part)})).filter")
        assert grey == "grayscale(1)", f"{part}: {grey}"


class Chromium:
    """A browser with one page."""

    def __init__(self, program):
        self.profile = tempfile.mkdtemp(prefix="chinwag-browser-")
        theirs_in, self.out = os.pipe()
        self.input, theirs_out = os.pipe()
        # The browser reads commands from descriptor 3 and writes answers to 4.
        command = [
            "bash", "-c", f'exec "$0" "$@" 3<&{theirs_in} 4>&{theirs_out}', program,
            "--headless=new", "--remote-debugging-pipe", "--no-sandbox", "--disable-gpu",
            "--disable-dev-shm-usage", "--no-first-run", "--hide-scrollbars",
            f"--user-data-dir={self.profile}", "about:blank",
        ]
        self.process = subprocess.Popen(
            command, pass_fds=(theirs_in, theirs_out),
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        os.close(theirs_in)
        os.close(theirs_out)
        self.number, self.read, self.session = 0, b"", None
        self.problems = []
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log"):
            self.call(f"{domain}.enable")

    def call(self, method, **params):
        """Sends a command and waits for its answer."""
        self.number += 1
        message = {"id": self.number, "method": method, "params": params}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.out, json.dumps(message).encode() + b"\0")
        until = time.monotonic() + TIMEOUT
        while True:
            answer = self.next(until)
            if answer.get("id") == self.number:
                if "error" in answer:
                    raise RuntimeError(f"{method}: {answer['error']}")
                return answer["result"]
            self.note(answer)

    def next(self, until):
        """The next message of the browser."""
        while b"\0" not in self.read:
            left = until - time.monotonic()
            if left <= 0 or not select.select([self.input], [], [], left)[0]:
                raise TimeoutError("the browser does not answer")
            some = os.read(self.input, 1 << 16)
            if not some:
                raise RuntimeError("the browser has ended")
            self.read += some
        message, self.read = self.read.split(b"\0", 1)
        return json.loads(message)

    def note(self, event):
        """Records the errors of the page."""
        params = event.get("params", {})
        if event.get("method") == "Runtime.exceptionThrown":
            details = params["exceptionDetails"]
            self.problems.append(details.get("exception", {}).get("description", details["text"]))
        if event.get("method") == "Log.entryAdded" and params["entry"]["level"] == "error":
            self.problems.append(f"{params['entry']['text']} {params['entry'].get('url', '')}")

    def evaluate(self, script):
        """The value of an expression on the page."""
        answer = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in answer:
            raise RuntimeError(f"{script}: {answer['exceptionDetails']}")
        return answer["result"].get("value")

    def wait(self, script):
        """Waits until an expression is true. While a page loads, it may have no value."""
        until, why = time.monotonic() + TIMEOUT, ""
        while time.monotonic() < until:
            try:
                if self.evaluate(f"!!({script})"):
                    return
            except RuntimeError as error:
                why = str(error)
            time.sleep(0.05)
        raise TimeoutError(f"never true: {script} {why}; the page complained of {self.problems}")

    def open(self, address):
        """Opens a URL. A change of only the fragment does not reload the page."""
        self.call("Page.navigate", url=address)

    def look(self, width, height, dark=False):
        """Sets the size of the window, and light or dark."""
        self.call("Emulation.setDeviceMetricsOverride",
                  width=width, height=height, deviceScaleFactor=1, mobile=width < 600)
        scheme = "dark" if dark else "light"
        self.call("Emulation.setEmulatedMedia",
                  features=[{"name": "prefers-color-scheme", "value": scheme}])

    def click(self, where):
        """Clicks on the element with this selector."""
        self.evaluate(f"document.querySelector({json.dumps(where)}).click()")

    def fill(self, where, text):
        """Replaces the text of the field with this selector."""
        self.evaluate(f"""{{ const field = document.querySelector({json.dumps(where)});
            field.value = {json.dumps(text)}; field.dispatchEvent(new Event('input')); }}""")

    def press(self, key, modifiers=0):
        """Presses a key, together with modifiers such as `CTRL`."""
        text = {"text": key} if len(key) == 1 and not modifiers else {}
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, modifiers=modifiers, **text)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, modifiers=modifiers)

    def picture(self, path):
        """Writes a screenshot to a PNG file."""
        data = self.call("Page.captureScreenshot", format="png")["data"]
        with open(path, "wb") as file:
            file.write(base64.b64decode(data))

    def close(self):
        """Stops the browser and removes its temporary files."""
        self.process.terminate()
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        shutil.rmtree(self.profile, ignore_errors=True)
