"""Edits the data of a running cluster on its page in a headless Chromium, and follows changes of others.

Arguments: the program `chinwag`, Chromium, and optionally a directory for screenshots.
"""

import json
import os
import shutil
import sys

from chromium import Chromium, marks_as_old, says
from servers import FULL_TOKEN, LIMITED_TOKEN, ROOT, Servers, hung, until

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
    # The dialog reports its end in a later task, and until then the form ignores clicks.
    if button == "#no":
        page.wait("!document.getElementById('delete').disabled")


def text(page, where):
    return page.evaluate(f"document.querySelector({json.dumps(where)}).innerText")


def lose_next_reply(page):
    """Lets the next update reach the server, and then fails as if the connection had broken."""
    page.evaluate("""{ const original = fetch;
        window.fetch = async (url, options) => {
          const response = await original(url, options);
          if (url !== 'v1/update') return response;
          window.fetch = original;
          throw new TypeError('Failed to fetch');
        }; }""")


def stored(other, key):
    """The values of a key, and its version, which each write changes."""
    item = other.read([key])[key]
    return item.values, item.version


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
    page.wait(says("#outdated", "has changed since you opened it"))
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
    page.click("#previous")
    page.wait(says("#about", "100 keys on this page. More follow."))
    other.delete_prefix("many/")
    page.fill("#find [name=prefix]", "")


def saves_once(page, other):
    page.fill("#edit [name=key]", "once")
    page.fill("#edit [name=text]", "first")
    page.evaluate("for (const _ of [1, 2]) document.getElementById('save').click()")
    page.wait(says("#done", "Saved “once”"))
    saved = stored(other, "once")
    assert saved[0] == ["first"], saved

    save(page, "once", "first")
    assert stored(other, "once") == saved
    assert text(page, "#done") == "Saved “once”."


def retries_without_a_second_effect(page, other):
    def save_in_doubt(value):
        lose_next_reply(page)
        page.fill("#edit [name=text]", value)
        page.click("#save")
        page.wait(says("#done", "may have been saved"))

    other.put("doubt", "old")
    choose(page, "doubt", "old")
    save_in_doubt("new")
    other.put("doubt", "newer")
    newer = stored(other, "doubt")
    save(page, "doubt", "new")
    assert stored(other, "doubt") == newer

    # A correction replaces the text whose reply was lost.
    save_in_doubt("nwe")
    save(page, "doubt", "corrected")
    assert stored(other, "doubt")[0] == ["corrected"]

    lose_next_reply(page)
    page.click("#delete")
    answer(page, "Delete “doubt”?", "#yes")
    page.wait(says("#done", "may have been deleted"))
    other.put("doubt", "back")
    page.click("#delete")
    page.wait(says("#done", "Deleted “doubt”. Another client"))
    assert stored(other, "doubt")[0] == ["back"]


def has_nothing_to_delete(page):
    page.fill("#edit [name=key]", "never")
    page.click("#delete")
    page.wait(says("#done", "nothing to delete"))


def shows_that_a_value_is_cut(page, other):
    texts = {"cut/lines": "a\nb\nc\nd\ne", "cut/long": "x" + "🍏" * 500, "cut/whole": "a\nb\nc"}
    for key, value in texts.items():
        other.put(key, value)
    sets = {"cut/set1": ["a\nb", "c"], "cut/set2": ["a", "b\nc"]}
    other.batch({"insert": {"key": key, "element": element}} for key in sets for element in sets[key])
    page.wait(says(row("cut/set2"), "set of 2"))

    shown = [text(page, f"{row(key)} .content") for key in [*texts, *sets]]
    cut = ["a\nb\nc … more", "x" + "🍏" * 99 + " … more"]
    assert shown == [*cut, "a\nb\nc", '"a\\nb"\n"c"', '"a"\n"b\\nc"'], shown


def pages_through_a_large_set(page, other):
    for first in range(0, 300, 50):
        elements = (f"{number:03}" + "x" * 16_000 for number in range(first, first + 50))
        other.batch({"insert": {"key": "large", "element": element}} for element in elements)

    choose(page, "large", "too large for the table, about 4,8")
    page.wait(says("#done", "shows 3 of 300 elements"))
    page.click("#more")
    page.wait(says("#done", "shows 6 of 300 elements"))

    starts = page.evaluate(f"{FORM}.text.value.split('\\n').map((line) => Number(line.slice(1, 4)))")
    assert starts == list(range(6)), starts
    other.delete("large")


def shows_old_rows(page, pictures, name):
    marks_as_old(page, ".scroll")
    assert text(page, "#replicas") == ""
    if pictures:
        page.picture(os.path.join(pictures, f"data-{name}.png"))


def is_current(page):
    page.wait("document.querySelectorAll('body:not(.unheard) #replicas .stable').length === 3")


def survives_a_hang(page, replicas, pictures):
    choose(page, "lamps/hall", "on")
    with hung([replica["pid"] for replica in replicas]):
        shows_old_rows(page, pictures, "hung")
    is_current(page)


def survives_a_restart(page, servers, pictures):
    choose(page, "lamps/hall", "on")
    servers.stop_cluster()
    shows_old_rows(page, pictures, "stopped")
    page.fill("#find [name=prefix]", "lamps/")
    page.wait("document.querySelectorAll('#entries tr').length === 0")

    servers.cluster()
    is_current(page)
    save(page, "lamps/hall", "dim")


def asks_before_it_writes_to_another_cluster(page, servers):
    choose(page, "lamps/hall", "dim")
    servers.stop_cluster()
    shutil.rmtree(os.path.dirname(servers.config))
    other = Client(servers.cluster()[0]["url"])
    other.put("lamps/hall", "of the new cluster")
    page.wait(says(row("lamps/hall"), "of the new cluster"))

    page.fill("#edit [name=text]", "of the old cluster")
    page.click("#save")
    answer(page, "has a value already", "#no")
    assert stored(other, "lamps/hall")[0] == ["of the new cluster"]


def use(page, token):
    page.wait("document.getElementById('access').offsetHeight")
    page.fill("#access [name=token]", token)
    page.click("#access button")


def guides_a_limited_token(page):
    page.wait(says("#about:not(.failed)", "Enter a token"))
    use(page, LIMITED_TOKEN)
    page.wait(says("#about:not(.failed)", "Enter one of its prefixes"))
    page.fill("#find [name=prefix]", "presence/")
    page.wait(says(row("presence/ann"), "in the kitchen"))
    use(page, FULL_TOKEN)
    page.fill("#find [name=prefix]", "")
    page.wait(says(row("visits"), "42"))


def lets_a_token_be_corrected(page):
    use(page, f"“{FULL_TOKEN}”")
    page.wait(says("#about.failed", "curly quote"))
    page.evaluate("window.isOld = true; location.reload()")
    page.wait("!window.isOld && " + says("#about.failed", "curly quote"))
    use(page, "a-token-with-a-typo")
    page.wait(says("#about.failed", "does not know this token"))
    use(page, f" {FULL_TOKEN}\u00a0")
    page.wait(says(row("visits"), "42"))

    page.click("#forget")
    page.wait(says("#about", "Enter a token"))
    assert text(page, "#entries") == ""


def main():
    program, chromium = sys.argv[1:3]
    pictures = sys.argv[3] if len(sys.argv) > 3 else None
    with Servers(program) as servers:
        replicas = servers.cluster()
        url = replicas[0]["url"]
        other = Client(url)
        page = Chromium(chromium)
        servers.callback(page.close)
        page.look(1280, 600)
        page.open(f"{url}/")
        edits_and_follows(page, other, pictures)
        asks_before_it_destroys(page, url)
        keeps_the_work_of_others(page, other)
        says_whether_more_keys_follow(page, other)
        saves_once(page, other)
        retries_without_a_second_effect(page, other)
        has_nothing_to_delete(page)
        shows_that_a_value_is_cut(page, other)
        pages_through_a_large_set(page, other)
        assert page.problems == [], page.problems

        page.open(f"{servers.gateway()}/")
        guides_a_limited_token(page)
        lets_a_token_be_corrected(page)
        assert all("status of 40" in problem for problem in page.problems), page.problems

        page.look(1280, 600)
        page.open(f"{url}/")
        survives_a_hang(page, replicas, pictures)
        survives_a_restart(page, servers, pictures)
        asks_before_it_writes_to_another_cluster(page, servers)
        assert all("Failed to load resource" in problem for problem in page.problems), page.problems
        print("ok the data page: edits, retries, changes of others, kinds, tokens, a phone, a hang, restarts")


main()
