"""Edits the data of a running cluster on its page in a headless Chromium, and follows changes of others.

Arguments: the program `chinwag`, Chromium, and optionally a directory for screenshots.
"""

import json
import os
import subprocess
import sys
import tempfile

from chromium import PATIENCE, Chromium


def says(where, words):
    """An expression that tests whether an element contains these words."""
    return f"document.querySelector({json.dumps(where)})?.innerText.includes({json.dumps(words)})"


def save(page, key, text):
    page.evaluate(f"""{{ const {{ key, text }} = document.getElementById('edit').elements;
        key.value = {json.dumps(key)}; text.value = {json.dumps(text)};
        document.querySelector('#edit button').click(); }}""")
    page.wait(says("#done", f"Saved “{key}”"))


def main():
    program, chromium = sys.argv[1:3]
    pictures = sys.argv[3] if len(sys.argv) > 3 else None
    with tempfile.TemporaryDirectory() as directory:
        cluster = subprocess.Popen(
            [program, "cluster", "--service", "kv", "--json", "--dir", directory],
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        page = Chromium(chromium)
        try:
            api = json.loads(cluster.stdout.readline())["replicas"][0]["api"]
            command = [program, "update", "--config", os.path.join(directory, "cluster.toml")]
            others = lambda *words: subprocess.run([*command, *words], check=True, timeout=PATIENCE,
                                                   stdout=subprocess.DEVNULL)
            page.look(1280, 800)
            page.open(api.removesuffix("v1"))
            page.wait(says("#about", "No keys here"))
            for key, text in [("doors/front", "open"), ("doors/garage", "shut"), ("lamps/hall", "on <b>")]:
                save(page, key, text)
            page.wait(says("[data-key='lamps/hall']", "on <b>"))
            # Every replica receives the updates that the page has shown.
            page.wait("document.querySelectorAll('#replicas .stable').length === 3")

            # The change of another client appears without a reload, and is marked.
            page.wait("document.querySelectorAll('#entries .mark').length === 0")
            others("put", "doors/front", "ajar")
            page.wait(says("[data-key='doors/front']", "ajar"))
            page.wait("document.querySelector('[data-key=\"doors/front\"] .mark')")
            others("add", "visits", "3")
            page.wait(says("[data-key=visits]", "3"))

            # A click on a key fills the form, and the page can delete the key.
            page.evaluate("document.querySelector('[data-key=\"doors/garage\"] button').click()")
            assert page.evaluate("document.getElementById('edit').elements.text.value") == "shut"
            for name, width, dark in [("", 1280, False), ("-phone", 390, False)]:
                page.look(width, 800, dark)
                widest = page.evaluate("document.scrollingElement.scrollWidth")
                assert widest <= width, f"data{name}: {widest} pixels wide"
                if pictures:
                    page.picture(os.path.join(pictures, f"data{name}.png"))
            page.evaluate("document.getElementById('delete').click()")
            page.wait("!document.querySelector('[data-key=\"doors/garage\"]')")

            page.evaluate("""{ const { prefix } = document.getElementById('find').elements;
                prefix.value = 'lamps/'; prefix.dispatchEvent(new Event('input')); }""")
            page.wait("document.querySelectorAll('#entries tr').length === 1")
            assert page.problems == [], page.problems
            print("ok the data page: edits, changes of others, replicas, a phone")
        finally:
            page.close()
            cluster.terminate()
            cluster.wait(20)


main()
