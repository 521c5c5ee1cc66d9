"""Edits the data of a running cluster on its page in a headless Chromium, and follows changes of others.

Arguments: the program `chinwag`, Chromium, and optionally a directory for screenshots.
"""

import json
import os
import sys

from chromium import Chromium, says
from servers import FULL_TOKEN, LIMITED_TOKEN, ROOT, Servers, until

sys.path.insert(0, os.path.join(ROOT, "clients", "python"))
from chinwag import Client

FORM = "document.getElementById('edit').elements"


def row(key):
    return f"[data-key={json.dumps(key)}]"


def save(page, key, text):
    page.fill("#edit [name=key]", key)
    page.fill("#edit [name=text]", text)
    page.click("#save")
    page.wait(says("#done", f"Saved “{key}”"))


def choose(page, key, words):
    """Clicks on a key as soon as its row has these words."""
    page.wait(says(row(key), words))
    page.click(f"{row(key)} button")


def answer(page, question, button):
    page.wait("document.getElementById('confirm').open && " + says("#question", question))
    page.click(button)


def edits_and_follows(page, other, pictures):
    page.wait(says("#about", "No keys here"))
    for key, text in [("doors/front", "open"), ("doors/garage", "shut"), ("lamps/hall", "on <b>")]:
        save(page, key, text)
    other.put("logo", b"\x89PNG\r\n\x1a\n")
    other.put("notes", "Water the plants on Monday and on Thursday. " * 46)
    other.put("presence/ann", "in the kitchen", ttl=3600)
    other.batch({"insert": {"key": "shopping", "element": element}} for element in ("bread", "milk"))
    page.wait(says(row("lamps/hall"), "on <b>"))
    # Every replica receives the updates that the page has shown.
    page.wait("document.querySelectorAll('#replicas .stable').length === 3")

    # Values show their kind, and a long one takes a few lines.
    for key, kind in [("logo", "8 bytes"), ("notes", "2,024 characters"), ("presence/ann", "time to live 3600 s"),
                      ("shopping", "set of 2")]:
        page.wait(says(f"{row(key)} .kind", kind))
    assert page.evaluate(f"document.querySelector('{row('notes')}').offsetHeight") < 100

    # The change of another client appears without a reload, and is marked. The focus and the selection stay.
    page.wait("document.querySelectorAll('#entries .mark').length === 0")
    page.evaluate(f"""document.querySelector('{row("doors/front")} button').focus();
        getSelection().selectAllChildren(document.querySelector('{row("lamps/hall")} .content'))""")
    other.put("doors/front", "ajar")
    other.update({"add": {"key": "visits", "amount": 42}})
    page.wait(says(row("doors/front"), "ajar"))
    page.wait(f"document.querySelector('{row('doors/front')} .mark')")
    page.wait(says(row("visits"), "42"))
    kept = page.evaluate("[document.activeElement.textContent, String(getSelection())]")
    assert kept == ["doors/front", "on <b>"], kept

    # A click on a key fills the form.
    choose(page, "doors/garage", "shut")
    assert page.evaluate(f"{FORM}.text.value") == "shut"
    for name, width, dark in [("", 1280, False), ("-phone", 390, False)]:
        page.look(width, 600, dark)
        widest = page.evaluate("document.scrollingElement.scrollWidth")
        assert widest <= width, f"data{name}: {widest} pixels wide"
        if pictures:
            page.picture(os.path.join(pictures, f"data{name}.png"))


def asks_before_it_destroys(page, url):
    page.click("#delete")
    answer(page, "Delete “doors/garage”?", "#no")

    # A counter cannot be saved as a text by accident, whether its key was chosen or typed.
    choose(page, "visits", "42")
    assert page.evaluate("document.getElementById('save').disabled")
    save(page, "lamps/porch", "off")
    page.fill("#edit [name=key]", "visits")
    page.click("#save")
    answer(page, "has a value already (counter)", "#no")
    save(page, "lamps/yard", "off")
    assert [Client(url).get(key) for key in ("visits", "doors/garage")] == [42, "shut"]

    choose(page, "doors/garage", "shut")
    page.click("#delete")
    answer(page, "Delete “doors/garage”?", "#yes")
    page.wait(f"!document.querySelector('{row('doors/garage')}')")


def keeps_the_work_of_others(page, other):
    choose(page, "doors/front", "ajar")
    other.put("doors/front", "locked")
    page.wait(says(row("doors/front"), "locked"))
    save(page, "doors/front", "wide open")
    page.wait(says("#done", "Another client has changed it"))
    until(lambda: sorted(other.lookup("doors/front").values) == ["locked", "wide open"])
    save(page, "doors/front", "shut")
    until(lambda: other.lookup("doors/front").values == ["shut"])

    # Line ends and the time to live survive an edit.
    other.put("letter", "one\r\ntwo\nthree\r\n", ttl=3600)
    choose(page, "letter", "one")
    save(page, "letter", "one\ntwo\nthree\nfour\n")
    until(lambda: "four" in other.get("letter"))
    letter = other.read(["letter"])["letter"]
    assert (letter.values, letter.ttl) == (["one\r\ntwo\nthree\r\nfour\r\n"], 3600), letter

    page.fill("#find [name=prefix]", "lamps/h")
    page.wait("document.querySelectorAll('#entries tr').length === 1")


def says_whether_more_keys_follow(page, other):
    other.batch({"put": {"key": f"many/{number:03}", "value": "x"}} for number in range(101))
    page.fill("#find [name=prefix]", "many/")
    page.wait(says("#about", "100 keys on this page. More follow."))
    page.click("#next")
    page.wait(says("#about", "1 key on this page."))
    assert page.evaluate("document.getElementById('next').disabled")
    other.delete_prefix("many/")


def guides_a_limited_token(page):
    def use(token):
        page.wait("document.getElementById('access').offsetHeight")
        page.fill("#access [name=token]", token)
        page.click("#access button")

    page.wait(says("#about:not(.failed)", "Enter a token"))
    use(LIMITED_TOKEN)
    page.wait(says("#about:not(.failed)", "Enter one of its prefixes"))
    page.fill("#find [name=prefix]", "presence/")
    page.wait(says(row("presence/ann"), "in the kitchen"))
    use(FULL_TOKEN)
    page.fill("#find [name=prefix]", "")
    page.wait(says(row("visits"), "42"))


def main():
    program, chromium = sys.argv[1:3]
    pictures = sys.argv[3] if len(sys.argv) > 3 else None
    with Servers(program) as servers:
        url = servers.cluster()[0]["url"]
        other = Client(url)
        page = Chromium(chromium)
        servers.callback(page.close)
        page.look(1280, 600)
        page.open(f"{url}/")
        edits_and_follows(page, other, pictures)
        asks_before_it_destroys(page, url)
        keeps_the_work_of_others(page, other)
        says_whether_more_keys_follow(page, other)
        assert page.problems == [], page.problems
        page.open(f"{servers.gateway()}/")
        guides_a_limited_token(page)
        assert all("status of 40" in problem for problem in page.problems), page.problems
        print("ok the data page: edits, changes of others, kinds, questions, tokens, replicas, a phone")


main()
